//! Reads parts of untyped objects, as in `text(&pod["metadata"]["name"])`. A value that is absent
//! or has another type counts as empty.

use serde_json::Value;

pub fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
