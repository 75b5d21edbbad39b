//! Finds the FlowSchema of a request (upstream `pkg/util/flowcontrol`): the first that matches, by
//! precedence and then by name.

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};
use kontiki_apimachinery::request_info;
use kontiki_apimachinery::request_info::{RequestInfo, path_matches};

const ALL: &str = "*";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// How a FlowSchema divides its requests into flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distinguisher {
    /// All requests are one flow.
    SingleFlow,
    /// Each user's requests are a flow.
    User,
    /// Each namespace's requests are a flow.
    Namespace,
}

/// A FlowSchema, prepared for matching requests.
#[derive(Debug, Clone)]
pub struct Schema {
    pub name: String,
    pub uid: String,
    /// The name of the priority level.
    pub level: String,
    pub distinguisher: Distinguisher,
    precedence: i32,
    rules: Vec<PolicyRulesWithSubjects>,
}

impl Schema {
    pub fn new(name: &str, uid: &str, spec: FlowSchemaSpec) -> Self {
        let distinguisher = match spec.distinguisher_method {
            Some(method) if method.type_ == "ByUser" => Distinguisher::User,
            Some(method) if method.type_ == "ByNamespace" => Distinguisher::Namespace,
            _ => Distinguisher::SingleFlow,
        };
        Self {
            name: name.to_owned(),
            uid: uid.to_owned(),
            level: spec.priority_level_configuration.name,
            distinguisher,
            precedence: spec.matching_precedence.unwrap_or(1000),
            rules: spec.rules.unwrap_or_default(),
        }
    }

    pub fn matches(&self, request: &RequestInfo<'_>) -> bool {
        self.rules.iter().any(|rule| {
            let mut subjects = rule.subjects.iter();
            covers(rule, request) && subjects.any(|subject| matches_subject(subject, request))
        })
    }

    /// The distinguisher of the flow that a request belongs to.
    pub fn flow<'a>(&self, request: &RequestInfo<'a>) -> &'a str {
        match self.distinguisher {
            Distinguisher::SingleFlow => "",
            Distinguisher::User => request.subject.map_or("", |subject| subject.name),
            Distinguisher::Namespace => request.resource.map_or("", |resource| resource.namespace),
        }
    }
}

/// Sorts schemas into matching order: by precedence, then by name.
pub fn sort(schemas: &mut [Schema]) {
    schemas.sort_by(|one, other| {
        one.precedence.cmp(&other.precedence).then_with(|| one.name.cmp(&other.name))
    });
}

fn matches_subject(subject: &Subject, request: &RequestInfo<'_>) -> bool {
    let Some(user) = request.subject else {
        return false;
    };
    match subject.kind.as_str() {
        "User" => {
            let expected = subject.user.as_ref();
            expected.is_some_and(|expected| expected.name == ALL || expected.name == user.name)
        }
        "Group" => subject
            .group
            .as_ref()
            .is_some_and(|expected| expected.name == ALL || user.groups.contains(&expected.name)),
        "ServiceAccount" => subject.service_account.as_ref().is_some_and(|expected| {
            let account = user
                .name
                .strip_prefix(SERVICE_ACCOUNT_PREFIX)
                .and_then(|account| account.split_once(':'));
            account.is_some_and(|(namespace, name)| {
                namespace == expected.namespace && (expected.name == ALL || name == expected.name)
            })
        }),
        _ => false,
    }
}

fn covers(rule: &PolicyRulesWithSubjects, request: &RequestInfo<'_>) -> bool {
    match &request.resource {
        Some(resource) => rule
            .resource_rules
            .iter()
            .flatten()
            .any(|rule| covers_resource(rule, request.verb, resource)),
        None => rule.non_resource_rules.iter().flatten().any(|rule| covers_path(rule, request)),
    }
}

fn covers_resource(
    rule: &ResourcePolicyRule,
    verb: &str,
    resource: &request_info::Resource<'_>,
) -> bool {
    let matches_scope = if resource.namespace.is_empty() {
        rule.cluster_scope == Some(true)
    } else {
        contains_or_wildcard(rule.namespaces.as_deref().unwrap_or_default(), resource.namespace)
    };
    matches_scope
        && contains_or_wildcard(&rule.verbs, verb)
        && contains_or_wildcard(&rule.api_groups, resource.group)
        && rule.resources.iter().any(|pattern| matches_resource_name(pattern, resource))
}

/// Whether a rule's `resource` or `resource/subresource` matches.
fn matches_resource_name(pattern: &str, resource: &request_info::Resource<'_>) -> bool {
    if pattern == ALL {
        return true;
    }
    let (plural, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
    plural == resource.resource && subresource == resource.subresource
}

fn covers_path(rule: &NonResourcePolicyRule, request: &RequestInfo<'_>) -> bool {
    let mut urls = rule.non_resource_urls.iter();
    contains_or_wildcard(&rule.verbs, request.verb)
        && urls.any(|url| path_matches(url, request.path))
}

fn contains_or_wildcard(values: &[String], value: &str) -> bool {
    values.iter().any(|pattern| pattern == ALL || pattern == value)
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::request_info::Resource;

    use super::*;
    use crate::flow_control::bootstrap::flow_schemas;

    fn bootstrap() -> Vec<Schema> {
        let mut schemas: Vec<Schema> = flow_schemas()
            .into_iter()
            .map(|(name, spec)| Schema::new(name, "", serde_json::from_value(spec).unwrap()))
            .collect();
        sort(&mut schemas);
        schemas
    }

    #[test]
    #[rustfmt::skip]
    fn bootstrap_schemas_classify_requests() {
        let schemas = bootstrap();
        let node = ("system:node:n1", "system:nodes");
        let manager = ("system:kube-controller-manager", "");
        let account = (
            "system:serviceaccount:kube-system:job-controller",
            "system:serviceaccounts",
        );
        let pod = (
            "system:serviceaccount:default:app",
            "system:serviceaccounts",
        );
        let ann = ("ann", "dev");
        // (user and group, verb, resource/subresource or path, namespace, schema, level)
        for (user, verb, target, namespace, schema, level) in [
            (("root", "system:masters"), "list", "pods", "", "exempt", "exempt"),
            (node, "update", "nodes/status", "", "system-node-high", "node-high"),
            (node, "update", "leases", "kube-node-lease", "system-node-high", "node-high"),
            (node, "get", "secrets", "default", "system-nodes", "system"),
            (manager, "update", "leases", "kube-system", "system-leader-election", "leader-election"),
            (manager, "list", "pods", "", "kube-controller-manager", "workload-high"),
            (account, "update", "leases", "kube-system", "system-leader-election", "leader-election"),
            (account, "list", "jobs", "", "kube-system-service-accounts", "workload-high"),
            (pod, "update", "leases", "default", "service-accounts", "workload-low"),
            (pod, "list", "pods", "default", "service-accounts", "workload-low"),
            (ann, "list", "pods", "", "global-default", "global-default"),
            (ann, "get", "/healthz", "", "probes", "exempt"),
            (ann, "get", "/metrics", "", "global-default", "global-default"),
        ] {
            let groups = [user.1.to_owned(), "system:authenticated".to_owned()];
            let group = match target.split('/').next() {
                Some("leases") => "coordination.k8s.io",
                Some("jobs") => "batch",
                _ => "",
            };
            let (resource, subresource) = target.split_once('/').unwrap_or((target, ""));
            let request = RequestInfo {
                subject: Some(request_info::Subject {
                    name: user.0,
                    groups: &groups,
                }),
                verb,
                path: target,
                resource: (!resource.is_empty()).then_some(Resource {
                    group,
                    resource,
                    subresource,
                    namespace,
                    ..Resource::default()
                }),
            };
            let value = schemas
                .iter()
                .find(|schema| schema.matches(&request))
                .unwrap();
            assert_eq!(
                (&*value.name, &*value.level),
                (schema, level),
                "{user:?} {verb} {target}"
            );
        }
    }

    #[test]
    fn flow_follows_the_distinguisher_method() {
        let request = RequestInfo {
            subject: Some(request_info::Subject { name: "ann", groups: &[] }),
            resource: Some(Resource { namespace: "a", ..Resource::default() }),
            ..RequestInfo::default()
        };
        let flow = |method: serde_json::Value| {
            let spec = serde_json::json!({"priorityLevelConfiguration": {"name": "x"}, "distinguisherMethod": method});
            Schema::new("x", "", serde_json::from_value(spec).unwrap()).flow(&request).to_owned()
        };
        assert_eq!(flow(serde_json::json!({"type": "ByUser"})), "ann");
        assert_eq!(flow(serde_json::json!({"type": "ByNamespace"})), "a");
        assert_eq!(flow(serde_json::Value::Null), "");
    }
}
