//! Validation of a ValidatingAdmissionPolicy (upstream `ValidateValidatingAdmissionPolicy`).

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    AuditAnnotation, ValidatingAdmissionPolicySpec, Validation,
};
use kontiki_apimachinery::conditions;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names::validate_label_key;
use serde_json::Value;

use super::expressions;
use crate::admissionregistration::common::policy::{SharedFields, validate_policy};
use crate::validation::{SPEC, decode_new};

const MAX_AUDIT_ANNOTATIONS: usize = 20;
const MAX_VALUE_EXPRESSION_BYTES: usize = 5 * 1024;
const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ValidatingAdmissionPolicySpec>(&mut errors, new, old, "/spec")
    else {
        return errors.0;
    };
    let shared = SharedFields {
        param_kind: spec.param_kind.as_ref(),
        conditions: spec.match_conditions.or_empty(),
        variables: spec.variables.or_empty(),
    };
    let environment = validate_policy(&mut errors, new, old, &shared);
    validate_validations_and_audit_annotations(&mut errors, Meta::new(new).name(), &spec);
    if let Some(environment) = environment {
        expressions::validate(&mut errors, &spec, &environment);
    }
    errors.0
}

pub fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let warnings_path = Path::root("status.typeChecking.expressionWarnings");
    let warnings = list(new, "/status/typeChecking/expressionWarnings");
    for (path, warning) in warnings_path.items(warnings) {
        for (field, value) in [
            ("warning", text(warning, "/warning")),
            ("fieldRef", text(warning, "/fieldRef").trim()),
        ] {
            if value.is_empty() {
                errors.required(path.child(field), "");
            }
        }
    }
    let path = Path::root("status.conditions");
    conditions::validate(&mut errors, &path, new, "/status/conditions");
    errors.0
}

fn validate_validations_and_audit_annotations(
    errors: &mut Errors,
    name: &str,
    spec: &ValidatingAdmissionPolicySpec,
) {
    let validations = spec.validations.or_empty();
    let annotations = spec.audit_annotations.or_empty();
    let validations_path = SPEC.child("validations");
    let annotations_path = SPEC.child("auditAnnotations");
    if validations.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.required(validations_path, detail);
        errors.required(annotations_path, detail);
        return;
    }
    for (i, item) in validations.iter().enumerate() {
        validate_validation(errors, &validations_path.index(i), item);
    }
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        let detail = format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations");
        errors.invalid(annotations_path, to_value(&annotations), detail);
    }
    let mut keys = BTreeSet::new();
    for (path, annotation) in annotations_path.items(annotations) {
        validate_audit_annotation(errors, &path, name, annotation);
        if !keys.insert(annotation.key.as_str()) {
            errors.duplicate(path.child("key"), annotation.key.as_str());
        }
    }
}

fn validate_validation(errors: &mut Errors, path: &Path<'_>, validation: &Validation) {
    if validation.expression.trim().is_empty() {
        errors.required(path.child("expression"), "expression is not specified");
    }
    let expression = validation.message_expression.or_empty();
    if !expression.is_empty() && expression.trim().is_empty() {
        let detail = "must be non-empty if specified";
        errors.invalid(path.child("messageExpression"), expression, detail);
    }
    let message = validation.message.or_empty();
    let message_path = path.child("message");
    if !message.is_empty() && message.trim().is_empty() {
        let detail = "message must be non-empty if specified";
        errors.invalid(message_path, message, detail);
    } else if message.trim().contains(['\n', '\r']) {
        let detail = "message must not contain line breaks";
        errors.invalid(message_path, message, detail);
    }
    errors.one_of_if_set(path.child("reason"), validation.reason.as_deref(), REASONS);
}

fn validate_audit_annotation(
    errors: &mut Errors,
    path: &Path<'_>,
    name: &str,
    annotation: &AuditAnnotation,
) {
    let key_path = path.child("key");
    if name.is_empty() {
        let detail = "requires metadata.name be non-empty";
        errors.invalid(key_path, annotation.key.as_str(), detail);
    } else {
        validate_label_key(errors, key_path, &format!("{name}/{}", annotation.key));
    }
    let expression = annotation.value_expression.trim();
    let expression_path = path.child("valueExpression");
    if expression.is_empty() {
        errors.required(expression_path, "valueExpression is not specified");
    } else if expression.len() > MAX_VALUE_EXPRESSION_BYTES {
        let detail = format!("must not exceed {MAX_VALUE_EXPRESSION_BYTES} bytes in length");
        errors.required(expression_path, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::*;
    use crate::testing::{check_creates, check_statuses, created};

    fn policy() -> Value {
        json!({"spec": {
            "matchConstraints": {"resourceRules": [
                {"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]},
            ]},
            "validations": [{"expression": "object.spec.replicas <= 5"}],
        }})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &policy(), &[
            ("/spec/failurePolicy", json!("Shrug"),
             "spec.failurePolicy: Unsupported value: \"Shrug\": supported values: \"Fail\", \"Ignore\""),
            ("/spec/paramKind", json!({"kind": "Limit"}), "spec.paramKind.apiVersion: Required value"),
            ("/spec/paramKind", json!({"apiVersion": "a/b/c", "kind": "Limit"}),
             "spec.paramKind.apiVersion: Invalid value: \"a/b/c\": unexpected GroupVersion string: a/b/c"),
            ("/spec/paramKind", json!({"apiVersion": "example.com/", "kind": "Limit"}),
             "spec.paramKind.apiVersion: Invalid value: \"example.com/\": version must be specified"),
            ("/spec/matchConstraints", Value::Null, "spec.matchConstraints: Required value"),
            ("/spec/matchConstraints", json!({}), "spec.matchConstraints.resourceRules: Required value"),
            ("/spec/matchConditions", json!([{"name": "a", "expression": "true"}, {"name": "a", "expression": "true"}]),
             "spec.matchConditions[1].name: Duplicate value: \"a\""),
            ("/spec/variables", json!([{"name": "for", "expression": "1"}]),
             "spec.variables[0].name: Invalid value: \"for\": must be a valid CEL identifier"),
            ("/spec/validations", json!([]),
             "spec.validations: Required value: validations or auditAnnotations must contain at least one item"),
            ("/spec/validations/0/expression", json!(" "),
             "spec.validations[0].expression: Required value: expression is not specified"),
            ("/spec/validations/0/message", json!("a\nb"),
             "spec.validations[0].message: Invalid value: \"a\\nb\": message must not contain line breaks"),
            ("/spec/validations/0/reason", json!("Because"),
             "spec.validations[0].reason: Unsupported value: \"Because\": supported values: \"Forbidden\", \
              \"Invalid\", \"RequestEntityTooLarge\""),
            ("/spec/auditAnnotations", json!([{"key": "k", "valueExpression": ""}]),
             "spec.auditAnnotations[0].valueExpression: Required value: valueExpression is not specified"),
        ]);
        check_statuses(&KIND, &policy(), &[
            ("/status", json!({"typeChecking": {"expressionWarnings": [{"fieldRef": "spec", "warning": ""}]}}),
             "status.typeChecking.expressionWarnings[0].warning: Required value"),
        ]);
    }

    #[test]
    fn defaults_and_rows() {
        let mut policy = created(&KIND, &policy());
        let constraints = &policy["spec"]["matchConstraints"];
        assert_eq!(constraints["matchPolicy"], "Equivalent");
        assert_eq!(constraints["namespaceSelector"], json!({}));
        assert_eq!(constraints["resourceRules"][0]["scope"], "*");
        assert_eq!(KIND.row(&policy, 0)[1..3], [json!(1), json!("<unset>")]);
        policy["spec"]["paramKind"] = json!({"apiVersion": "example.com/v1", "kind": "Limit"});
        assert_eq!(KIND.row(&policy, 0)[2], "example.com/v1/Limit");
    }
}
