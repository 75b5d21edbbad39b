//! ConfigMap (upstream `pkg/registry/core/configmap`, `ValidateConfigMap`).

use k8s_openapi::api::core::v1::ConfigMap;
use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use super::secret::{entries, immutable_errors};

/// The maximum size of the data of a ConfigMap or Secret (upstream's `MaxSecretSize`).
pub(crate) const MAX_DATA_BYTES: usize = 1 << 20;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "configmap",
    short_names: &["cm"],
    columns: &[
        Column::NAME,
        Column::text("Data", "Data contains the configuration data."),
        Column::AGE,
    ],
    hooks: Hooks { validate, row, ..Hooks::NONE },
    ..BuiltIn::new::<ConfigMap>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors =
        old.map_or_else(Vec::new, |old| immutable_errors(new, old, &["data", "binaryData"]));
    let mut size_bytes = 0;
    for field in ["data", "binaryData"] {
        for (key, value) in entries(new, field) {
            if errors.len() >= MAX_ERRORS {
                break;
            }
            let path = format!("{field}[{key}]");
            errors.extend(FieldError::check(&path, key, names::config_map_key));
            if field == "data" && new["binaryData"].get(key).is_some() {
                let detail = "duplicate of key present in binaryData";
                errors.push(FieldError::invalid(path, key, detail));
            }
            size_bytes += match field {
                "data" => value.len(),
                _ => decoded_len(value),
            };
        }
    }
    if size_bytes > MAX_DATA_BYTES {
        errors.push(FieldError::too_long("[]", MAX_DATA_BYTES));
    }
    errors
}

/// The number of bytes that a base64 string decodes to.
pub(crate) fn decoded_len(base64: &str) -> usize {
    let padding = base64.bytes().rev().take_while(|byte| *byte == b'=').count();
    (base64.len() / 4 * 3).saturating_sub(padding)
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let key_count = table::count(object, "/data") + table::count(object, "/binaryData");
    vec![key_count.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn keys_must_be_valid_and_unique_across_data_and_binary_data() {
        let map = json!({"data": {"a b": "x", "k": ""}, "binaryData": {"k": "AA=="}});
        let errors = texts(&validate(&map, None));
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert!(errors[0].starts_with("data[a b]: Invalid value: \"a b\": a valid config key"));
        assert_eq!(
            errors[1],
            "data[k]: Invalid value: \"k\": duplicate of key present in binaryData"
        );
    }

    #[test]
    fn oversized_data_is_rejected() {
        let map = json!({"data": {"k": "x".repeat(MAX_DATA_BYTES + 1)}});
        assert_eq!(
            validate(&map, None)[0].to_string(),
            "[]: Too long: may not be more than 1048576 bytes"
        );
    }

    #[test]
    fn immutable_config_map_rejects_changes() {
        let old = json!({"immutable": true, "data": {"a": "1"}});
        let new = json!({"data": {"a": "2"}});
        assert_eq!(
            texts(&validate(&new, Some(&old))),
            [
                "immutable: Forbidden: field is immutable when `immutable` is set",
                "data: Forbidden: field is immutable when `immutable` is set",
            ]
        );
    }
}
