//! ValidatingAdmissionPolicyBinding (upstream `ValidateValidatingAdmissionPolicyBinding`).

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingSpec,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::admissionregistration::common::{params, policy};
use crate::validation::{SPEC, decode_new, invalid_row};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];

/// Shared with MutatingAdmissionPolicyBinding.
pub(super) const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text(
        "PolicyName",
        "PolicyName indicates the policy definition which the policy binding binded to",
    ),
    Column::text(
        "ParamRef",
        "ParamRef indicates the param resource which sets the configration param",
    ),
    Column::AGE,
];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "validatingadmissionpolicybinding",
    categories: &["api-extensions"],
    namespaced: false,
    columns: COLUMNS,
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks { default: policy::default_binding, validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<ValidatingAdmissionPolicyBinding>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) =
        decode_new::<ValidatingAdmissionPolicyBindingSpec>(&mut errors, new, old, "/spec")
    else {
        return errors.0;
    };
    policy::validate_binding(&mut errors, new, spec.param_ref.as_ref());
    validate_actions(&mut errors, &spec.validation_actions);
    errors.0
}

fn validate_actions(errors: &mut Errors, actions: &[String]) {
    let path = SPEC.child("validationActions");
    let mut seen = BTreeSet::new();
    for (i, action) in actions.iter().enumerate() {
        errors.one_of_if_set(path.index(i), Some(action), ACTIONS);
        if !seen.insert(action) {
            errors.duplicate(path.index(i), action.as_str());
        }
    }
    let has = |expected: &str| actions.iter().any(|action| action == expected);
    if has("Deny") && has("Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the \
                      API response and headers serves no purpose)";
        errors.invalid(path, actions, detail);
    }
    if actions.is_empty() {
        errors.required(path, "at least one validation action is required");
    }
}

fn row(binding: &Value, _: u64) -> Vec<Value> {
    params::binding_row(binding).unwrap_or_else(|| invalid_row(&KIND))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let binding = json!({"spec": {
            "policyName": "replicas", "validationActions": ["Deny"],
            "paramRef": {"name": "limits", "parameterNotFoundAction": "Deny"},
        }});
        check_creates(&KIND, &binding, &[
            ("/spec/policyName", json!(""), "spec.policyName: Required value"),
            ("/spec/paramRef/selector", json!({}), "spec.paramRef.name: Forbidden: name and selector are mutually exclusive"),
            ("/spec/paramRef/name", json!(""), "spec.paramRef: Required value: one of name or selector must be specified"),
            ("/spec/paramRef/parameterNotFoundAction", Value::Null, "spec.paramRef.parameterNotFoundAction: Required value"),
            ("/spec/validationActions", json!([]),
             "spec.validationActions: Required value: at least one validation action is required"),
            ("/spec/validationActions", json!(["Deny", "Deny"]), "spec.validationActions[1]: Duplicate value: \"Deny\""),
            ("/spec/validationActions", json!(["Deny", "Warn"]),
             "spec.validationActions: Invalid value: [\"Deny\",\"Warn\"]: must not contain both Deny and Warn \
              (repeating the same validation failure information in the API response and headers serves no \
              purpose)"),
        ]);
        let binding = created(&KIND, &binding);
        assert_eq!(KIND.row(&binding, 0)[1..3], ["replicas", "*/limits"]);
    }
}
