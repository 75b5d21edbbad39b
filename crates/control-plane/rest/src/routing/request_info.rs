//! Determines the resource and verb of a URL without knowing the resource (upstream's
//! `RequestInfoFactory`), for authorization. This is used for aggregated API servers and for
//! resources that do not exist.

use http::Method;
use kontiki_apimachinery::selector::FieldSelector;
use kontiki_apiserver::Context;
use kontiki_apiserver::extensions::aggregation::RequestInfo;
use kontiki_base::status::Status;

use crate::routing::query::Query;
use crate::routing::{path, urlencoded};
use crate::state::AppState;

/// Authorizes a request for its resource, or for its path if it is a non-resource request.
pub async fn authorize(
    state: &AppState,
    context: &Context,
    query: &Query,
    method: &Method,
    path: &str,
) -> Result<(), Status> {
    let info = request_info(method, path, query)?;
    if info.resource.is_empty() {
        let verb = method.as_str().to_ascii_lowercase();
        return state.api.authorize_path(context, &verb, path).await;
    }
    state.api.authorize_request(context, &info).await
}

/// Parses a URL. The resource is empty for URLs outside of `/api/VERSION` and
/// `/apis/GROUP/VERSION`.
fn request_info(method: &Method, path: &str, query: &Query) -> Result<RequestInfo, Status> {
    let segments: Vec<String> = path
        .trim_matches('/')
        .split('/')
        .map(|segment| urlencoded::decode(segment).map(String::from))
        .collect::<Result<_, _>>()?;
    let mut info = RequestInfo::default();
    let prefix_len = match segments[0].as_str() {
        "api" => 2,
        "apis" => 3,
        _ => return Ok(info),
    };
    if prefix_len == 3 {
        info.group = segments.get(1).cloned().unwrap_or_default();
    }
    let mut rest = segments.iter().skip(prefix_len).cloned().peekable();
    let is_legacy_watch = rest.next_if(|segment| segment == "watch").is_some();
    let is_legacy_proxy = !is_legacy_watch && rest.next_if(|segment| segment == "proxy").is_some();
    if rest.next_if(|segment| segment == "namespaces").is_some() {
        info.namespace = rest.next().unwrap_or_default();
        let next = rest.peek();
        // The request is for the namespace itself, not for a resource in it.
        if next.is_none_or(|next| next == "status" || next == "finalize") {
            info.resource = "namespaces".to_owned();
            info.name = info.namespace.clone();
            info.subresource = rest.next().unwrap_or_default();
        }
    }
    if info.resource.is_empty() {
        info.resource = rest.next().unwrap_or_default();
        info.name = rest.next().unwrap_or_default();
        // The rest of a proxy request's path belongs to its target.
        if !is_legacy_proxy {
            info.subresource = rest.next().unwrap_or_default();
        }
    }
    // An aggregated server may merge repeated slashes, and would then see a different request than
    // the one that was authorized.
    let consumed = segments.len() - rest.len();
    let is_single_segment = |segment: &String| !segment.is_empty() && !segment.contains('/');
    if !segments[..consumed].iter().all(is_single_segment) {
        return Err(path::resource_not_found());
    }
    let is_watch = query.flag("watch");
    info.verb = match (method.as_str(), info.name.is_empty()) {
        _ if is_legacy_proxy => "proxy",
        ("GET" | "HEAD", is_collection) if is_legacy_watch || (is_watch && is_collection) => {
            "watch"
        }
        ("GET" | "HEAD", true) => "list",
        ("GET" | "HEAD", false) => "get",
        ("POST", _) => "create",
        ("PUT", _) => "update",
        ("PATCH", _) => "patch",
        ("DELETE", true) => "deletecollection",
        ("DELETE", false) => "delete",
        _ => "",
    };
    // A selector for a single name only needs permission for that object. An invalid selector
    // selects no name, and the deprecated `/watch/` paths ignore selectors.
    if !is_legacy_watch && matches!(info.verb, "list" | "watch") {
        let selector = FieldSelector::parse(query.get("fieldSelector").unwrap_or_default())
            .unwrap_or_default();
        info.name = selector.name().unwrap_or_default().to_owned();
    }
    Ok(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verb_and_resource_are_derived_from_the_url() {
        // The expected values are `verb:resource:subresource:namespace:name`.
        for (method, path, is_watch, expected) in [
            ("GET", "pods", false, "list:pods:::"),
            ("GET", "namespaces/ns/pods", true, "watch:pods::ns:"),
            ("GET", "namespaces/ns/pods/p", false, "get:pods::ns:p"),
            ("PUT", "namespaces/ns/pods/p/status", false, "update:pods:status:ns:p"),
            ("POST", "nodes", false, "create:nodes:::"),
            ("DELETE", "nodes", false, "deletecollection:nodes:::"),
            ("PATCH", "nodes/n", false, "patch:nodes:::n"),
            ("GET", "watch/nodes", false, "watch:nodes:::"),
            ("GET", "proxy/nodes/n/logs", false, "proxy:nodes:::n"),
            ("DELETE", "nodes/n", true, "delete:nodes:::n"),
            ("GET", "namespaces/ns", false, "get:namespaces::ns:ns"),
            ("PUT", "namespaces/ns/finalize", false, "update:namespaces:finalize:ns:ns"),
            ("GET", "", false, "list::::"),
        ] {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let query = Query::parse(is_watch.then_some("watch=1")).unwrap();
            for (prefix, group) in [("/api/v1", ""), ("/apis/m.io/v1", "m.io")] {
                let info = request_info(&method, &format!("{prefix}/{path}"), &query).unwrap();
                let actual =
                    [info.verb, &info.resource, &info.subresource, &info.namespace, &info.name];
                assert_eq!(actual.join(":"), expected, "{path}");
                assert_eq!(info.group, group, "{path}");
            }
        }
        let query = Query::default();
        for invalid in ["/nodes", "nodes//status", "namespaces//pods", "nodes%2Fn"] {
            let path = format!("/apis/m.io/v1/{invalid}");
            assert!(request_info(&Method::GET, &path, &query).is_err(), "{path}");
        }
        let other = request_info(&Method::GET, "/openapi/v3/apis/m.io/v1", &query);
        assert_eq!(other.unwrap(), RequestInfo::default());
    }

    #[test]
    fn name_selector_narrows_the_request_to_one_object() {
        for (path, query, expected) in [
            ("nodes", "fieldSelector=metadata.name%3Da", ("list", "a")),
            ("nodes", "watch=1&fieldSelector=x%3Dy,metadata.name%3Da", ("watch", "a")),
            ("nodes", "fieldSelector=metadata.name!%3Da", ("list", "")),
            ("nodes", "fieldSelector=metadata.name%3D..", ("list", "")),
            ("nodes/b", "fieldSelector=metadata.name%3Da", ("get", "b")),
            ("watch/nodes", "fieldSelector=metadata.name%3Da", ("watch", "")),
        ] {
            let query = Query::parse(Some(query)).unwrap();
            let path = format!("/apis/m.io/v1/{path}");
            let info = request_info(&Method::GET, &path, &query).unwrap();
            assert_eq!((info.verb, info.name.as_str()), expected, "{path}");
        }
    }
}
