//! Records events for the problems that keep Ingresses and the Gateway API's objects from being
//! served as specified, and for hosts that several namespaces use.

use kontiki_base::resources::{
    CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, ResourceId, SECRETS, SERVICES,
};
use kontiki_queries::{is_cluster_settings, route_problems};
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, CLASSES, GATEWAYS, GRANTS, GRPC_ROUTES, HTTP_ROUTES, LISTENER_SETS,
    TCP_ROUTES, TLS_ROUTES, UDP_ROUTES,
};
use serde::Deserialize;

use crate::framework::prelude::*;
use crate::network::gateway_api::{changes_more_than_route_counts, routes_reading};

/// Events are repeated at this interval, so that they do not expire while the problem lasts.
const REPEAT_MS: u64 = 30 * 60_000;
/// A new object may refer to a missing Service or lack an address for this long, because the next
/// manifest or a controller probably supplies it.
const TRANSIENT_GRACE_MS: u64 = 5_000;
const RESOURCES: [&ResourceId; 9] = [
    INGRESSES,
    GATEWAYS,
    LISTENER_SETS,
    HTTP_ROUTES,
    GRPC_ROUTES,
    TLS_ROUTES,
    TCP_ROUTES,
    UDP_ROUTES,
    BACKEND_TLS_POLICIES,
];

/// Records the Events. One work key covers the objects of all `RESOURCES` that have the key's name.
pub struct RouteProblems;

impl Controller for RouteProblems {
    fn name(&self) -> &'static str {
        "route-problem-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            INGRESSES => own_key,
            INGRESS_CLASSES => |view, _| view.keys(INGRESSES),
            SECRETS => users,
            SERVICES => users,
            GATEWAYS if changes_more_than_route_counts => affected_by_parent,
            LISTENER_SETS if changes_more_than_route_counts => affected_by_parent,
            HTTP_ROUTES => own_key,
            GRPC_ROUTES => own_key,
            TLS_ROUTES => own_key,
            TCP_ROUTES => own_key,
            UDP_ROUTES => own_key,
            BACKEND_TLS_POLICIES => own_key,
            CLASSES => |view, _| view.keys(GATEWAYS),
            GRANTS => routes_reading,
            CONFIG_MAPS => all_if_settings,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let index = view.gateway_api();
        for resource in RESOURCES {
            let Some(object) = view.snapshot.find(resource, &key.namespace, &key.name) else {
                continue;
            };
            let mut problems = route_problems(view.snapshot, &index, &object);
            let mut hosts = view.indexes.hosts.borrow_mut();
            // The other object of a host conflict gets its Event here too, because nothing else
            // triggers a reconcile of that object.
            for conflict in hosts.conflicts(view.snapshot, index.gateways(), &object) {
                let rival = typed::<WithMetadata>(conflict.rival)?;
                let problem = conflict.rival_problem;
                plan.warn(&rival, problem.kind.reason(), problem.message);
                problems.push(conflict.problem);
            }
            let stored = typed::<WithMetadata>(object)?;
            let grace_end_ms = created_ms(&stored.metadata) + TRANSIENT_GRACE_MS;
            for problem in problems {
                if problem.kind.is_transient() && view.now_ms < grace_end_ms {
                    plan.requeue_after_ms(grace_end_ms - view.now_ms);
                } else {
                    plan.warn(&stored, problem.kind.reason(), problem.message);
                    plan.requeue_after_ms(REPEAT_MS);
                }
            }
        }
        Ok(plan)
    }
}

#[derive(Deserialize)]
struct WithMetadata {
    metadata: ObjectMeta,
}

/// Maps a Gateway or a ListenerSet to itself, to its routes, and to all Gateways, because their
/// listeners may overlap with it.
fn affected_by_parent(view: &View<'_>, parent: &Object) -> Vec<WorkKey> {
    [own_key(view, parent), routes_reading(view, parent), view.keys(GATEWAYS)].concat()
}

fn all_if_settings(view: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    if !is_cluster_settings(&config_map.key) {
        return Vec::new();
    }
    RESOURCES.into_iter().flat_map(|resource| view.keys(resource)).collect()
}

/// Maps a Secret or a Service to the Ingresses that use it. Gateway API objects need no mapping:
/// the change updates their status, which triggers a reconcile.
fn users(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    view.ingresses_naming(object)
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::NAMESPACES;
    use serde_json::json;

    use super::*;
    use crate::framework::testing::TestStore;

    #[test]
    fn closed_ingress_gets_an_event_that_is_repeated() {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let ingress = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": {"name": "web", "namespace": "default", "annotations": {
                "traefik.ingress.kubernetes.io/router.middlewares": "login@file",
            }},
            "spec": {"ingressClassName": "traefik", "defaultBackend": backend},
        });
        let namespace = json!({"metadata": {"name": "default"}});
        let store = TestStore::default();
        for (resource, object) in [(NAMESPACES, namespace), (INGRESSES, ingress)] {
            let mut plan = Plan::default();
            plan.create_value(resource, object);
            store.apply(plan);
        }
        let plan = store.reconcile(&RouteProblems, &WorkKey::new("default", "web"));
        let reasons: Vec<&str> = plan.events.iter().map(|event| &*event.reason).collect();
        assert_eq!(reasons, ["RouteClosed"], "the missing Service is within its grace period");
        assert!(plan.requeue_after.is_some());
    }

    #[test]
    fn both_namespaces_that_use_a_host_get_an_event() {
        let store = TestStore::default();
        for namespace in ["blue", "red"] {
            let ingress = json!({
                "metadata": {"name": "shop", "namespace": namespace},
                "spec": {"ingressClassName": "nginx", "rules": [{"host": "shop.io"}]},
            });
            let namespace = json!({"metadata": {"name": namespace}});
            for (resource, object) in [(NAMESPACES, namespace), (INGRESSES, ingress)] {
                let mut plan = Plan::default();
                plan.create_value(resource, object);
                store.apply(plan);
            }
        }
        let plan = store.reconcile(&RouteProblems, &WorkKey::new("red", "shop"));
        let conflicts = plan.events.iter().filter(|event| event.reason == "HostConflict");
        let told: Vec<&str> = conflicts.map(|event| &*event.involved.namespace).collect();
        assert_eq!(told, ["blue", "red"]);
    }
}
