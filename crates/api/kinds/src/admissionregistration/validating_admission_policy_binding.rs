//! ValidatingAdmissionPolicyBinding (upstream `ValidateValidatingAdmissionPolicyBinding`).

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    ParamRef, ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingSpec,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{child_mut, decode, object_mut, text};
use kontiki_apimachinery::{label_selector, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::admissionregistration::common::{defaults, resources};
use crate::validation::{SPEC, decode_new, invalid_row};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "validatingadmissionpolicybinding",
    categories: &["api-extensions"],
    namespaced: false,
    columns: &[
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
    ],
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks {
        default: |binding| {
            if let Some(spec) = child_mut(object_mut(binding), "spec") {
                defaults::default_match_resources(spec, "matchResources");
            }
        },
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ValidatingAdmissionPolicyBinding>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) =
        decode_new::<ValidatingAdmissionPolicyBindingSpec>(&mut errors, new, old, "/spec")
    else {
        return errors.0;
    };
    let (policy, policy_path) = (spec.policy_name.as_str(), SPEC.child("policyName"));
    errors.check_required(policy_path, policy, names::dns1123_subdomain);
    if let Some(value) = &spec.param_ref {
        validate_param_ref(&mut errors, &SPEC.child("paramRef"), value);
    }
    let matched = new.pointer("/spec/matchResources");
    if let Some(value) = matched.filter(|value| !value.is_null()) {
        resources::validate(&mut errors, &SPEC.child("matchResources"), value);
    }
    validate_actions(&mut errors, &spec.validation_actions);
    errors.0
}

fn validate_param_ref(errors: &mut Errors, path: &Path<'_>, param: &ParamRef) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = param.name.or_empty();
    let (has_name, has_selector) = (!name.is_empty(), param.selector.is_some());
    errors.invalid_each(path.child("name"), name, names::path_segment(name, false));
    if has_name && has_selector {
        errors.forbidden(path.child("name"), EXCLUSIVE);
    }
    label_selector::validate(errors, &path.child("selector"), param.selector.as_ref());
    if has_name && has_selector {
        errors.forbidden(path.child("selector"), EXCLUSIVE);
    }
    if !has_name && !has_selector {
        errors.required(*path, "one of name or selector must be specified");
    }
    let path = path.child("parameterNotFoundAction");
    let supported = &["Deny", "Allow"];
    errors.one_of(path, param.parameter_not_found_action.or_empty(), supported);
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
    let Ok(param) = decode::<Option<ParamRef>>(binding.pointer("/spec/paramRef")) else {
        return invalid_row(&KIND);
    };
    let shown = param.map_or_else(
        || "<unset>".to_owned(),
        |param| match (param.namespace.or_empty(), param.name.or_empty()) {
            (_, "") => match param.selector {
                Some(selector) => label_selector::format(Some(&selector)),
                None => "<unset>".to_owned(),
            },
            // It is unknown here whether the parameter is namespaced.
            ("", name) => format!("*/{name}"),
            (namespace, name) => format!("{namespace}/{name}"),
        },
    );
    vec![text(binding, "/spec/policyName").into(), shown.into()]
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
