//! Tells from the path of an object which rights are needed to read it.

use serde::{Deserialize, Serialize};

/// The objects of one resource in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Collection {
    /// Empty for the core group.
    pub group: String,
    pub resource: String,
    /// Empty for a cluster-scoped resource.
    pub namespace: String,
}

impl Collection {
    /// Returns `None` unless `path` is the API path of a whole object.
    pub fn of(path: &str) -> Option<Self> {
        let segments = Vec::from_iter(path.strip_prefix('/')?.split('/'));
        if path.contains(['?', '#']) || segments.iter().any(|it| matches!(*it, "" | "." | "..")) {
            return None;
        }
        let (group, rest) = match &segments[..] {
            ["api", _, rest @ ..] => ("", rest),
            ["apis", group, _, rest @ ..] => (*group, rest),
            _ => return None,
        };
        let (namespace, resource) = match rest {
            ["namespaces", namespace, resource, _] => (*namespace, *resource),
            [resource, _] => ("", *resource),
            _ => return None,
        };
        Some(Self { group: group.into(), resource: resource.into(), namespace: namespace.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_a_whole_object_has_a_collection() {
        let parts = |path| Collection::of(path).map(|it| [it.group, it.resource, it.namespace]);
        assert_eq!(parts("/apis/batch/v1/namespaces/a/jobs/b").unwrap(), ["batch", "jobs", "a"]);
        assert_eq!(parts("/api/v1/namespaces/a").unwrap(), ["", "namespaces", ""]);
        for path in [
            "/api/v1/namespaces/a/pods",
            "/api/v1/namespaces/a/pods/",
            "/api/v1/namespaces/a/pods/b/exec",
            "/api/v1/namespaces/a/pods/..",
            "/api/v1/namespaces/a/pods/b?dryRun=All",
            "/images/a/b",
        ] {
            assert_eq!(parts(path), None, "{path}");
        }
    }
}
