//! Translates the matches of HTTPRoutes and GRPCRoutes, and checks their regular expressions.

use super::types::{Condition, GrpcMethod, Method, RouteMatch};
use crate::problem::quote;
use crate::{Header, Match, PathMatch, path};

/// The maximum number of regular expressions in one route. Every replica and every node compiles
/// each of them.
const MAX_REGEXES: usize = 256;
/// The maximum number of those whose compiled size is out of proportion to their text.
const MAX_LARGE_REGEXES: usize = 8;

pub(super) fn translate(route_match: &RouteMatch) -> Match {
    let (path, method) = match &route_match.method {
        Some(Method::Grpc(method)) => (grpc_path(method), None),
        Some(Method::Http(method)) => (http_path(route_match.path.as_ref()), Some(method.clone())),
        None => (http_path(route_match.path.as_ref()), None),
    };
    let select = |conditions: &[Condition], is_regex: bool| -> Vec<Header> {
        conditions.iter().filter(|it| it.is_regex() == is_regex).map(Condition::header).collect()
    };
    Match {
        path,
        method,
        headers: select(&route_match.headers, false),
        query: select(&route_match.query_params, false),
        header_regexes: select(&route_match.headers, true),
        query_regexes: select(&route_match.query_params, true),
    }
}

fn http_path(condition: Option<&Condition>) -> PathMatch {
    match condition {
        Some(path) if path.is_regex() => PathMatch::FullRegex(path.value.clone()),
        Some(path) if path.r#type.as_deref() == Some("Exact") => {
            PathMatch::Exact(path.value.clone())
        }
        Some(path) => PathMatch::prefix(&path.value),
        None => PathMatch::prefix("/"),
    }
}

/// The path of a call is `/SERVICE/METHOD`. The ranks of these paths give the order that GRPCRoute
/// specifies: service and method, service alone, method alone.
fn grpc_path(condition: &GrpcMethod) -> PathMatch {
    let GrpcMethod { r#type, service, method } = condition;
    if r#type.as_deref() == Some("RegularExpression") {
        let [service, method] =
            [service, method].map(|text| if text.is_empty() { "[^/]+" } else { text.as_str() });
        return PathMatch::FullRegex(format!("/(?:{service})/(?:{method})"));
    }
    // Protobuf writes a fully qualified name with a leading dot, which paths lack.
    match (service.trim_start_matches('.'), method.as_str()) {
        (service, "") => PathMatch::prefix(&format!("/{service}")),
        ("", method) => PathMatch::FullRegex(format!("/[^/]+/{}", regex::escape(method))),
        (service, method) => PathMatch::Exact(format!("/{service}/{method}")),
    }
}

/// Describes the first regular expression of a route that the proxies cannot use.
pub(super) fn unusable_regex<'a>(matches: impl Iterator<Item = &'a Match>) -> Option<String> {
    let mut n_large = 0;
    for (idx, text) in matches.flat_map(Match::expressions).enumerate() {
        if idx == MAX_REGEXES {
            return Some(format!(
                "the route has more than {MAX_REGEXES} regular expressions. Split it into several \
                 routes."
            ));
        }
        let mut compiled = path::compile_full_proportional(text);
        if matches!(compiled, Err(regex::Error::CompiledTooBig(_))) {
            n_large += 1;
            if n_large > MAX_LARGE_REGEXES {
                return Some(format!(
                    "the route has more than {MAX_LARGE_REGEXES} regular expressions with large \
                     repetition counts. Use + or * instead."
                ));
            }
            compiled = path::compile_full(text);
        }
        if let Err(error) = compiled {
            let text = quote(text);
            let cause = path::error_cause(&error);
            return Some(format!("{text} is not a supported regular expression: {cause}"));
        }
    }
    None
}
