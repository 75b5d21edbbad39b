//! The attributes of a request that policies match: user, verb, and resource or path (upstream
//! `RequestInfo`).
//!
//! The audit policy and flow schemas match against these. Not here: extracting them from a URL or a
//! gRPC message.

/// The user of a request, if known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Subject<'a> {
    pub name: &'a str,
    pub groups: &'a [String],
}

/// The resource that a request is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Resource<'a> {
    /// API group, empty for the core group.
    pub group: &'a str,
    pub version: &'a str,
    /// The plural name, such as `pods`.
    pub resource: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for a cluster-scoped request.
    pub namespace: &'a str,
    /// Empty for a collection.
    pub name: &'a str,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestInfo<'a> {
    /// `None` if the user is unknown.
    pub subject: Option<Subject<'a>>,
    /// `get`, `list`, `create`, ... or an HTTP method in lower case for a path.
    pub verb: &'a str,
    pub path: &'a str,
    /// `None` for a non-resource request.
    pub resource: Option<Resource<'a>>,
}

/// Whether a pattern that may end in `*` covers a path.
pub fn path_matches(pattern: &str, path: &str) -> bool {
    pattern == "*"
        || pattern == path
        || pattern
            .strip_suffix('*')
            .is_some_and(|prefix| path.starts_with(prefix.trim_end_matches('*')))
}
