//! Determines the resource and verb of a URL without knowing the resource (upstream's `RequestInfoFactory`), for authorization.
//! This is used for aggregated API servers and for resources that do not exist.

use http::Method;
use kontiki_apimachinery::selector::FieldSelector;
use kontiki_apiserver::Context;
use kontiki_apiserver::aggregation::RequestInfo;
use kontiki_base::status::Status;

use crate::query::Query;
use crate::router::Gateway;
use crate::{path, urlencoded};

/// Refuses the request unless the user may access its resource or path.
pub async fn authorize(
    gateway: &Gateway,
    context: &Context,
    query: &Query,
    method: &Method,
    path: &str,
) -> Result<(), Status> {
    let info = request_info(method, path, query)?;
    if info.resource.is_empty() {
        let verb = method.as_str().to_ascii_lowercase();
        return gateway.api.authorize_path(context, &verb, path).await;
    }
    gateway.api.authorize_request(context, &info).await
}

/// The resource that a URL refers to. It is empty for URLs outside of `/api/VERSION` and `/apis/GROUP/VERSION`.
fn request_info(method: &Method, path: &str, query: &Query) -> Result<RequestInfo, Status> {
    let segments: Vec<String> = path
        .trim_matches('/')
        .split('/')
        .map(urlencoded::decode)
        .collect::<Result<_, _>>()?;
    let mut info = RequestInfo::default();
    let n_before = match segments[0].as_str() {
        "api" => 2,
        "apis" => 3,
        _ => return Ok(info),
    };
    if n_before == 3 {
        info.group = segments.get(1).cloned().unwrap_or_default();
    }
    let mut rest = segments.iter().skip(n_before).cloned().peekable();
    let is_old_watch = rest.next_if(|segment| segment == "watch").is_some();
    if rest.next_if(|segment| segment == "namespaces").is_some() {
        info.namespace = rest.next().unwrap_or_default();
        let next = rest.peek();
        // Of the namespace itself, not a resource in it.
        if next.is_none_or(|next| next == "status" || next == "finalize") {
            info.resource = "namespaces".to_owned();
            info.name = info.namespace.clone();
            info.subresource = rest.next().unwrap_or_default();
        }
    }
    if info.resource.is_empty() {
        info.resource = rest.next().unwrap_or_default();
        info.name = rest.next().unwrap_or_default();
        info.subresource = rest.next().unwrap_or_default();
    }
    // The other server may merge repeated slashes, and would then see a different request than the one that was authorized.
    let n_read = segments.len() - rest.len();
    let is_one = |segment: &String| !segment.is_empty() && !segment.contains('/');
    if !segments[..n_read].iter().all(is_one) {
        return Err(path::no_such_resource());
    }
    let is_watch = query.flag("watch");
    info.verb = match (method.as_str(), info.name.is_empty()) {
        ("GET" | "HEAD", is_all) if is_old_watch || (is_watch && is_all) => "watch",
        ("GET" | "HEAD", true) => "list",
        ("GET" | "HEAD", false) => "get",
        ("POST", _) => "create",
        ("PUT", _) => "update",
        ("PATCH", _) => "patch",
        ("DELETE", true) => "deletecollection",
        ("DELETE", false) => "delete",
        _ => "",
    };
    // If a selector selects a single name, only the right to that object is needed. The deprecated form of watches ignores
    // selectors.
    if !is_old_watch && matches!(info.verb, "list" | "watch") {
        let selector = FieldSelector::parse(query.get("fieldSelector").unwrap_or_default());
        let selector = selector.unwrap_or_default();
        info.name = selector.name().unwrap_or_default().to_owned();
    }
    Ok(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_tell_what_is_asked() {
        // (verb, resource, subresource, namespace, name)
        for (method, path, is_watch, expected) in [
            ("GET", "pods", false, ("list", "pods", "", "", "")),
            (
                "GET",
                "namespaces/ns/pods",
                true,
                ("watch", "pods", "", "ns", ""),
            ),
            (
                "GET",
                "namespaces/ns/pods/p",
                false,
                ("get", "pods", "", "ns", "p"),
            ),
            (
                "PUT",
                "namespaces/ns/pods/p/status",
                false,
                ("update", "pods", "status", "ns", "p"),
            ),
            ("POST", "nodes", false, ("create", "nodes", "", "", "")),
            (
                "DELETE",
                "nodes",
                false,
                ("deletecollection", "nodes", "", "", ""),
            ),
            ("PATCH", "nodes/n", false, ("patch", "nodes", "", "", "n")),
            ("GET", "watch/nodes", false, ("watch", "nodes", "", "", "")),
            ("DELETE", "nodes/n", true, ("delete", "nodes", "", "", "n")),
            (
                "GET",
                "namespaces/ns",
                false,
                ("get", "namespaces", "", "ns", "ns"),
            ),
            (
                "PUT",
                "namespaces/ns/finalize",
                false,
                ("update", "namespaces", "finalize", "ns", "ns"),
            ),
            ("GET", "", false, ("list", "", "", "", "")),
        ] {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let query = Query::parse(is_watch.then_some("watch=1")).unwrap();
            for (prefix, group) in [("/api/v1", ""), ("/apis/m.io/v1", "m.io")] {
                let info = request_info(&method, &format!("{prefix}/{path}"), &query).unwrap();
                let (verb, resource, subresource, namespace, name) = expected;
                let expected = RequestInfo {
                    verb,
                    group: group.into(),
                    resource: resource.into(),
                    subresource: subresource.into(),
                    namespace: namespace.into(),
                    name: name.into(),
                };
                assert_eq!(info, expected, "{path}");
            }
        }
        let query = Query::default();
        for odd in ["/nodes", "nodes//status", "namespaces//pods", "nodes%2Fn"] {
            let path = format!("/apis/m.io/v1/{odd}");
            assert!(request_info(&Method::GET, &path, &query).is_err(), "{path}");
        }
        let other = request_info(&Method::GET, "/openapi/v3/apis/m.io/v1", &query);
        assert_eq!(other.unwrap(), RequestInfo::default());
    }

    #[test]
    fn who_selects_one_object_asks_for_that() {
        for (path, query, expected) in [
            ("nodes", "fieldSelector=metadata.name%3Da", ("list", "a")),
            (
                "nodes",
                "watch=1&fieldSelector=x%3Dy,metadata.name%3Da",
                ("watch", "a"),
            ),
            ("nodes", "fieldSelector=metadata.name!%3Da", ("list", "")),
            ("nodes", "fieldSelector=metadata.name%3D..", ("list", "")),
            ("nodes/b", "fieldSelector=metadata.name%3Da", ("get", "b")),
            (
                "watch/nodes",
                "fieldSelector=metadata.name%3Da",
                ("watch", ""),
            ),
        ] {
            let query = Query::parse(Some(query)).unwrap();
            let path = format!("/apis/m.io/v1/{path}");
            let info = request_info(&Method::GET, &path, &query).unwrap();
            assert_eq!((info.verb, info.name.as_str()), expected, "{path}");
        }
    }
}
