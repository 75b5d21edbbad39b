//! The status of routes of all kinds.

use kontiki_base::resources::{CONFIG_MAPS, NAMESPACES, SERVICES};
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, BackendTlsPolicy, CLASSES, GATEWAYS, GRANTS, GRPC_ROUTES, HTTP_ROUTES,
    LISTENER_SETS, RouteKind, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES,
};
use kontiki_state::Key;
use serde_json::json;

use super::conditions::{SharedList, resolved_refs, unless};
use super::{changes_more_than_route_counts, is_disabled, routes_reading};
use crate::framework::prelude::*;

const PARENTS: SharedList =
    SharedList { field: "parents", reference: "parentRef", max_entries: 32 };

/// Reports the state of a route for each of its parents. A work key stands for the routes of all
/// kinds with its name.
pub struct RouteStatus;

impl Controller for RouteStatus {
    fn name(&self) -> &'static str {
        "gateway-route-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            HTTP_ROUTES => own_key,
            GRPC_ROUTES => own_key,
            TLS_ROUTES => own_key,
            TCP_ROUTES => own_key,
            UDP_ROUTES => own_key,
            // Whatever else changes the evaluation of a parent also changes its status.
            GATEWAYS if changes_more_than_route_counts => routes_reading,
            LISTENER_SETS if changes_more_than_route_counts => routes_reading,
            CLASSES => all_routes,
            GRANTS => routes_reading,
            NAMESPACES => routes_reading,
            SERVICES => routes_reading,
            CONFIG_MAPS => routes_reading,
            BACKEND_TLS_POLICIES => routes_to_targets,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if is_disabled(view) {
            return Ok(plan);
        }
        let index = view.gateway_api();
        for kind in RouteKind::ALL {
            let Some(route) = index.route(&Key::new(kind.resource(), &*key.namespace, &*key.name))
            else {
                continue;
            };
            let resolved = resolved_refs(route.evaluated.unresolved_refs.as_ref());
            let parents = route.evaluated.parents.iter().map(|parent| {
                let failure = parent.accepted.as_ref().err();
                let accepted = unless("Accepted", failure, "The route is accepted");
                (json!(parent.parent_ref), [accepted, resolved])
            });
            PARENTS.set(&mut plan, view, &route.object, parents.collect());
        }
        Ok(plan)
    }
}

fn all_routes(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    RouteKind::ALL.into_iter().flat_map(|kind| view.keys(kind.resource())).collect()
}

/// Maps a policy to the routes that lead to the policy's Services. The rules of these routes
/// include the policy's settings, so a change of the policy can make them exceed their size limit.
fn routes_to_targets(view: &View<'_>, policy: &Object) -> Vec<WorkKey> {
    let Ok(decoded) = policy.typed::<BackendTlsPolicy>() else {
        return Vec::new();
    };
    let index = view.gateway_api();
    let mut keys = Vec::new();
    for target in &decoded.spec.target_refs {
        let service = Key::new(SERVICES, &*policy.key.namespace, target.name.as_str());
        keys.extend(index.readers(&service).map(|route| WorkKey::for_object(&route.object)));
    }
    keys
}
