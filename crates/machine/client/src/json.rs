//! Reads optional fields of untyped objects, in which an absent field means the same as an empty one.

use serde_json::Value;

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

/// The condition of this type in an object's status, if it is `True`.
pub fn true_condition<'a>(object: &'a Value, type_: &str) -> Option<&'a Value> {
    let mut conditions = items(&object["status"]["conditions"]).iter();
    conditions.find(|it| it["type"] == type_ && it["status"] == "True")
}
