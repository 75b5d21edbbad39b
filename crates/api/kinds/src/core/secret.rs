//! Secret (upstream `pkg/registry/core/secret`, `ValidateSecret`).

mod tls;

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Secret;
use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::json::default_if_empty;
use kontiki_apimachinery::json::lenient::{self, text};
use kontiki_apimachinery::meta::{Meta, object_mut};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::{Map, Value};

use super::config_map::{MAX_DATA_BYTES, decoded_len};

const OPAQUE: &str = "Opaque";
const TLS: &str = "kubernetes.io/tls";
/// Type of the Secrets that hold a token of a ServiceAccount.
pub const SERVICE_ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
/// Annotation of a token Secret with the name of its ServiceAccount.
pub const SERVICE_ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// Annotation of a token Secret with the UID of its ServiceAccount.
pub const SERVICE_ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "secret",
    columns: &[
        Column::NAME,
        Column::text("Type", "Used to facilitate programmatic handling of secret data."),
        Column::text("Data", "Data contains the secret data."),
        Column::AGE,
    ],
    selectable: &["type"],
    hooks: Hooks {
        default,
        validate,
        warnings: tls::warnings,
        redact_errors,
        row,
        fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Secret>()
});

fn default(object: &mut Value) {
    let fields = object_mut(object);
    default_if_empty(fields, "type", OPAQUE);
    // `stringData` is write-only and is merged into `data`.
    let Some(Value::Object(texts)) = fields.remove("stringData") else {
        return;
    };
    if texts.is_empty() {
        return;
    }
    let data = object_mut(fields.entry("data").or_insert_with(|| Map::new().into()));
    for (key, value) in texts {
        data.insert(key, STANDARD.encode(text(&value)).into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let kind = text(&new["type"]);
    if let Some(old) = old {
        if kind != text(&old["type"]) {
            errors.push(FieldError::invalid("type", kind, "field is immutable"));
        }
        errors.extend(immutable_errors(new, old, &["data"]));
    }
    let mut size_bytes = 0;
    for (key, value) in entries(new, "data") {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        let path = format!("data[{key}]");
        errors.extend(FieldError::check(&path, key, names::config_map_key));
        size_bytes += decoded_len(value);
    }
    if size_bytes > MAX_DATA_BYTES {
        errors.push(FieldError::too_long("data", MAX_DATA_BYTES));
    }
    errors.extend(validate_type(new, kind));
    errors
}

/// Checks the keys that each well-known Secret type requires.
fn validate_type(secret: &Value, kind: &str) -> Vec<FieldError> {
    let data = |key: &str| secret.get("data").and_then(|data| data.get(key)?.as_str());
    let required = |key: &str| FieldError::required(format!("data[{key}]"), "");
    let absent = |keys: &[&str]| -> Vec<FieldError> {
        keys.iter().filter(|key| data(key).is_none()).map(|key| required(key)).collect()
    };
    match kind {
        SERVICE_ACCOUNT_TOKEN => {
            let name = Meta::new(secret).annotation(SERVICE_ACCOUNT_NAME).unwrap_or_default();
            let path = format!("metadata.annotations[{SERVICE_ACCOUNT_NAME}]");
            name.is_empty().then(|| FieldError::required(path, "")).into_iter().collect()
        }
        "kubernetes.io/dockercfg" => json_errors(data(".dockercfg"), ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => {
            json_errors(data(".dockerconfigjson"), ".dockerconfigjson")
        }
        "kubernetes.io/basic-auth" => match (data("username"), data("password")) {
            (None, None) => absent(&["username", "password"]),
            _ => Vec::new(),
        },
        "kubernetes.io/ssh-auth" => match data("ssh-privatekey").unwrap_or_default() {
            "" => vec![required("ssh-privatekey")],
            _ => Vec::new(),
        },
        TLS => absent(&["tls.crt", "tls.key"]),
        _ => Vec::new(),
    }
}

fn json_errors(base64: Option<&str>, key: &str) -> Vec<FieldError> {
    let path = format!("data[{key}]");
    let Some(base64) = base64 else {
        return vec![FieldError::required(path, "")];
    };
    let parsed = STANDARD.decode(base64).map_err(|error| error.to_string()).and_then(|bytes| {
        kontiki_base::json::from_slice::<Option<Map<String, Value>>>(&bytes)
            .map_err(|error| error.to_string())
    });
    match parsed {
        Ok(_) => Vec::new(),
        Err(detail) => vec![FieldError::invalid(path, "<secret contents redacted>", detail)],
    }
}

/// Rejects changes to `data_fields` and to `immutable` itself once it is set. Shared with
/// ConfigMap.
pub(crate) fn immutable_errors(new: &Value, old: &Value, data_fields: &[&str]) -> Vec<FieldError> {
    let is_immutable = |object: &Value| object["immutable"] == true;
    if !is_immutable(old) {
        return Vec::new();
    }
    let data_field = |object: &Value, name: &str| -> Map<String, Value> {
        object[name].as_object().cloned().unwrap_or_default()
    };
    let immutable = (!is_immutable(new)).then_some("immutable").into_iter();
    let changed =
        data_fields.iter().copied().filter(|name| data_field(new, name) != data_field(old, name));
    let fields = immutable.chain(changed);
    let detail = "field is immutable when `immutable` is set";
    fields.map(|field| FieldError::forbidden(field, detail)).collect()
}

/// The entries of the string map at `data_field`. Shared with ConfigMap.
pub(crate) fn entries<'a>(
    object: &'a Value,
    data_field: &str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    lenient::fields(&object[data_field]).map(|(key, value)| (key.as_str(), text(value)))
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    vec![text(&object["type"]).into(), table::count(object, "/data").into()]
}

fn fields(object: &Value) -> Vec<(&'static str, String)> {
    vec![("type", text(&object["type"]).to_owned())]
}

/// Shorter values are not redacted: they are hardly secret and would match many messages by chance.
const MIN_REDACTED_BYTES: usize = 4;

/// The budget for searching errors for a Secret's values. Once it is spent, every value is
/// redacted.
const MAX_SEARCHED_BYTES: usize = 64 << 20;
/// The minimum cost of one search.
const MIN_SEARCH_COST_BYTES: usize = 256;

/// Removes a Secret's content from its errors. A JSON patch can copy a value into a field where it
/// is invalid, and the error ends up in audit logs.
fn redact_errors<'a>(object: &Value, errors: &'a [FieldError]) -> Cow<'a, [FieldError]> {
    let encoded: Vec<&str> = lenient::fields(&object["data"])
        .filter_map(|(_, value)| value.as_str())
        .filter(|text| text.len() >= MIN_REDACTED_BYTES)
        .collect();
    let mut searched_bytes = 0;
    let reveals_content = |error: &&mut FieldError| {
        let text = error.bad_value.as_ref().map(Value::to_string);
        text.is_some_and(|text| {
            searched_bytes += text.len().max(MIN_SEARCH_COST_BYTES) * encoded.len();
            searched_bytes > MAX_SEARCHED_BYTES || encoded.iter().any(|value| text.contains(value))
        })
    };
    let mut errors = errors.to_vec();
    for error in errors.iter_mut().filter(reveals_content) {
        error.bad_value = Some("(content of the Secret)".into());
    }
    Cow::Owned(errors)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn string_data_overwrites_data() {
        let mut secret = json!({"data": {"a": "AA==", "b": "AA=="}, "stringData": {"a": "x"}});
        default(&mut secret);
        assert_eq!(secret, json!({"type": "Opaque", "data": {"a": "eA==", "b": "AA=="}}));
    }

    #[test]
    #[rustfmt::skip]
    fn type_requires_its_keys_and_is_immutable() {
        for (secret, expected) in [
            (json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}}), vec!["data[tls.key]: Required value"]),
            (json!({"type": "kubernetes.io/basic-auth", "data": {"password": ""}}), vec![]),
            (json!({"type": "kubernetes.io/ssh-auth"}), vec!["data[ssh-privatekey]: Required value"]),
            (json!({"type": "kubernetes.io/service-account-token"}),
             vec!["metadata.annotations[kubernetes.io/service-account.name]: Required value"]),
        ] {
            assert_eq!(texts(&validate(&secret, None)), expected);
        }
        let errors = validate(&json!({"type": "a"}), Some(&json!({"type": "b"})));
        assert_eq!(
            errors[0].to_string(),
            "type: Invalid value: \"a\": field is immutable"
        );
    }

    #[test]
    fn errors_do_not_reveal_content() {
        let object = json!({"data": {"k": "c2VjcmV0"}, "type": "c2VjcmV0"});
        let invalid = |value: &str| FieldError::invalid("type", value, "field is immutable");
        let reported_value = |kind: &Kind, value: &str| {
            let errors = [invalid(value)];
            (kind.hooks().redact_errors)(&object, &errors)[0].bad_value.clone()
        };
        assert_eq!(reported_value(&KIND, "c2VjcmV0"), Some(json!("(content of the Secret)")));
        assert_eq!(reported_value(&KIND, "Opaque"), Some(json!("Opaque")));
        let other = &crate::core::config_map::KIND;
        assert_eq!(reported_value(other, "c2VjcmV0"), Some(json!("c2VjcmV0")));
    }
}
