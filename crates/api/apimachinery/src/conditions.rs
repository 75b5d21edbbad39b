//! Rules of `metav1.Condition` (upstream `ValidateConditions`).

use std::collections::BTreeSet;

use serde_json::Value;

use crate::field_path::{Errors, Path};
use crate::json::{list, text};
use crate::names::{regex_error, validate_label_key};
use crate::time;

const MAX_REASON_BYTES: usize = 1 << 10;
const MAX_MESSAGE_BYTES: usize = 32 << 10;
const STATUSES: &[&str] = &["False", "True", "Unknown"];

/// Validates the conditions at `pointer` in `object`, and reports errors under `path`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, object: &Value, pointer: &str) {
    let conditions = list(object, pointer);
    let mut seen = BTreeSet::new();
    for (path, value) in path.items(conditions) {
        let kind = text(value, "/type");
        if !seen.insert(kind) {
            errors.duplicate(path.child("type"), kind);
        }
        validate_condition(errors, &path, value);
    }
}

fn validate_condition(errors: &mut Errors, path: &Path<'_>, value: &Value) {
    let status = text(value, "/status");
    validate_label_key(errors, path.child("type"), text(value, "/type"));
    errors.one_of_if_set(path.child("status"), Some(status), STATUSES);
    if let Some(generation @ ..0) = value["observedGeneration"].as_i64() {
        let detail = "must be greater than or equal to zero";
        errors.invalid(path.child("observedGeneration"), generation, detail);
    }
    if time::is_unset(text(value, "/lastTransitionTime")) {
        errors.required(path.child("lastTransitionTime"), "must be set");
    }
    let reason = text(value, "/reason");
    let reason_path = path.child("reason");
    if reason.is_empty() {
        errors.required(reason_path, "must be set");
    } else {
        if !is_reason(reason) {
            errors.invalid(reason_path, reason, invalid_reason_message());
        }
        if reason.len() > MAX_REASON_BYTES {
            errors.too_long(reason_path, MAX_REASON_BYTES);
        }
    }
    if text(value, "/message").len() > MAX_MESSAGE_BYTES {
        errors.too_long(path.child("message"), MAX_MESSAGE_BYTES);
    }
}

fn is_reason(reason: &str) -> bool {
    let bytes = reason.as_bytes();
    let word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    bytes.first().is_some_and(u8::is_ascii_alphabetic)
        && bytes.last().is_some_and(word)
        && bytes.iter().all(|byte| word(byte) || b",:".contains(byte))
}

fn invalid_reason_message() -> String {
    regex_error(
        "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric \
         characters or '_,:', and must end with an alphanumeric character or '_'",
        "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?",
        &["my_name", "MY_NAME", "MyName", "ReasonA,ReasonB", "ReasonA:ReasonB"],
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_condition_field_is_validated() {
        let good = json!({"type": "Ready", "status": "True", "reason": "A_b:C", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        for (field, value, expected) in [
            ("type", json!("Ready"), ""),
            (
                "status",
                json!("Maybe"),
                "c[0].status: Unsupported value: \"Maybe\": supported values: \"False\", \"True\", \"Unknown\"",
            ),
            (
                "lastTransitionTime",
                Value::Null,
                "c[0].lastTransitionTime: Required value: must be set",
            ),
            ("reason", json!(""), "c[0].reason: Required value: must be set"),
            (
                "reason",
                json!("a b"),
                &format!("c[0].reason: Invalid value: \"a b\": {}", invalid_reason_message()),
            ),
        ] {
            let mut condition = good.clone();
            condition[field] = value;
            let mut errors = Errors::default();
            let object = json!({"c": [condition]});
            validate(&mut errors, &Path::root("c"), &object, "/c");
            let first = errors.0.first().map(ToString::to_string).unwrap_or_default();
            assert_eq!(first, expected);
        }
        let mut errors = Errors::default();
        validate(&mut errors, &Path::root("c"), &json!({"c": [good, good]}), "/c");
        assert_eq!(errors.0[0].to_string(), "c[1].type: Duplicate value: \"Ready\"");
    }

    fn errors_of(path: &'static str, conditions: Value) -> Vec<String> {
        let mut errors = Errors::default();
        let object = json!({"c": conditions});
        validate(&mut errors, &Path::root(path), &object, "/c");
        errors.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn conditions_must_be_complete_and_unique() {
        let good = json!({"type": "A", "status": "True", "reason": "It_is:so",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        assert_eq!(errors_of("status.conditions", json!([good])), [""; 0]);
        let bad = json!({"type": "A", "status": "Maybe", "reason": "1"});
        let errors = errors_of("c", json!([good, bad]));
        assert_eq!(errors[0], "c[1].type: Duplicate value: \"A\"");
        assert_eq!(
            errors[1],
            "c[1].status: Unsupported value: \"Maybe\": supported values: \"False\", \"True\", \"Unknown\""
        );
        assert_eq!(errors[2], "c[1].lastTransitionTime: Required value: must be set");
        assert!(
            errors[3].starts_with("c[1].reason: Invalid value: \"1\": a condition reason must")
        );
    }
}
