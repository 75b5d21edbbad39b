//! The status of BackendTLSPolicies.

use std::collections::BTreeSet;

use kontiki_base::resources::{CONFIG_MAPS, NAMESPACES, SERVICES};
use kontiki_queries::GatewayIndex;
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, CLASSES, GATEWAYS, GRANTS, GROUP, GRPC_ROUTES, HTTP_ROUTES,
    LISTENER_SETS, ObjectName, PolicyState, TLS_ROUTES,
};
use kontiki_state::Key;
use serde_json::json;

use super::conditions::{SharedList, resolved_refs, unless};
use super::{changes_more_than_route_counts, is_disabled, singleton_if_in_use, singleton_if_input};
use crate::framework::prelude::*;

const ANCESTORS: SharedList =
    SharedList { field: "ancestors", reference: "ancestorRef", max_entries: 16 };

/// Reports the state of each policy for the Gateways that route to its Services. It has a single
/// work key, because a changed route no longer tells which policies it has stopped using.
pub struct PolicyStatus;

impl Controller for PolicyStatus {
    fn name(&self) -> &'static str {
        "backend-tls-policy-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            BACKEND_TLS_POLICIES => singleton_key,
            HTTP_ROUTES => singleton_if_in_use,
            GRPC_ROUTES => singleton_if_in_use,
            TLS_ROUTES => singleton_if_in_use,
            GATEWAYS if changes_more_than_route_counts => singleton_if_in_use,
            LISTENER_SETS if changes_more_than_route_counts => singleton_if_in_use,
            CLASSES => singleton_if_in_use,
            GRANTS => singleton_if_input,
            NAMESPACES => singleton_if_input,
            SERVICES => singleton_if_input,
            CONFIG_MAPS => singleton_if_input,
        ]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if is_disabled(view) {
            return Ok(plan);
        }
        let index = view.gateway_api();
        for object in view.snapshot.list(BACKEND_TLS_POLICIES, None, None) {
            let name = ObjectName::new(&object.key.namespace, &object.key.name);
            let Some(state) = index.policies().get(&name) else {
                continue;
            };
            let conditions = [
                unless("Accepted", state.rejection.as_ref(), "The policy is accepted"),
                resolved_refs(state.unresolved_refs.as_ref()),
            ];
            let ancestors = gateways_using(&index, state).into_iter().map(|gateway| {
                let ObjectName { namespace, name } = gateway;
                let reference =
                    json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
                (reference, conditions)
            });
            ANCESTORS.set(&mut plan, view, &object, ancestors.collect());
        }
        Ok(plan)
    }
}

/// The Gateways that make their own connections to a policy's Services.
fn gateways_using<'a>(index: &'a GatewayIndex, policy: &PolicyState) -> BTreeSet<&'a ObjectName> {
    let mut gateways = BTreeSet::new();
    for ObjectName { namespace, name } in &policy.services {
        let service = Key::new(SERVICES, namespace.as_str(), name.as_str());
        let parents = index.readers(&service).flat_map(|route| &route.evaluated.parents);
        gateways.extend(parents.filter(|it| it.uses_policies).map(|it| &it.gateway));
    }
    gateways
}
