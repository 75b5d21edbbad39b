//! Helpers for walking a document whose shape has not been checked yet. A value of an unexpected
//! type counts as empty.

use anyhow::{Context, Result};
pub use kontiki_apimachinery::json::lenient::{fields, items, text};
use serde_json::{Map, Value};

/// The path of a key for messages, such as `services.web`.
pub fn join(path: &str, key: &str) -> String {
    let separator = if path.is_empty() { "" } else { "." };
    format!("{path}{separator}{}", key.escape_debug())
}

/// Calls `action` on each value at a pattern such as `services.*.ports`, where `*` is every key or
/// item. Errors get the value's path.
pub fn visit(
    value: &mut Value,
    pattern: &str,
    mut action: impl FnMut(&mut Value) -> Result<()>,
) -> Result<()> {
    let pattern: Vec<&str> = pattern.split('.').collect();
    descend(value, &pattern, "", &mut action)
}

/// Like [`visit`], for a change that cannot fail.
pub fn update(value: &mut Value, pattern: &str, mut action: impl FnMut(&mut Value)) {
    let result = visit(value, pattern, |value| {
        action(value);
        Ok(())
    });
    debug_assert!(result.is_ok());
}

fn descend(
    value: &mut Value,
    pattern: &[&str],
    path: &str,
    action: &mut dyn FnMut(&mut Value) -> Result<()>,
) -> Result<()> {
    match (pattern, value) {
        ([], value) => action(value).with_context(|| path.to_owned()),
        (["*", rest @ ..], Value::Object(fields)) => fields
            .iter_mut()
            .try_for_each(|(key, value)| descend(value, rest, &join(path, key), action)),
        (["*", rest @ ..], Value::Array(items)) => items
            .iter_mut()
            .enumerate()
            .try_for_each(|(idx, item)| descend(item, rest, &format!("{path}[{idx}]"), action)),
        ([key, rest @ ..], value) => match value.get_mut(*key) {
            Some(value) => descend(value, rest, &join(path, key), action),
            None => Ok(()),
        },
    }
}

/// The strings of a list, or a single string.
pub fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().chain([value]).filter_map(Value::as_str)
}

pub fn into_fields(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

/// Removes a key from a mapping.
pub fn take(value: &mut Value, key: &str) -> Option<Value> {
    value.as_object_mut()?.remove(key)
}

/// Sets a key of a mapping unless it is there.
pub fn set_default(value: &mut Value, key: &str, default: impl Into<Value>) {
    if let Value::Object(fields) = value {
        fields.entry(key).or_insert_with(|| default.into());
    }
}
