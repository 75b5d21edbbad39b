//! Validation of the rules that match requests by operation and resource.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::NamedRuleWithOperations;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::names;
use serde_json::Value;

use crate::validation::decode_field;

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: &[&str] = &["*", "Cluster", "Namespaced"];

/// Validates a list of `RuleWithOperations` or `NamedRuleWithOperations`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, rules: &[Value]) {
    for (i, rule) in rules.iter().enumerate() {
        if let Some(rule) = decode_field(errors, path.index(i), rule) {
            validate_rule(errors, &path.index(i), &rule);
        }
    }
}

fn validate_rule(errors: &mut Errors, path: &Path<'_>, rule: &NamedRuleWithOperations) {
    let mut seen = BTreeSet::new();
    let resource_names = rule.resource_names.or_empty();
    for (path, name) in path.child("resourceNames").items(resource_names) {
        errors.invalid_each(path, name, names::path_segment(name, false));
        if !seen.insert(name) {
            errors.duplicate(path, name.as_str());
        }
    }
    let operations_path = path.child("operations");
    let operations = rule.operations.or_empty();
    validate_wildcard_alone(errors, operations_path, operations, "operations");
    for (i, operation) in operations.iter().enumerate() {
        errors.one_of_if_set(operations_path.index(i), Some(operation), OPERATIONS);
    }
    validate_wildcard_alone(
        errors,
        path.child("apiGroups"),
        rule.api_groups.or_empty(),
        "API groups",
    );
    let versions_path = path.child("apiVersions");
    let versions = rule.api_versions.or_empty();
    validate_wildcard_alone(errors, versions_path, versions, "API versions");
    for (i, version) in versions.iter().enumerate() {
        if version.is_empty() {
            errors.required(versions_path.index(i), "");
        }
    }
    validate_resources(errors, &path.child("resources"), rule.resources.or_empty());
    errors.one_of_if_set(path.child("scope"), rule.scope.as_deref(), SCOPES);
}

/// Requires a non-empty list in which `*`, if present, is the only item.
fn validate_wildcard_alone(errors: &mut Errors, path: Path<'_>, items: &[String], noun: &str) {
    if items.is_empty() {
        errors.required(path, "");
    }
    if items.len() > 1 && items.iter().any(|item| item == "*") {
        let detail = format!("if '*' is present, must not specify other {noun}");
        errors.invalid(path, items, detail);
    }
}

fn validate_resources(errors: &mut Errors, path: &Path<'_>, resources: &[String]) {
    if resources.is_empty() {
        errors.required(*path, "");
    }
    // The `x` of each `x/*` and of each `*/x` seen so far.
    let mut all_subresources_of = BTreeSet::new();
    let mut on_all_resources = BTreeSet::new();
    let mut has_plain_resource = false;
    for (path, resource) in path.items(resources) {
        let Some((name, subresource)) = resource.split_once('/') else {
            match resource.as_str() {
                "" => errors.required(path, ""),
                // Upstream only considers the last resource without a subresource.
                resource => has_plain_resource = resource != "*",
            }
            continue;
        };
        if all_subresources_of.contains(name) {
            let detail = format!("if '{name}/*' is present, must not specify {resource}");
            errors.invalid(path, resource.as_str(), detail);
        }
        if on_all_resources.contains(subresource) {
            let detail = format!("if '*/{subresource}' is present, must not specify {resource}");
            errors.invalid(path, resource.as_str(), detail);
        }
        if subresource == "*" {
            all_subresources_of.insert(name);
        }
        if name == "*" {
            on_all_resources.insert(subresource);
        }
    }
    let has = |wildcard: &str| resources.iter().any(|resource| resource == wildcard);
    if resources.len() > 1 && has("*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.invalid(*path, resources, detail);
    }
    if has("*") && has_plain_resource {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(*path, resources, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::first_error;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let good = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
            "resources": ["pods"], "scope": "*"});
        for (field, value, expected) in [
            ("scope", json!("*"), ""),
            ("operations", json!([]), "r[0].operations: Required value"),
            ("operations", json!(["CREATE", "*"]),
             "r[0].operations: Invalid value: [\"CREATE\",\"*\"]: if '*' is present, must not specify other \
              operations"),
            ("operations", json!(["READ"]),
             "r[0].operations[0]: Unsupported value: \"READ\": supported values: \"*\", \"CONNECT\", \"CREATE\", \
              \"DELETE\", \"UPDATE\""),
            ("apiGroups", json!(["a", "*"]),
             "r[0].apiGroups: Invalid value: [\"a\",\"*\"]: if '*' is present, must not specify other API groups"),
            ("apiVersions", json!([""]), "r[0].apiVersions[0]: Required value"),
            ("resources", json!([""]), "r[0].resources[0]: Required value"),
            ("resources", json!(["pods/*", "pods/log"]),
             "r[0].resources[1]: Invalid value: \"pods/log\": if 'pods/*' is present, must not specify pods/log"),
            ("resources", json!(["*/scale", "pods/scale"]),
             "r[0].resources[1]: Invalid value: \"pods/scale\": if '*/scale' is present, must not specify \
              pods/scale"),
            ("resources", json!(["*/*", "pods"]),
             "r[0].resources: Invalid value: [\"*/*\",\"pods\"]: if '*/*' is present, must not specify other \
              resources"),
            ("resources", json!(["*", "pods"]),
             "r[0].resources: Invalid value: [\"*\",\"pods\"]: if '*' is present, must not specify other resources \
              without subresources"),
            ("scope", json!("Galaxy"),
             "r[0].scope: Unsupported value: \"Galaxy\": supported values: \"*\", \"Cluster\", \"Namespaced\""),
            ("resourceNames", json!(["a", "a"]), "r[0].resourceNames[1]: Duplicate value: \"a\""),
        ] {
            let mut rule = good.clone();
            rule[field] = value;
            let mut errors = Errors::default();
            validate(&mut errors, &Path::root("r"), &[rule]);
            assert_eq!(first_error(&errors.0), expected);
        }
    }
}
