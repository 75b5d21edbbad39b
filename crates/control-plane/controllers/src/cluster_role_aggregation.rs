//! Aggregated ClusterRoles, which combine the rules of other roles selected by labels (upstream `clusterroleaggregation`).

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_state::Object;

use crate::plan::{Plan, to_value};
use crate::view::{View, typed};
use crate::{Controller, Error, Watch, WorkKey};

const ROLES: &str = "clusterroles.rbac.authorization.k8s.io";

/// The controller.
pub struct ClusterRoleAggregation;

impl Controller for ClusterRoleAggregation {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: ROLES,
            map: gatherers,
        }]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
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
            let all = view.snapshot.list(ROLES, None, None);
            let gathered = all.filter(|other| {
                other.key != role.object.key && selector.matches(&other.header.labels)
            });
            for other in gathered {
                // Of one that cannot be read nobody knows the rules: then those stay that there are.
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

/// Any role may be gathered by any that gathers, and may gather itself.
fn gatherers(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let roles = view.readable::<ClusterRole>(None).into_iter();
    roles
        .filter(|role| role.aggregation_rule.is_some())
        .map(|role| WorkKey::of(&role.object))
        .collect()
}
