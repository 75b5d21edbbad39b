//! Collects the problems of Gateways and HTTPRoutes: rejected listeners and routes, invalid
//! references and unsupported settings. Most are also in the objects' statuses, but few users look
//! there.

use serde_json::Value;

use super::{Gateway, HttpRoute, ObjectResolver, evaluate, listeners};
use crate::{Problem, ProblemKind};

/// The problems of a Gateway whose class Kontiki implements.
pub fn gateway_problems(gateway: &Gateway, resolver: &dyn ObjectResolver) -> Vec<Problem> {
    let mut problems = Vec::new();
    for listener in listeners(gateway, resolver) {
        let name = &listener.spec.name;
        if let Some(rejection) = &listener.rejection {
            let message = format!("listener {name} is not served: {}", rejection.message);
            problems.push(Problem::new(ProblemKind::NotServed, message));
        }
        if let Some(unresolved) = &listener.unresolved_refs {
            let message = format!("listener {name}: {}", unresolved.message);
            problems.push(Problem::new(ProblemKind::InvalidReference, message));
        }
        if let Some(tls) = &listener.spec.tls {
            let field = format!("tls.options of listener {name}");
            problems.extend(unsupported(&field, &tls.options));
        }
    }
    let spec = &gateway.spec;
    let listener_sets = &spec.allowed_listeners["namespaces"]["from"];
    if listener_sets != "None" {
        problems.extend(unsupported("spec.allowedListeners", listener_sets));
    }
    problems.extend(unsupported("spec.addresses", &spec.addresses));
    problems.extend(unsupported("spec.infrastructure", &spec.infrastructure));
    problems.extend(unsupported("spec.tls.backend", &spec.tls["backend"]));
    problems
}

/// The problems of an HTTPRoute with the Gateways that Kontiki implements.
pub fn route_problems(route: &HttpRoute, resolver: &dyn ObjectResolver) -> Vec<Problem> {
    let evaluated = evaluate(route, resolver);
    if let Some(cause) = evaluated.excess {
        let message = format!("this route is too large to be served: {cause}");
        return vec![Problem::new(ProblemKind::TooLarge, message)];
    }
    let parents = evaluated.parents;
    let Some(first) = parents.first() else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    for parent in &parents {
        let cause = match &parent.accepted {
            Ok(listeners) if listeners.is_empty() => "none of its matching listeners is supported",
            Ok(_) => continue,
            Err(rejection) => rejection.message.as_str(),
        };
        let gateway = &parent.parent_ref.name;
        let message = format!("Gateway {gateway} does not serve this route: {cause}");
        problems.push(Problem::new(ProblemKind::NotServed, message));
    }
    if let Some(unresolved) = &first.unresolved_refs {
        let kind = match unresolved.reason {
            "BackendNotFound" => ProblemKind::Missing,
            _ => ProblemKind::InvalidReference,
        };
        problems.push(Problem::new(kind, &unresolved.message));
    }
    for (idx, rule) in route.spec.rules.iter().enumerate() {
        let field = |name: &str| format!("spec.rules[{idx}].{name}");
        problems.extend(unsupported(&field("retry"), &rule.retry));
        problems.extend(unsupported(&field("sessionPersistence"), &rule.session_persistence));
        let mut filters = rule.backend_refs.iter().flat_map(|it| &it.filters);
        if filters.any(|filter| filter.request_redirect.is_some()) {
            let field = field("backendRefs");
            let message =
                format!("the filter RequestRedirect in {field} is not supported and is ignored");
            problems.push(Problem::ignored(message));
        }
    }
    problems
}

fn unsupported(field: &str, value: &Value) -> Option<Problem> {
    let is_empty = match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    (!is_empty).then(|| Problem::ignored(format!("{field} is not supported and is ignored")))
}
