//! Role (upstream `pkg/registry/rbac/role`, `ValidateRole`), and the validation of rules, which
//! ClusterRole uses too.

use k8s_openapi::api::rbac::v1::{PolicyRule, Role};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::validation::decode_new;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "role",
    columns: COLUMNS,
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks { validate: |new, old| validate_rules(new, old, true), row, ..Hooks::NONE },
    ..BuiltIn::new::<Role>()
});

/// Upstream shows the creation time of roles, and of a few other kinds, rather than their age.
pub(crate) const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::typed("Created At", "date", kontiki_apimachinery::meta::AGE_DESCRIPTION),
];

pub(crate) fn validate_rules(
    new: &Value,
    old: Option<&Value>,
    namespaced: bool,
) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let rules = decode_new::<Vec<PolicyRule>>(&mut errors, new, old, "/rules");
    for (path, rule) in Path::root("rules").items(rules.or_empty()) {
        errors.0.extend(validate_rule(rule, namespaced, &path));
    }
    errors.0
}

fn validate_rule(rule: &PolicyRule, namespaced: bool, path: &Path<'_>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if rule.verbs.is_empty() {
        errors.required(path.child("verbs"), "verbs must contain at least one value");
    }
    let groups = rule.api_groups.or_empty();
    let resources = rule.resources.or_empty();
    let urls = rule.non_resource_urls.or_empty();
    if urls.is_empty() {
        if groups.is_empty() {
            let detail = "resource rules must supply at least one api group";
            errors.required(path.child("apiGroups"), detail);
        }
        if resources.is_empty() {
            let detail = "resource rules must supply at least one resource";
            errors.required(path.child("resources"), detail);
        }
        return errors.0;
    }
    let path = path.child("nonResourceURLs");
    if namespaced {
        errors.invalid(path, urls, "namespaced rules cannot apply to non-resource URLs");
    }
    if !groups.is_empty() || !resources.is_empty() || !rule.resource_names.or_empty().is_empty() {
        let detail = "rules cannot apply to both regular resources and non-resource URLs";
        errors.invalid(path, urls, detail);
    }
    errors.0
}

pub(crate) fn row(object: &Value, _: u64) -> Vec<Value> {
    vec![Meta::new(object).creation_timestamp().into()]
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
            let errors: Vec<String> = validate_rules(&json!({"rules": [rule]}), None, namespaced)
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(errors, expected);
        }
    }
}
