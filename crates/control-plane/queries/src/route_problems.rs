//! Finds the problems of Ingresses and of the Gateway API's objects, for admission and for events.
//! While `ingress` is disabled in the settings, they belong to other controllers and have none.

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_routes::gateway::{self, Context, Gateways, Parent, Policies};
use kontiki_routes::{Problem, ProblemKind, ingress};
use kontiki_state::{Object, Snapshot};
use serde_json::Value;

use crate::gateway_resolver::GatewayResolver;
use crate::route_object::RouteObject;
use crate::{GatewayIndex, SnapshotResolver, cluster_settings, reserved_hosts};

/// The maximum number of problems that are reported for one object.
const MAX_PROBLEMS: usize = 32;

/// The warnings for an object that is being written, except those of `HostIndex`.
pub fn route_warnings(snapshot: &Snapshot, object: &Value) -> impl Iterator<Item = String> + use<> {
    let problems = limit(written_problems(snapshot, object)).into_iter();
    problems.filter(|problem| !problem.kind.is_transient()).map(|problem| problem.message)
}

/// Why an Ingress or a route is too large for the nodes, if it is.
pub fn route_excess(snapshot: &Snapshot, object: &Value) -> Option<String> {
    let mut problems = written_problems(snapshot, object).into_iter();
    let found = problems.find(|problem| problem.kind == ProblemKind::TooLarge);
    found.map(|problem| problem.message)
}

/// The problems that keep a stored object from being served as specified, except those of
/// `HostIndex`. `index` must be up to date with `snapshot`.
pub fn route_problems(snapshot: &Snapshot, index: &GatewayIndex, object: &Object) -> Vec<Problem> {
    if !is_enabled(snapshot) {
        return Vec::new();
    }
    let Some(decoded) = RouteObject::stored(object) else {
        return Vec::new();
    };
    let problems = match &decoded {
        RouteObject::Ingress(ingress) => Some(ingress_problems(snapshot, ingress)),
        RouteObject::Route(..) => index.route(&object.key).map(|it| it.evaluated.problems.clone()),
        RouteObject::Policy(_) => {
            index.policies().get(&decoded.name()).map(|state| state.problems.clone())
        }
        RouteObject::Gateway(_) | RouteObject::ListenerSet(_) => {
            parent_problems(index.gateways(), &decoded)
        }
    };
    limit(problems.unwrap_or_default())
}

/// An object is evaluated without the stored policies, so that a write costs the same however many
/// there are.
fn written_problems(snapshot: &Snapshot, object: &Value) -> Vec<Problem> {
    if !is_enabled(snapshot) {
        return Vec::new();
    }
    let Some(decoded) = RouteObject::written(object) else {
        return Vec::new();
    };
    let resolver = GatewayResolver::new(snapshot);
    let problems = match &decoded {
        RouteObject::Ingress(ingress) => Some(ingress_problems(snapshot, ingress)),
        RouteObject::Route(kind, route) => {
            let gateways = resolver.gateways(None);
            let policies = Policies::default();
            let context = Context { gateways: &gateways, policies: &policies, resolver: &resolver };
            Some(gateway::evaluate(*kind, route, context).problems)
        }
        RouteObject::Policy(policy) => {
            let policies = Policies::evaluate(vec![policy.clone()], &resolver);
            policies.get(&decoded.name()).map(|state| state.problems.clone())
        }
        RouteObject::Gateway(_) | RouteObject::ListenerSet(_) => {
            parent_problems(&resolver.gateways(Some(&decoded)), &decoded)
        }
    };
    problems.unwrap_or_default()
}

fn is_enabled(snapshot: &Snapshot) -> bool {
    !cluster_settings(snapshot).disabled.ingress
}

fn ingress_problems(snapshot: &Snapshot, object: &Ingress) -> Vec<Problem> {
    let resolver = SnapshotResolver(snapshot);
    let reserved = reserved_hosts(snapshot);
    let mut problems = ingress::problems(object, &resolver);
    if !reserved.is_empty() && ingress::claim(object, &resolver).is_some() {
        let namespace = object.metadata.namespace.as_deref().unwrap_or_default();
        problems.extend(reserved.problems(&ingress::hosts(object), namespace));
        problems.sort_by_key(|problem| problem.kind);
    }
    problems
}

/// `None` if the object is another controller's.
fn parent_problems(gateways: &Gateways, object: &RouteObject) -> Option<Vec<Problem>> {
    gateways.get(&object.parent_key()?).map(Parent::problems)
}

fn limit(mut problems: Vec<Problem>) -> Vec<Problem> {
    if problems.len() > MAX_PROBLEMS {
        let n_hidden = problems.len() - MAX_PROBLEMS;
        problems.truncate(MAX_PROBLEMS + 1);
        problems[MAX_PROBLEMS].message = format!("{n_hidden} more problems are not shown");
    }
    problems
}
