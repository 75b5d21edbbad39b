//! FlowSchema (upstream `ValidateFlowSchema`), and the status validation that it shares with
//! PriorityLevelConfiguration.

use std::collections::BTreeSet;

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule,
    ServiceAccountSubject, Subject,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{
    default_if_zero, ensure_object, int, list, object_mut, semantic_eq, text,
};
use kontiki_apimachinery::meta::{Meta, StatusMetadata};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::Value;

use crate::flow_control::bootstrap;
use crate::flow_control::bootstrap::EXEMPT;
use crate::validation::{SPEC, decode_new};

const DEFAULT_PRECEDENCE: i64 = 1000;
const MAX_PRECEDENCE: i32 = 10_000;
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "flowschema",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text(
            "PriorityLevel",
            "`name` is the name of the priority level configuration being referenced Required.",
        ),
        Column::text(
            "MatchingPrecedence",
            "`matchingPrecedence` is used to choose among the FlowSchemas that match a given request.",
        ),
        Column::text(
            "DistinguisherMethod",
            "`distinguisherMethod` defines how to compute the flow distinguisher for requests that match this schema.",
        ),
        Column::AGE,
        Column::text("MissingPL", "references a broken or non-existent PriorityLevelConfiguration"),
    ],
    has_generation: true,
    hooks: Hooks {
        default: |schema| {
            let spec = ensure_object(object_mut(schema), "spec");
            default_if_zero(spec, "matchingPrecedence", DEFAULT_PRECEDENCE);
        },
        validate,
        validate_status,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<FlowSchema>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let name = Meta::new(new).name();
    if let Some(spec) = decode_new(&mut errors, new, old, "/spec") {
        validate_spec(&mut errors, name, &spec);
    }
    if let Some(fixed) = bootstrap::mandatory_flow_schema(name)
        && !semantic_eq(&fixed, &new["spec"])
    {
        let detail = format!("spec of '{name}' must equal the fixed value");
        errors.invalid(SPEC, new["spec"].clone(), detail);
    }
    validate_conditions(&mut errors, new);
    errors.0
}

fn validate_spec(errors: &mut Errors, name: &str, spec: &FlowSchemaSpec) {
    let precedence = spec.matching_precedence.unwrap_or_default();
    let path = SPEC.child("matchingPrecedence");
    if precedence <= 0 {
        errors.invalid(path, precedence, "must be a positive value");
    }
    if precedence > MAX_PRECEDENCE {
        let detail = format!("must not be greater than {MAX_PRECEDENCE}");
        errors.invalid(path, precedence, detail);
    }
    if precedence == 1 && name != EXEMPT {
        let detail = "only the schema named 'exempt' may have matchingPrecedence 1";
        errors.invalid(path, precedence, detail);
    }
    if let Some(method) = &spec.distinguisher_method {
        let supported = &["ByNamespace", "ByUser"];
        if !supported.contains(&method.type_.as_str()) {
            let path = SPEC.child("distinguisherMethod.type");
            errors.not_supported(path, to_value(method), supported);
        }
    }
    let level = spec.priority_level_configuration.name.as_str();
    let path = SPEC.child("priorityLevelConfiguration.name");
    if level.is_empty() {
        errors.required(path, "must reference a priority level");
    } else {
        errors.check(path, level, names::dns1123_subdomain);
    }
    for (path, rule) in SPEC.child("rules").items(spec.rules.or_empty()) {
        validate_policy_rule(errors, &path, rule);
    }
}

fn validate_policy_rule(errors: &mut Errors, path: &Path<'_>, rule: &PolicyRulesWithSubjects) {
    let subjects_path = path.child("subjects");
    if rule.subjects.is_empty() {
        errors.required(subjects_path, "subjects must contain at least one value");
    }
    for (i, item) in rule.subjects.iter().enumerate() {
        validate_subject(errors, &subjects_path.index(i), item);
    }
    let resources = rule.resource_rules.or_empty();
    let non_resources = rule.non_resource_rules.or_empty();
    if resources.is_empty() && non_resources.is_empty() {
        let detail = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.required(*path, detail);
    }
    for (path, rule) in path.child("resourceRules").items(resources) {
        validate_resource_rule(errors, &path, rule);
    }
    for (path, rule) in path.child("nonResourceRules").items(non_resources) {
        validate_non_resource_rule(errors, &path, rule);
    }
}

fn validate_subject(errors: &mut Errors, path: &Path<'_>, subject: &Subject) {
    let specified = [
        ("ServiceAccount", "serviceAccount", subject.service_account.is_some()),
        ("User", "user", subject.user.is_some()),
        ("Group", "group", subject.group.is_some()),
    ];
    let kind = subject.kind.as_str();
    let Some((_, kind_field, is_set)) = specified.iter().find(|(candidate, ..)| *candidate == kind)
    else {
        let supported = &["Group", "ServiceAccount", "User"];
        return errors.not_supported(path.child("kind"), kind, supported);
    };
    let kind_path = path.child(kind_field);
    if !is_set {
        let detail = format!("{kind_field} is required when subject kind is '{kind}'");
        errors.required(kind_path, detail);
    }
    if kind == "ServiceAccount"
        && let Some(account) = &subject.service_account
    {
        validate_service_account(errors, &kind_path, account);
    }
    let user = subject.user.as_ref().map(|user| &user.name);
    let group = subject.group.as_ref().map(|group| &group.name);
    let named = match kind {
        "User" => user,
        "Group" => group,
        _ => None,
    };
    if named.is_some_and(String::is_empty) {
        errors.required(kind_path.child("name"), "");
    }
    for (other, field, is_set) in specified {
        if is_set && other != kind {
            let detail = format!("{field} is forbidden when subject kind is not '{other}'");
            errors.forbidden(path.child(field), detail);
        }
    }
}

fn validate_service_account(errors: &mut Errors, path: &Path<'_>, account: &ServiceAccountSubject) {
    let name = account.name.as_str();
    let namespace = account.namespace.as_str();
    match name {
        "" => errors.required(path.child("name"), ""),
        "*" => {}
        name => errors.check(path.child("name"), name, names::dns1123_subdomain),
    }
    let namespace_path = path.child("namespace");
    if namespace.is_empty() {
        errors.required(namespace_path, "must specify namespace for service account");
    } else {
        errors.check(namespace_path, namespace, names::dns1123_label);
    }
}

fn has_wildcard(items: &[String]) -> bool {
    items.iter().any(|item| item == "*")
}

/// `*` must be the only item of a list that contains it.
fn validate_wildcard_alone(errors: &mut Errors, path: Path<'_>, items: &[String], plural: &str) {
    if items.len() > 1 && has_wildcard(items) {
        let detail = format!("if '*' is present, must not specify other {plural}");
        errors.invalid(path, items, detail);
    }
}

fn validate_verbs(errors: &mut Errors, path: Path<'_>, verbs: &[String]) {
    if verbs.is_empty() {
        errors.required(path, "verbs must contain at least one value");
    } else if has_wildcard(verbs) {
        validate_wildcard_alone(errors, path, verbs, "verbs");
    } else if !verbs.iter().all(|verb| VERBS.contains(&verb.as_str())) {
        errors.not_supported(path, verbs, VERBS);
    }
}

fn validate_resource_rule(errors: &mut Errors, path: &Path<'_>, rule: &ResourcePolicyRule) {
    validate_verbs(errors, path.child("verbs"), &rule.verbs);
    for (field, items, plural, singular) in [
        ("apiGroups", &rule.api_groups, "api groups", "api group"),
        ("resources", &rule.resources, "resources", "resource"),
    ] {
        if items.is_empty() {
            let detail = format!("resource rules must supply at least one {singular}");
            errors.required(path.child(field), detail);
        }
        validate_wildcard_alone(errors, path.child(field), items, plural);
    }
    let namespaces_path = path.child("namespaces");
    let namespaces = rule.namespaces.or_empty();
    if namespaces.is_empty() && rule.cluster_scope != Some(true) {
        let detail =
            "resource rules that are not cluster scoped must supply at least one namespace";
        errors.required(namespaces_path, detail);
    } else if has_wildcard(namespaces) {
        validate_wildcard_alone(errors, namespaces_path, namespaces, "namespaces");
    } else {
        for (i, namespace) in namespaces.iter().enumerate() {
            for message in names::dns1123_label(namespace) {
                let detail =
                    format!("each member of this list must be '*' or a DNS-1123 label; {message}");
                errors.invalid(namespaces_path.index(i), namespace.as_str(), detail);
            }
        }
    }
}

fn validate_non_resource_rule(errors: &mut Errors, path: &Path<'_>, rule: &NonResourcePolicyRule) {
    validate_verbs(errors, path.child("verbs"), &rule.verbs);
    let urls = rule.non_resource_urls.as_slice();
    let urls_path = path.child("nonResourceURLs");
    if urls.is_empty() {
        errors.required(urls_path, "nonResourceURLs must contain at least one value");
    } else if has_wildcard(urls) {
        validate_wildcard_alone(errors, urls_path, urls, "non-resource URLs");
    } else {
        for (i, url) in urls.iter().enumerate() {
            if let Some(message) = url_error(url) {
                errors.invalid(urls_path.index(i), url.as_str(), message);
            }
        }
    }
}

fn url_error(path: &str) -> Option<&'static str> {
    let wildcards = path.matches('*').count();
    match path {
        "" => Some("must not be empty"),
        "/" => None,
        path if !path.starts_with('/') => Some("must start with slash"),
        path if path.contains(' ') => Some("must not contain white-space"),
        path if path.contains("//") => Some("must not contain double slash"),
        path if wildcards > 1 || (wildcards == 1 && !path.ends_with("/*")) => {
            Some("wildcard can only do suffix matching")
        }
        _ => None,
    }
}

pub(crate) fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_conditions(&mut errors, new);
    errors.0
}

pub(crate) fn validate_conditions(errors: &mut Errors, object: &Value) {
    let list_path = Path::root("status.conditions");
    let mut seen = BTreeSet::new();
    for (path, condition) in list_path.items(list(object, "/status/conditions")) {
        let kind = text(condition, "/type");
        if !seen.insert(kind) {
            errors.duplicate(path.child("type"), kind);
        }
        if kind.is_empty() {
            errors.required(path.child("type"), "must not be empty");
        }
    }
}

fn row(schema: &Value, _: u64) -> Vec<Value> {
    let missing = list(schema, "/status/conditions")
        .iter()
        .find(|condition| text(condition, "/type") == "Dangling")
        .map_or("?", |value| text(value, "/status"));
    vec![
        text(schema, "/spec/priorityLevelConfiguration/name").into(),
        int(schema, "/spec/matchingPrecedence").into(),
        table::text(schema, "/spec/distinguisherMethod/type", "<none>"),
        missing.into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    fn schema() -> Value {
        json!({"spec": {
            "priorityLevelConfiguration": {"name": "workload-low"},
            "rules": [{
                "subjects": [{"kind": "User", "user": {"name": "*"}}],
                "resourceRules": [
                    {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]},
                ],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}],
            }],
        }})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        const RULE: &str = "/spec/rules/0/resourceRules/0";
        check_creates(&KIND, &schema(), &[
            ("/spec/matchingPrecedence", json!(-1), "spec.matchingPrecedence: Invalid value: -1: must be a positive value"),
            ("/spec/matchingPrecedence", json!(1),
             "spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have \
              matchingPrecedence 1"),
            ("/spec/distinguisherMethod", json!({"type": "ByMood"}),
             "spec.distinguisherMethod.type: Unsupported value: {\"type\":\"ByMood\"}: supported values: \
              \"ByNamespace\", \"ByUser\""),
            ("/spec/priorityLevelConfiguration/name", json!(""),
             "spec.priorityLevelConfiguration.name: Required value: must reference a priority level"),
            ("/spec/rules/0/subjects/0", json!({"kind": "User"}),
             "spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'"),
            ("/spec/rules/0/subjects/0/group", json!({"name": "x"}),
             "spec.rules[0].subjects[0].group: Forbidden: group is forbidden when subject kind is not 'Group'"),
            (&format!("{RULE}/verbs"), json!(["read"]),
             "spec.rules[0].resourceRules[0].verbs: Unsupported value: [\"read\"]: supported values: \"create\", \
              \"delete\", \"deletecollection\", \"get\", \"list\", \"patch\", \"proxy\", \"update\", \"watch\""),
            (&format!("{RULE}/resources"), json!(["*", "pods"]),
             "spec.rules[0].resourceRules[0].resources: Invalid value: [\"*\",\"pods\"]: if '*' is present, must \
              not specify other resources"),
            (&format!("{RULE}/namespaces"), json!([]),
             "spec.rules[0].resourceRules[0].namespaces: Required value: resource rules that are not cluster \
              scoped must supply at least one namespace"),
            ("/spec/rules/0/nonResourceRules/0/nonResourceURLs/0", json!("/a*"),
             "spec.rules[0].nonResourceRules[0].nonResourceURLs[0]: Invalid value: \"/a*\": wildcard can only do \
              suffix matching"),
        ]);
        let mut exempt = created(&KIND, &schema());
        exempt["metadata"]["name"] = json!("exempt");
        let last = KIND.validate(&exempt, None).pop().unwrap().to_string();
        assert!(
            last.ends_with("spec of 'exempt' must equal the fixed value"),
            "{last}"
        );
    }

    #[test]
    fn row_shows_the_priority_level_and_whether_it_is_missing() {
        let mut schema = created(&KIND, &schema());
        assert_eq!(
            KIND.row(&schema, 0)[1..4],
            [json!("workload-low"), json!(1000), json!("<none>")]
        );
        assert_eq!(KIND.row(&schema, 0)[5], "?");
        schema["status"] = json!({"conditions": [{"type": "Dangling", "status": "False"}]});
        assert_eq!(KIND.row(&schema, 0)[5], "False");
    }
}
