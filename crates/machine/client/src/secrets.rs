//! Hides the values of Secrets in command output: in objects, in differences, and in the server's
//! errors.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::diff::Difference;
use crate::error::{reason_of, with_reason};

/// Printed in place of a value.
const HIDDEN: &str = "(hidden)";
/// The fields of a Secret that may be shown. All others are hidden, so that a misspelled
/// `stringData` is hidden too.
const PUBLIC_FIELDS: [&str; 5] = ["apiVersion", "kind", "metadata", "type", "immutable"];
/// This annotation contains a digest of the Secret's data, from which a weak password could be
/// guessed.
pub const RESTORED_VERSION: &str = "kontiki.io/restored-version";

pub fn is_secret(object: &Value) -> bool {
    object["kind"] == "Secret"
}

/// A copy of an object in which a Secret's values are hidden. Their keys remain.
pub fn masked(object: &Value) -> Value {
    let mut object = object.clone();
    if !is_secret(&object) {
        return object;
    }
    for (field, value) in object.as_object_mut().into_iter().flatten() {
        match value {
            _ if PUBLIC_FIELDS.contains(&field.as_str()) => {}
            Value::Object(entries) => entries.values_mut().for_each(|it| *it = HIDDEN.into()),
            other => *other = HIDDEN.into(),
        }
    }
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    for (key, value) in annotations.into_iter().flatten() {
        if is_manifest(value) || key == RESTORED_VERSION {
            *value = HIDDEN.into();
        }
    }
    object
}

/// Hides the values in the differences between two versions of a Secret. It remains visible which
/// keys changed.
pub fn mask_differences(differences: &mut [Difference]) {
    for difference in differences {
        let field = difference.path.split(['.', '[']).next().unwrap_or_default();
        let mut values = difference.old.iter().chain(&difference.new);
        let is_digest = difference.path.contains(RESTORED_VERSION);
        if is_digest || values.any(is_manifest) || !PUBLIC_FIELDS.contains(&field) {
            difference.old = difference.old.take().map(|_| "(before)".into());
            difference.new = difference.new.take().map(|_| "(after)".into());
        }
    }
}

/// Whether an annotation is a copy of the object, like the last applied configuration that kubectl
/// and other tools keep.
fn is_manifest(annotation: &Value) -> bool {
    let has_data = |text: &str| text.contains("\"data\"") || text.contains("\"stringData\"");
    annotation.as_str().is_some_and(has_data)
}

/// Hides the values of a Secret in the error of a request that sent it. Validation and webhooks may
/// quote them.
pub fn mask_error<T>(result: Result<T>, object: &Value) -> Result<T> {
    result.map_err(|error| {
        if is_secret(object) {
            with_reason(reason_of(&error), mask_text(format!("{error:#}"), object))
        } else {
            error
        }
    })
}

/// Hides the values of a Secret in a message about it.
pub fn mask_text(text: String, secret: &Value) -> String {
    let mut values = Vec::new();
    for (field, value) in secret.as_object().into_iter().flatten() {
        match value {
            _ if PUBLIC_FIELDS.contains(&field.as_str()) => {}
            Value::Object(entries) => values.extend(entries.values().flat_map(encodings)),
            other => values.extend(encodings(other)),
        }
    }
    values.retain(|value| !value.trim().is_empty());
    // The longest first, because one value may contain another.
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values.iter().fold(text, |text, value| hide(&text, value))
}

/// The forms in which a message may quote a value.
fn encodings(value: &Value) -> Vec<String> {
    let json = value.to_string();
    let Some(text) = value.as_str() else {
        return vec![json];
    };
    let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let escaped = json[1..json.len() - 1].to_owned();
    let forms = [text.to_owned(), escaped, STANDARD.encode(text)];
    forms.into_iter().chain(decoded).collect()
}

/// Replaces a value where it is not part of a longer word, so that a value like `a` leaves the
/// message readable.
fn hide(text: &str, value: &str) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(value) {
        let end = start + value.len();
        let is_in_word = text[..start].ends_with(char::is_alphanumeric)
            || text[end..].starts_with(char::is_alphanumeric);
        if !is_in_word {
            result.push_str(&text[copied..start]);
            result.push_str(HIDDEN);
            copied = end;
        }
    }
    result + &text[copied..]
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::json;

    use super::*;
    use crate::diff::between;

    fn secret(value: &str) -> Value {
        let applied = json!({"stringData": {"a": value}}).to_string();
        json!({"kind": "Secret", "type": "Opaque",
            "metadata": {"annotations": {"example.com/applied": applied, "note": "public",
                RESTORED_VERSION: value}},
            "data": {"tls.key": value}, "stringData": {"a": value}, "stringdata": value})
    }

    #[test]
    fn objects_and_differences_show_keys_but_no_values() {
        let shown = masked(&secret("canary")).to_string();
        assert!(!shown.contains("canary"), "{shown}");
        assert!(shown.contains("tls.key") && shown.contains("public"));
        for old in [secret("canary-1"), json!({})] {
            let mut differences = between(&old, &secret("canary-2"));
            mask_differences(&mut differences);
            let shown = format!("{differences:?}");
            assert!(!shown.contains("canary"), "{shown}");
            assert!(shown.contains("data[tls.key]"), "{shown}");
        }
        let config_map = json!({"kind": "ConfigMap", "data": {"a": "b"}});
        assert_eq!(masked(&config_map), config_map);
    }

    #[test]
    fn errors_do_not_quote_values() {
        let secret = json!({"kind": "Secret", "data": {"a": STANDARD.encode("decoded")},
            "stringData": {"b": 4711, "c": "two\nlines", "d": "a", "e": ""}});
        let error = anyhow!(r#"invalid: `4711`, "two\nlines" and decoded"#);
        let error = mask_error::<()>(Err(error), &secret).unwrap_err();
        assert_eq!(error.to_string(), r#"invalid: `(hidden)`, "(hidden)" and (hidden)"#);
    }
}
