//! Resolves URL paths to targets. The resources come from the list of kinds; only `namespaces` is
//! special, because it is both a resource and the prefix of others.

use std::borrow::Cow;

use kontiki_apiserver::Target;
use kontiki_base::status::{Details, Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_scheme::kind::Subresource;

use crate::routing::urlencoded;

/// The parsed form of a path below `/api/v1` or `/apis/GROUP/VERSION`.
pub struct Resource {
    pub target: Target,
    /// Whether the path has the deprecated form `/api/v1/watch/...`.
    pub watch: bool,
}

impl Resource {
    pub fn is_collection(&self) -> bool {
        self.target.name.is_empty()
    }

    /// Whether the path refers to stored objects of a kind that is never stored (reviews).
    pub fn is_never_stored(&self) -> bool {
        self.target.kind.review().is_some() && (!self.is_collection() || self.is_all_namespaces())
    }

    /// Whether the path spans all namespaces, which only allows list and watch.
    pub fn is_all_namespaces(&self) -> bool {
        self.target.kind.namespaced() && self.target.namespace.is_empty()
    }
}

/// Resolves the segments after group and version. Fails with 404 like upstream's router.
pub fn resolve(
    kinds: &Kinds,
    group: &str,
    version: &str,
    rest: &[&str],
) -> Result<Resource, Status> {
    let segments: Vec<Cow<'_, str>> =
        rest.iter().map(|segment| urlencoded::decode(segment)).collect::<Result<_, _>>()?;
    let segments: Vec<&str> = segments.iter().map(Cow::as_ref).collect();
    let (watch, segments) = match segments.as_slice() {
        ["watch", rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let target = target(kinds, group, version, segments).ok_or_else(resource_not_found)?;
    if watch && target.subresource.is_some() {
        return Err(resource_not_found());
    }
    Ok(Resource { target, watch })
}

fn target(kinds: &Kinds, group: &str, version: &str, segments: &[&str]) -> Option<Target> {
    let (namespace, plural, rest) = match segments {
        // `namespaces/x/status` is a subresource of the namespace; `namespaces/x/pods` is a
        // resource in it.
        ["namespaces", namespace, plural, rest @ ..]
            if !(group.is_empty() && is_subresource_of(kinds, "namespaces", plural)) =>
        {
            (*namespace, *plural, rest)
        }
        [plural, rest @ ..] => ("", *plural, rest),
        [] => return None,
    };
    let kind = kinds.by_path(group, version, plural)?;
    let (name, subresource) = match rest {
        [] => ("", None),
        [name] => (*name, None),
        [name, subresource, tail @ ..] => {
            let subresource = Subresource::from_name(subresource)?;
            // The rest of a proxy's path belongs to the target.
            if !tail.is_empty() && subresource != Subresource::Proxy {
                return None;
            }
            (*name, kind.has_subresource(subresource).then_some(Some(subresource))?)
        }
    };
    let namespaced_path = !namespace.is_empty();
    let matches_scope =
        if namespaced_path { kind.namespaced() } else { !kind.namespaced() || name.is_empty() };
    let no_empty_segment = rest.iter().take(2).all(|segment| !segment.is_empty());
    (matches_scope && no_empty_segment).then(|| Target {
        kind: kind.clone(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        subresource,
    })
}

fn is_subresource_of(kinds: &Kinds, plural: &str, segment: &str) -> bool {
    Subresource::from_name(segment).is_some_and(|subresource| {
        kinds.by_path("", "v1", plural).is_some_and(|kind| kind.has_subresource(subresource))
    })
}

/// Upstream's 404 for an unknown resource in a known group version.
pub fn resource_not_found() -> Status {
    Status::new(Reason::NotFound, "the server could not find the requested resource")
        .with_details(Details::default())
}

/// Whether a path belongs to a built-in group. Upstream's router handles these itself, even for
/// unknown versions.
pub fn is_in_built_in_group(path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    match (segments.next(), segments.next()) {
        (Some("api"), Some(_)) => true,
        (Some("apis"), Some(group)) => !group.is_empty() && Kinds::built_in().has_group(group),
        _ => false,
    }
}

/// Upstream's 405 for a method that the resource does not support.
pub fn method_not_allowed() -> Status {
    let message = "the server does not allow this method on the requested resource";
    Status::new(Reason::MethodNotAllowed, message).with_details(Details::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resource, namespace, name, subresource, and whether the path is a legacy watch.
    type Resolved = (String, String, String, Option<Subresource>, bool);

    fn resolved(path: &str) -> Option<Resolved> {
        let (group, rest) = match path.strip_prefix("/api/v1/") {
            Some(rest) => ("", rest),
            None => path.strip_prefix("/apis/").unwrap().split_once("/v1/").unwrap(),
        };
        let rest: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
        let Resource { target, watch } = resolve(&Kinds::built_in(), group, "v1", &rest).ok()?;
        let resource = target.kind.resource().to_string();
        Some((resource, target.namespace, target.name, target.subresource, watch))
    }

    #[test]
    fn paths_resolve_like_upstream() {
        let target = |resource: &str, namespace: &str, name: &str| -> Option<Resolved> {
            Some((resource.into(), namespace.into(), name.into(), None, false))
        };
        for (path, expected) in [
            ("/api/v1/pods", target("pods", "", "")),
            ("/api/v1/namespaces/a/pods", target("pods", "a", "")),
            ("/api/v1/namespaces/a/pods/x", target("pods", "a", "x")),
            ("/api/v1/namespaces/a/pods/x/", target("pods", "a", "x")),
            ("/api/v1/namespaces/a/pods/x%2Fy", target("pods", "a", "x/y")),
            ("/api/v1/namespaces", target("namespaces", "", "")),
            ("/api/v1/namespaces/a", target("namespaces", "", "a")),
            ("/api/v1/nodes/n", target("nodes", "", "n")),
            ("/apis/apps/v1/namespaces/a/deployments/d", target("deployments.apps", "a", "d")),
            ("/api/v1/pods/x", None),
            ("/api/v1/namespaces/a/nodes/n", None),
            ("/api/v1/namespaces/a/foos", None),
            ("/api/v1/namespaces/a/pods/x/nonsense", None),
            ("/api/v1/namespaces/a/pods/x/status/y", None),
            ("/api/v1/namespaces/a/pods//status", None),
            ("/api/v1/deployments", None),
            ("/api/v1/", None),
        ] {
            assert_eq!(resolved(path), expected, "{path}");
        }
    }

    #[test]
    fn subresources_and_legacy_watch_paths_resolve() {
        let path = "/api/v1/namespaces/a/pods/x/status";
        assert_eq!(resolved(path).unwrap().3, Some(Subresource::Status));
        let (resource, _, name, subresource, _) = resolved("/api/v1/namespaces/a/status").unwrap();
        assert_eq!((&*resource, &*name), ("namespaces", "a"));
        assert_eq!(subresource, Some(Subresource::Status));
        for path in ["proxy", "proxy/", "proxy/a//b", "proxy/status"] {
            let path = format!("/api/v1/namespaces/a/pods/https:x:1/{path}");
            let (_, _, name, subresource, _) = resolved(&path).unwrap();
            assert_eq!((&*name, subresource), ("https:x:1", Some(Subresource::Proxy)));
        }
        assert!(resolved("/api/v1/watch/namespaces/a/pods").unwrap().4);
        assert!(resolved("/api/v1/watch/namespaces/a/pods/x/status").is_none());
    }
}
