//! Finds the problems of Ingresses, Gateways and HTTPRoutes, for admission and for events.

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::json::from_value;
use kontiki_routes::gateway::{self, Gateway};
use kontiki_routes::{Problem, ProblemKind, ingress};
use kontiki_state::Snapshot;
use serde_json::Value;

use crate::SnapshotResolver;

/// The maximum number of problems that are reported for one object.
const MAX_PROBLEMS: usize = 32;

/// The warnings for an Ingress, a Gateway or an HTTPRoute that is being written.
pub fn route_warnings(snapshot: &Snapshot, object: &Value) -> impl Iterator<Item = String> + use<> {
    let problems = route_problems(snapshot, object).into_iter();
    let lasting = problems.filter(|problem| problem.kind != ProblemKind::Missing);
    lasting.map(|problem| problem.message)
}

/// Why an Ingress or an HTTPRoute is too large for the nodes, if it is.
pub fn route_excess(snapshot: &Snapshot, object: &Value) -> Option<String> {
    let mut problems = route_problems(snapshot, object).into_iter();
    let found = problems.find(|problem| problem.kind == ProblemKind::TooLarge);
    found.map(|problem| problem.message)
}

/// The problems that keep an Ingress, a Gateway or an HTTPRoute from being served as specified.
pub fn route_problems(snapshot: &Snapshot, object: &Value) -> Vec<Problem> {
    let resolver = SnapshotResolver(snapshot);
    let found = match object["kind"].as_str() {
        Some("Gateway") => from_value::<Gateway>(object).map(|gateway| {
            if resolver.is_built_in_class(&gateway.spec.gateway_class_name) {
                gateway::gateway_problems(&gateway, &resolver)
            } else {
                Vec::new()
            }
        }),
        Some("HTTPRoute") => from_value::<gateway::HttpRoute>(object)
            .map(|route| gateway::route_problems(&route, &resolver)),
        _ => from_value::<Ingress>(object).map(|ingress| ingress::problems(&ingress, &resolver)),
    };
    let mut problems = found.unwrap_or_default();
    if problems.len() > MAX_PROBLEMS {
        let n_hidden = problems.len() - MAX_PROBLEMS;
        problems.truncate(MAX_PROBLEMS + 1);
        problems[MAX_PROBLEMS].message = format!("{n_hidden} more problems are not shown");
    }
    problems
}
