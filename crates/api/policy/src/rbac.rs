//! RBAC rules: whether one allows a request, whether one set covers another, and how they are
//! printed.
//!
//! Used by the authorizer, the escalation checks and the reconciliation of the default roles. The
//! API server resolves bindings.

mod cover;

pub use cover::{covers, missing};
use k8s_openapi::api::rbac::v1::PolicyRule;
use kontiki_apimachinery::request_info::path_matches;

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";
/// The wildcard in a rule's lists.
pub const ALL: &str = "*";

/// The attributes of a request that rules are matched against.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestAttributes<'a> {
    /// `get`, `list`, `create` and so on, or the lower-case HTTP method of a non-resource request.
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty if the request names no object.
    pub name: &'a str,
    /// The URL of a non-resource request. If it is set, only `verb` is used besides it.
    pub path: Option<&'a str>,
}

/// Whether a rule allows a request (upstream `RuleAllows`).
pub fn allows(rule: &PolicyRule, request: &RequestAttributes<'_>) -> bool {
    if !has(&rule.verbs, request.verb) {
        return false;
    }
    match request.path {
        Some(path) => list(&rule.non_resource_urls).iter().any(|url| path_matches(url, path)),
        None => {
            has(list(&rule.api_groups), request.group)
                && resource_matches(list(&rule.resources), request)
                && name_matches(list(&rule.resource_names), request.name)
        }
    }
}

/// Like upstream, this compares patterns with the text `RESOURCE/SUBRESOURCE`. So an access review
/// may also put that whole text into its `resource` field, as the Prometheus operator does.
fn resource_matches(resources: &[String], request: &RequestAttributes<'_>) -> bool {
    resources.iter().any(|pattern| {
        if pattern == ALL {
            return true;
        }
        if request.subresource.is_empty() {
            return pattern == request.resource;
        }
        let parent = pattern.strip_suffix(request.subresource).and_then(|it| it.strip_suffix('/'));
        parent.is_some_and(|parent| parent == ALL || parent == request.resource)
    })
}

fn name_matches(names: &[String], name: &str) -> bool {
    names.is_empty() || names.iter().any(|pattern| pattern == name)
}

/// Whether a list contains `value` or the wildcard.
fn has(values: &[String], value: &str) -> bool {
    values.iter().any(|pattern| pattern == ALL || pattern == value)
}

/// The items of an optional list.
pub(crate) fn list(values: &Option<Vec<String>>) -> &[String] {
    values.as_deref().unwrap_or_default()
}

/// Formats a rule on one line, as upstream's escalation errors do.
pub fn describe(rule: &PolicyRule) -> String {
    let parts = [
        ("APIGroups", list(&rule.api_groups)),
        ("Resources", list(&rule.resources)),
        ("NonResourceURLs", list(&rule.non_resource_urls)),
        ("ResourceNames", list(&rule.resource_names)),
        ("Verbs", &rule.verbs),
    ];
    let parts: Vec<String> = parts
        .into_iter()
        .filter(|(_, values)| !values.is_empty())
        .map(|(name, values)| format!("{name}:{}", quoted(values)))
        .collect();
    format!("{{{}}}", parts.join(", "))
}

/// A list as Go's `%q` prints it.
pub fn quoted(values: &[String]) -> String {
    let values: Vec<String> =
        values.iter().map(|value| kontiki_apimachinery::field_error::go_quote(value)).collect();
    format!("[{}]", values.join(" "))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub(crate) fn rule(value: Value) -> PolicyRule {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn rules_match_like_upstream() {
        let pods = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "*/scale", "pods/log"]});
        let named = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["secrets"], "resourceNames": ["a"]});
        let all = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]});
        // (rule, verb, group, resource/subresource, name, allowed)
        for (spec, verb, group, resource, name, allowed) in [
            (&pods, "get", "", "pods", "x", true),
            (&pods, "list", "", "pods", "", false),
            (&pods, "get", "apps", "pods", "x", false),
            (&pods, "get", "", "pods/log", "x", true),
            (&pods, "get", "", "pods/status", "x", false),
            (&pods, "get", "", "replicationcontrollers/scale", "x", true),
            (&pods, "get", "", "scale", "x", false),
            (&named, "get", "", "secrets", "a", true),
            (&named, "get", "", "secrets", "b", false),
            (&named, "list", "", "secrets", "", false),
            (&named, "create", "x.io", "secrets", "a", true),
            (&all, "escalate", "x", "y/z", "", true),
        ] {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let request =
                RequestAttributes { verb, group, resource, subresource, name, path: None };
            assert_eq!(allows(&rule(spec.clone()), &request), allowed, "{request:?}");
        }
    }

    #[test]
    fn resource_may_include_its_subresource() {
        let resources = ["widgets/status", "gadgets", "*/scale"];
        let rule = rule(json!({"verbs": ["update"], "apiGroups": [""], "resources": resources}));
        for (resource, allowed) in
            [("widgets/status", true), ("gadgets/status", false), ("widgets/scale", false)]
        {
            let request =
                RequestAttributes { verb: "update", resource, ..RequestAttributes::default() };
            assert_eq!(allows(&rule, &request), allowed, "{resource}");
        }
    }

    #[test]
    fn non_resource_urls_match_exactly_or_by_prefix() {
        let urls = rule(json!({"verbs": ["get"], "nonResourceURLs": ["/api", "/apis/*", "/x*"]}));
        for (verb, path, allowed) in [
            ("get", "/api", true),
            ("get", "/api/v1", false),
            ("get", "/apis/", true),
            ("get", "/apis/apps/v1", true),
            ("get", "/apis", false),
            ("get", "/xyz", true),
            ("post", "/api", false),
        ] {
            let path = Some(path);
            let request = RequestAttributes { verb, path, ..RequestAttributes::default() };
            assert_eq!(allows(&urls, &request), allowed, "{request:?}");
        }
        let resources = rule(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}));
        let request = RequestAttributes {
            verb: "get",
            path: Some("/metrics"),
            ..RequestAttributes::default()
        };
        assert!(!allows(&resources, &request));
    }

    #[test]
    fn describe_formats_a_rule_like_upstream() {
        let text = describe(&rule(json!({"verbs": ["get", "list"], "apiGroups": [""],
            "resources": ["pods"], "resourceNames": ["a"]})));
        let expected =
            r#"{APIGroups:[""], Resources:["pods"], ResourceNames:["a"], Verbs:["get" "list"]}"#;
        assert_eq!(text, expected);
    }
}
