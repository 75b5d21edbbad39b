//! Size limits of a new schema. They are checked first, because the other checks would be expensive
//! on a larger schema.

use kontiki_apimachinery::field_error::FieldError;
use serde_json::Value;

const MAX_DEPTH: usize = 64;
/// The total length of the property names that lead to a schema. They are repeated in the field
/// path of everything below it.
const MAX_PATH_BYTES: usize = 4096;
/// The number of `x-kubernetes-list-map-keys`. Each key is looked up in each item.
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
            fields
                .iter()
                .find_map(|(name, field)| exceeded(field, depth + 1, path_bytes + name.len()))
        }
        Value::Array(items) => items.iter().find_map(|item| exceeded(item, depth, path_bytes)),
        _ => None,
    }
}
