//! Role (upstream `pkg/registry/rbac/role`, `ValidateRole`), and the validation of rules, which
//! ClusterRole uses too.

use k8s_openapi::api::rbac::v1::Role;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "role",
    columns: COLUMNS,
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks { validate: |new, _| validate_rules(new, true), row, ..Hooks::NONE },
    ..BuiltIn::new::<Role>()
});

/// Upstream shows the creation time of roles, and of a few other kinds, rather than their age.
pub(crate) const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::typed("Created At", "date", kontiki_apimachinery::meta::AGE_DESCRIPTION),
];

pub(crate) fn validate_rules(role: &Value, namespaced: bool) -> Vec<FieldError> {
    role.get("rules")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .enumerate()
        .flat_map(|(idx, rule)| validate_rule(rule, namespaced, &format!("rules[{idx}]")))
        .collect()
}

fn validate_rule(rule: &Value, namespaced: bool, path: &str) -> Vec<FieldError> {
    let is_empty = |field: &str| {
        let values = rule.get(field).and_then(Value::as_array);
        values.is_none_or(Vec::is_empty)
    };
    let mut errors = Vec::new();
    let mut required = |field: &str, detail: &str| {
        if is_empty(field) {
            errors.push(FieldError::required(format!("{path}.{field}"), detail));
        }
    };
    required("verbs", "verbs must contain at least one value");
    if is_empty("nonResourceURLs") {
        let detail = "resource rules must supply at least one api group";
        required("apiGroups", detail);
        let detail = "resource rules must supply at least one resource";
        required("resources", detail);
        return errors;
    }
    let mixed = ["apiGroups", "resources", "resourceNames"].iter().any(|field| !is_empty(field));
    for (is_violated, detail) in [
        (namespaced, "namespaced rules cannot apply to non-resource URLs"),
        (mixed, "rules cannot apply to both regular resources and non-resource URLs"),
    ] {
        if is_violated {
            let urls = &rule["nonResourceURLs"];
            let path = format!("{path}.nonResourceURLs");
            errors.push(FieldError::invalid(path, urls, detail));
        }
    }
    errors
}

pub(crate) fn row(object: &Value, _: u64) -> Vec<Value> {
    let created = Meta::new(object).creation_timestamp();
    vec![created.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn rule_needs_verbs_and_either_resources_or_urls() {
        for (rule, namespaced, expected) in [
            (json!({}), true,
             vec![
                 "rules[0].verbs: Required value: verbs must contain at least one value",
                 "rules[0].apiGroups: Required value: resource rules must supply at least one api group",
                 "rules[0].resources: Required value: resource rules must supply at least one resource",
             ]),
            (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}), true, vec![]),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}), false, vec![]),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"], "resources": ["pods"]}), true,
             vec![
                 "rules[0].nonResourceURLs: Invalid value: [\"/x\"]: namespaced rules cannot apply to \
                  non-resource URLs",
                 "rules[0].nonResourceURLs: Invalid value: [\"/x\"]: rules cannot apply to both regular \
                  resources and non-resource URLs",
             ]),
        ] {
            let errors: Vec<String> = validate_rules(&json!({"rules": [rule]}), namespaced)
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(errors, expected);
        }
    }
}
