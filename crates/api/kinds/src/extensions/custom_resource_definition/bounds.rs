//! Limits of a new schema's dimensions. They are checked first, because the other checks would be expensive beyond them.

use kontiki_apimachinery::field_error::FieldError;
use serde_json::Value;

/// Levels of a schema.
const MAX_DEPTH: usize = 64;
/// Bytes of the property names on the way to one schema. They are a part of the path of everything below it.
const MAX_PATH_BYTES: usize = 4096;
/// Fields of a list's key. Each of them is looked up for each item.
const MAX_LIST_KEYS: usize = 64;

/// The first limit that a schema exceeds.
pub(super) fn validate(path: &str, schema: &Value) -> Option<FieldError> {
    let detail = exceeded(schema, 0, 0)?;
    Some(FieldError::forbidden(path, detail))
}

fn exceeded(value: &Value, depth: usize, path_bytes: usize) -> Option<String> {
    match value {
        Value::Object(_) if depth == MAX_DEPTH => {
            Some(format!("must not be nested deeper than {MAX_DEPTH}"))
        }
        Value::Object(_) if path_bytes > MAX_PATH_BYTES => Some(format!(
            "must not have a path of properties that is longer than {MAX_PATH_BYTES} bytes"
        )),
        Value::Object(fields) => {
            let keys = value["x-kubernetes-list-map-keys"].as_array();
            if keys.is_some_and(|keys| keys.len() > MAX_LIST_KEYS) {
                return Some(format!(
                    "must not have more than {MAX_LIST_KEYS} x-kubernetes-list-map-keys in one list"
                ));
            }
            (fields.iter())
                .find_map(|(name, field)| exceeded(field, depth + 1, path_bytes + name.len()))
        }
        Value::Array(items) => items
            .iter()
            .find_map(|item| exceeded(item, depth, path_bytes)),
        _ => None,
    }
}
