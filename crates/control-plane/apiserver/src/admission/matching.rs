//! Decides whether a webhook or an admission policy applies to a request: by rules, selectors, and
//! equivalent resources in other versions.

use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::selector::{LabelSelector, Lookup};
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_scheme::kind::{Kind, Subresource};
use serde::Deserialize;
use serde_json::Value;

use super::{Operation, Request};

/// Resources that webhooks and policies never see, so that an administrator can always remove a
/// broken one.
const EXEMPT: &[&str] = &[
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
];

/// Upstream's `NamedRuleWithOperations`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Rule {
    operations: Option<Vec<String>>,
    api_groups: Option<Vec<String>>,
    api_versions: Option<Vec<String>>,
    resources: Option<Vec<String>>,
    scope: Option<String>,
    resource_names: Option<Vec<String>>,
}

/// The attributes of a request that rules match.
#[derive(Debug, Clone, Copy)]
struct RuleAttributes<'a> {
    group: &'a str,
    version: &'a str,
    resource: &'a str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
}

fn names(list: Option<&Vec<String>>, expected: &str) -> bool {
    list.into_iter().flatten().any(|entry| entry == "*" || entry == expected)
}

impl Rule {
    fn matches(&self, operation: Operation, attributes: &RuleAttributes<'_>) -> bool {
        names(self.operations.as_ref(), operation.name())
            && names(self.api_groups.as_ref(), attributes.group)
            && names(self.api_versions.as_ref(), attributes.version)
            && self.is_in_scope(attributes)
            && self.has_resource(attributes)
            && self.has_name(attributes.name)
    }

    /// Namespaces count as cluster-scoped.
    fn is_in_scope(&self, attributes: &RuleAttributes<'_>) -> bool {
        let is_namespace = attributes.group.is_empty() && attributes.resource == "namespaces";
        let is_cluster_scoped = is_namespace || attributes.namespace.is_empty();
        match self.scope.as_deref() {
            Some("Namespaced") => !is_cluster_scoped,
            Some("Cluster") => is_cluster_scoped,
            _ => true,
        }
    }

    fn has_resource(&self, attributes: &RuleAttributes<'_>) -> bool {
        self.resources.iter().flatten().any(|entry| {
            let (resource, subresource) = entry.split_once('/').unwrap_or((entry, ""));
            let one_of = |expected: &str, found: &str| expected == "*" || expected == found;
            one_of(resource, attributes.resource) && one_of(subresource, attributes.subresource)
        })
    }

    fn has_name(&self, name: &str) -> bool {
        let names = self.resource_names.as_deref().unwrap_or_default();
        names.is_empty() || names.iter().any(|allowed| allowed == name)
    }
}

/// The rules and selectors that decide which requests a webhook, policy or binding applies to.
#[derive(Debug)]
pub(super) struct MatchCriteria {
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    namespaces: LabelSelector,
    objects: LabelSelector,
    is_equivalent: bool,
    /// An empty list of rules matches every request, as in a binding.
    matches_without_rules: bool,
}

impl MatchCriteria {
    pub(super) fn from_webhook(webhook: &Value) -> Self {
        Self::new(webhook, "rules", false)
    }

    /// Parses a policy's `matchConstraints` or a binding's `matchResources`.
    pub(super) fn from_policy(constraints: &Value, matches_without_rules: bool) -> Self {
        Self::new(constraints, "resourceRules", matches_without_rules)
    }

    fn new(from: &Value, rules: &str, matches_without_rules: bool) -> Self {
        let list = |field: &str| {
            decode::<Vec<Rule>>(from.get(field)).unwrap_or_else(|error| {
                tracing::error!(field, %error, "ignoring admission rules that fail to decode");
                Vec::new()
            })
        };
        let selector = |field: &str| match &from[field] {
            Value::Null => LabelSelector::everything(),
            // Validation rejects selectors that do not parse.
            found => LabelSelector::from_value(found).unwrap_or_else(|_| LabelSelector::nothing()),
        };
        Self {
            rules: list(rules),
            excluded: list("excludeResourceRules"),
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
            is_equivalent: from["matchPolicy"] != "Exact",
            matches_without_rules,
        }
    }

    /// The version in which the request matches, or `None` if it does not match.
    pub(super) fn matched(
        &self,
        request: &Request<'_>,
        new: Option<&Value>,
    ) -> Result<Option<Kind>, Status> {
        if self.match_rules(&self.excluded, request, new).is_some() {
            return Ok(None);
        }
        let match_rules = if self.rules.is_empty() && self.matches_without_rules {
            Some(request.target.kind.clone())
        } else {
            self.match_rules(&self.rules, request, new)
        };
        let Some(kind) = match_rules else {
            return Ok(None);
        };
        let is_selected =
            self.selects_namespace(request, new)? && self.selects_object(request, new);
        Ok(is_selected.then_some(kind))
    }

    fn match_rules(
        &self,
        rules: &[Rule],
        request: &Request<'_>,
        new: Option<&Value>,
    ) -> Option<Kind> {
        let target = request.target;
        let matches = |rule: &Rule, kind: &Kind| {
            let attributes = RuleAttributes {
                group: kind.group(),
                version: kind.version(),
                resource: kind.plural(),
                subresource: target.subresource.map_or("", Subresource::name),
                namespace: namespace_of(request, new),
                name: name_of(request, new),
            };
            rule.matches(request.operation, &attributes)
        };
        if rules.iter().any(|rule| matches(rule, &target.kind)) {
            return Some(target.kind.clone());
        }
        if !self.is_equivalent {
            return None;
        }
        let served = request.server.kinds();
        let others: Vec<&Kind> = served
            .iter()
            .filter(|kind| **kind != target.kind && kind.resource() == target.kind.resource())
            .collect();
        // The order of the rules decides between several versions that match.
        let first_match = |rule| others.iter().copied().find(|kind| matches(rule, kind));
        rules.iter().find_map(first_match).cloned()
    }

    /// Cluster-scoped objects always match, except Namespaces, which are matched by their own
    /// labels.
    fn selects_namespace(
        &self,
        request: &Request<'_>,
        new: Option<&Value>,
    ) -> Result<bool, Status> {
        if self.namespaces.is_everything() {
            return Ok(true);
        }
        let kind = &request.target.kind;
        if kind.resource() == resources::NAMESPACES {
            let object = if request.target.subresource.is_none() {
                new.or(request.old)
            } else {
                request.old
            };
            return Ok(object.is_some_and(|object| self.namespaces.matches(labels(object))));
        }
        if !kind.namespaced() {
            return Ok(true);
        }
        let namespace = &request.target.namespace;
        let snapshot = request.server.store().snapshot();
        match snapshot.find(resources::NAMESPACES, "", namespace) {
            Some(found) => Ok(self.namespaces.matches(&found.header.labels)),
            None => Err(Status::not_found("", "namespaces", namespace)),
        }
    }

    /// The object selector matches if it matches the old or the new object.
    fn selects_object(&self, request: &Request<'_>, new: Option<&Value>) -> bool {
        let mut states = [new, request.old].into_iter().flatten();
        self.objects.is_everything() || states.any(|object| self.objects.matches(labels(object)))
    }
}

fn labels(object: &Value) -> &Value {
    &object["metadata"]["labels"]
}

/// Whether a request is exempt from all webhooks and policies.
pub(super) fn is_exempt(request: &Request<'_>) -> bool {
    let kind = &request.target.kind;
    kind.group() == "admissionregistration.k8s.io" && EXEMPT.contains(&kind.plural())
}

/// The object's name. For a create it comes from the body.
pub(super) fn name_of<'a>(request: &'a Request<'_>, new: Option<&'a Value>) -> &'a str {
    let name = request.target.name.as_str();
    if name.is_empty() {
        new.and_then(|new| new["metadata"].lookup("name")).unwrap_or_default()
    } else {
        name
    }
}

/// The request's namespace. For a Namespace object that is its own name.
pub(super) fn namespace_of<'a>(request: &'a Request<'_>, new: Option<&'a Value>) -> &'a str {
    if request.target.kind.resource() == resources::NAMESPACES {
        name_of(request, new)
    } else {
        &request.target.namespace
    }
}
