//! Records events for the problems that keep Ingresses, Gateways and HTTPRoutes from being served
//! as specified.

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::{INGRESS_CLASSES, INGRESSES, SECRETS, SERVICES};
use kontiki_queries::route_problems;
use kontiki_routes::gateway::{CLASSES, GATEWAYS, GRANTS, HTTP_ROUTES};
use kontiki_routes::{ProblemKind, ingress};
use serde::Deserialize;

use crate::framework::prelude::*;

/// Events are repeated at this interval, so that they do not expire while the problem lasts.
const REPEAT_MS: u64 = 30 * 60_000;
/// A new object may refer to a missing Service for this long, because the next manifest probably
/// creates it.
const MISSING_GRACE_MS: u64 = 5_000;

/// Records events. A work key stands for the Ingress, the Gateway and the HTTPRoute of its name.
pub struct RouteProblems;

impl Controller for RouteProblems {
    fn name(&self) -> &'static str {
        "route-problem-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            INGRESSES => own_key,
            INGRESS_CLASSES => |view, _| view.keys(INGRESSES),
            SECRETS => users_of_secret,
            SERVICES => users_of_service,
            HTTP_ROUTES => own_key,
            GATEWAYS => |view, gateway| [own_key(view, gateway), view.keys(HTTP_ROUTES)].concat(),
            CLASSES => |view, _| [view.keys(GATEWAYS), view.keys(HTTP_ROUTES)].concat(),
            GRANTS => |view, _| [view.keys(GATEWAYS), view.keys(HTTP_ROUTES)].concat(),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for resource in [INGRESSES, GATEWAYS, HTTP_ROUTES] {
            let Some(object) = view.snapshot.find(resource, &key.namespace, &key.name) else {
                continue;
            };
            let problems = route_problems(view.snapshot, &object.value());
            let stored = typed::<WithMetadata>(object)?;
            let grace_end_ms = created_ms(&stored.metadata) + MISSING_GRACE_MS;
            for problem in problems {
                if problem.kind == ProblemKind::Missing && view.now_ms < grace_end_ms {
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

/// The keys of the Ingresses that refer to a Secret. Gateways are left out, because their status
/// already follows their Secrets.
fn users_of_secret(view: &View<'_>, secret: &Object) -> Vec<WorkKey> {
    let name = &*secret.key.name;
    ingresses_where(view, secret, |ingress| {
        let certificates = ingress::certificates(ingress);
        ingress::auth_secret(ingress) == Some(name) || certificates.iter().any(|it| it.0 == name)
    })
}

fn users_of_service(view: &View<'_>, service: &Object) -> Vec<WorkKey> {
    ingresses_where(view, service, |ingress| {
        ingress::services(ingress).any(|name| name == *service.key.name)
    })
}

/// The keys of the Ingresses in an object's namespace that satisfy a condition.
fn ingresses_where(
    view: &View<'_>,
    near: &Object,
    condition: impl Fn(&Ingress) -> bool,
) -> Vec<WorkKey> {
    let ingresses = view.list_decodable::<Ingress>(Some(&near.key.namespace));
    let matching = ingresses.iter().filter(|ingress| condition(ingress));
    matching.map(|it| WorkKey::for_object(&it.object)).collect()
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
}
