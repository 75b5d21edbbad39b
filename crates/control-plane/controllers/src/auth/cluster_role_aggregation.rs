//! Aggregated ClusterRoles, which combine the rules of other roles selected by labels (upstream
//! `clusterroleaggregation`).

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::CLUSTER_ROLES;

use crate::framework::prelude::*;

pub struct ClusterRoleAggregation;

impl Controller for ClusterRoleAggregation {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CLUSTER_ROLES => aggregated_roles]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(role) = view.get::<ClusterRole>("", &key.name)? else {
            return Ok(plan);
        };
        let Some(aggregation) = &role.aggregation_rule else {
            return Ok(plan);
        };
        let mut rules: Vec<PolicyRule> = Vec::new();
        for selector in aggregation.cluster_role_selectors.iter().flatten() {
            let selector = LabelSelector::from_object(selector)
                .map_err(|error| Error::Invalid(error.to_string()))?;
            let all = view.snapshot.list(CLUSTER_ROLES, None, None);
            let selected = all.filter(|other| {
                other.key != role.object.key && selector.matches(&other.header.labels)
            });
            for other in selected {
                // If a selected role cannot be decoded, the reconcile fails and the current rules
                // are kept.
                for rule in typed::<ClusterRole>(other)?.rules.iter().flatten() {
                    if !rules.contains(rule) {
                        rules.push(rule.clone());
                    }
                }
            }
        }
        if role.rules.as_deref().unwrap_or_default() != rules {
            plan.edit(&role.object, |value| value["rules"] = to_value(&rules));
        }
        Ok(plan)
    }
}

/// Maps any ClusterRole to all aggregated ones, since any of them may select it.
fn aggregated_roles(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    view.list_decodable::<ClusterRole>(None)
        .into_iter()
        .filter(|role| role.aggregation_rule.is_some())
        .map(|role| WorkKey::for_object(&role.object))
        .collect()
}
