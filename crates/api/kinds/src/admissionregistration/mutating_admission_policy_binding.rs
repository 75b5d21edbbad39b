//! MutatingAdmissionPolicyBinding (upstream `ValidateMutatingAdmissionPolicyBinding`).

use k8s_openapi::api::admissionregistration::v1::{
    MutatingAdmissionPolicyBinding, MutatingAdmissionPolicyBindingSpec,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use super::common::{params, policy};
use super::mutating_admission_policy::validate_operations;
use super::validating_admission_policy_binding::COLUMNS;
use crate::validation::{decode_new, invalid_row};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "mutatingadmissionpolicybinding",
    categories: &["api-extensions"],
    namespaced: false,
    columns: COLUMNS,
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks { default: policy::default_binding, validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<MutatingAdmissionPolicyBinding>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(spec) =
        decode_new::<MutatingAdmissionPolicyBindingSpec>(&mut errors, new, old, "/spec")
    {
        policy::validate_binding(&mut errors, new, spec.param_ref.as_ref());
        validate_operations(&mut errors, new, "matchResources");
    }
    errors.0
}

fn row(binding: &Value, _: u64) -> Vec<Value> {
    params::binding_row(binding).unwrap_or_else(|| invalid_row(&KIND))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::check_creates;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let deletions = json!({"resourceRules": [
            {"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]},
        ]});
        check_creates(&KIND, &json!({"spec": {"policyName": "replicas"}}), &[
            ("/spec/policyName", json!(""), "spec.policyName: Required value"),
            ("/spec/paramRef", json!({"name": "limits"}), "spec.paramRef.parameterNotFoundAction: Required value"),
            ("/spec/matchResources", deletions,
             "spec.matchResources.resourceRules.operations: Unsupported value: \"DELETE\": supported values: \"*\", \
              \"CONNECT\", \"CREATE\", \"UPDATE\""),
        ]);
    }
}
