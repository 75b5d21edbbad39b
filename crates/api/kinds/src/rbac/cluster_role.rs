//! ClusterRole (upstream `pkg/registry/rbac/clusterrole`, `ValidateClusterRole`).

use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as Selector;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::list;
use kontiki_apimachinery::{names, selector};
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use super::role;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "clusterrole",
    namespaced: false,
    columns: role::COLUMNS,
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks { validate, row: role::row, ..Hooks::NONE },
    ..BuiltIn::new::<ClusterRole>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = role::validate_rules(new, old, false);
    let Some(aggregation) = new.get("aggregationRule").filter(|rule| rule.is_object()) else {
        return errors;
    };
    let path = "aggregationRule.clusterRoleSelectors";
    let selectors = list(aggregation, "/clusterRoleSelectors");
    if selectors.is_empty() {
        let detail = "at least one clusterRoleSelector required if aggregationRule is non-nil";
        errors.push(FieldError::required(path, detail));
    }
    for (idx, selector) in selectors.iter().enumerate() {
        let path = format!("{path}[{idx}]");
        let typed = kontiki_base::json::from_value::<Selector>(selector);
        let found = typed.map(|typed| selector::validate(&typed, &path));
        if !found.as_ref().is_ok_and(Vec::is_empty) {
            errors.extend(found.unwrap_or_default());
            errors.push(FieldError::invalid(path, selector, "invalid label selector."));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn aggregation_rule_needs_valid_selectors() {
        for (rule, expected) in [
            (json!({}),
             vec![
                 "aggregationRule.clusterRoleSelectors: Required value: at least one clusterRoleSelector required \
                  if aggregationRule is non-nil",
             ]),
            (json!({"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}), vec![]),
            (json!({"clusterRoleSelectors": [{"matchExpressions": [{"key": "a", "operator": "In"}]}]}),
             vec![
                 "aggregationRule.clusterRoleSelectors[0].matchExpressions[0].values: Required value: must be \
                  specified when `operator` is 'In' or 'NotIn'",
                 "aggregationRule.clusterRoleSelectors[0]: Invalid value: \
                  {\"matchExpressions\":[{\"key\":\"a\",\"operator\":\"In\"}]}: invalid label selector.",
             ]),
        ] {
            let errors: Vec<String> = validate(&json!({"aggregationRule": rule}), None)
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(errors, expected);
        }
    }
}
