//! Helpers to read, default and compare JSON trees.
//!
//! Go's zero values count as absent where upstream's defaulting treats them so: null and `""`
//! always, and 0 if the field is not a pointer.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub mod lenient;
pub mod partial;
pub(crate) mod scanner;
mod write;

pub use write::{write_string, write_value};

pub type Fields = Map<String, Value>;

/// Whether `key` is absent, null or an empty string.
pub fn is_unset(fields: &Fields, key: &str) -> bool {
    match fields.get(key) {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(_) => false,
    }
}

/// Sets `key` if it is absent, null or an empty string.
pub fn default_if_empty(fields: &mut Fields, key: &str, value: impl Into<Value>) {
    if is_unset(fields, key) {
        fields.insert(key.to_owned(), value.into());
    }
}

/// Sets `key` if it is unset or 0, for fields that are plain integers upstream.
pub fn default_if_zero(fields: &mut Fields, key: &str, value: i64) {
    if is_unset(fields, key) || fields[key] == 0 {
        fields.insert(key.to_owned(), value.into());
    }
}

/// Sets `key` if it is absent or null, for fields that are pointers upstream. An empty string is
/// kept.
pub fn default_if_null(fields: &mut Fields, key: &str, value: impl Into<Value>) {
    if fields.get(key).is_none_or(Value::is_null) {
        fields.insert(key.to_owned(), value.into());
    }
}

/// The object at `key`, if there is one.
pub fn child_mut<'a>(fields: &'a mut Fields, key: &str) -> Option<&'a mut Fields> {
    fields.get_mut(key).and_then(Value::as_object_mut)
}

/// The object at `key`, which is created if it is absent or of another type.
pub fn ensure_object<'a>(fields: &'a mut Fields, key: &str) -> &'a mut Fields {
    let value = fields.entry(key).or_insert(Value::Null);
    object_mut(value)
}

/// Borrows the value as an object, replacing any other value with an empty object.
pub fn object_mut(value: &mut Value) -> &mut Fields {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    value.as_object_mut().expect("the value was just set to an object")
}

/// The objects in the list at `key`.
pub fn items_mut<'a>(fields: &'a mut Fields, key: &str) -> impl Iterator<Item = &'a mut Fields> {
    let items = fields.get_mut(key).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// The value at a JSON pointer that has no escapes. Faster than `Value::pointer`, which allocates
/// two strings per segment.
pub fn find<'a>(object: &'a Value, pointer: &str) -> Option<&'a Value> {
    // For segments this short, a predicate is faster than the search for a `char`.
    let mut names = pointer.split(['/']).skip(1);
    names.try_fold(object, |value, name| match value {
        Value::Object(fields) => fields.get(name),
        Value::Array(items) => items.get(name.parse::<usize>().ok()?),
        _ => None,
    })
}

/// The string at a JSON pointer, or an empty one.
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    find(object, pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The integer at a JSON pointer, or 0.
pub fn int(object: &Value, pointer: &str) -> i64 {
    find(object, pointer).and_then(Value::as_i64).unwrap_or_default()
}

/// The list at a JSON pointer, or an empty one.
pub fn list<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    find(object, pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Decodes a part of an object. An absent or null part decodes as the default value.
pub fn decode<T: DeserializeOwned + Default>(
    value: Option<&Value>,
) -> Result<T, serde_json::Error> {
    match value {
        None | Some(Value::Null) => Ok(T::default()),
        Some(value) => kontiki_base::json::from_value(value),
    }
}

/// Whether two trees are equal if null, absent fields, and empty lists and objects all count as the
/// same.
pub fn semantic_eq(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            let covers = |a: &Fields, b: &Fields| {
                a.iter().all(|(key, value)| semantic_eq(value, b.get(key).unwrap_or(&Value::Null)))
            };
            covers(a, b) && b.iter().all(|(key, value)| a.contains_key(key) || is_empty(value))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| semantic_eq(a, b))
        }
        _ => a == b || (is_empty(a) && is_empty(b)),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        _ => false,
    }
}

/// A human-readable diff of two trees: a `-` line and a `+` line for each path that differs.
pub fn diff(old: &Value, new: &Value) -> String {
    let mut lines = String::new();
    write_diff(&mut lines, String::new(), old, new);
    lines
}

fn write_diff(lines: &mut String, path: String, old: &Value, new: &Value) {
    match (old, new) {
        _ if semantic_eq(old, new) => {}
        (Value::Object(a), Value::Object(b)) => {
            let added = b.keys().filter(|key| !a.contains_key(*key));
            for key in a.keys().chain(added) {
                let dot = if path.is_empty() { "" } else { "." };
                write_diff(lines, format!("{path}{dot}{key}"), &old[key], &new[key]);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (i, (a, b)) in a.iter().zip(b).enumerate() {
                write_diff(lines, format!("{path}[{i}]"), a, b);
            }
        }
        _ => {
            for (sign, value) in [('-', old), ('+', new)] {
                if !value.is_null() {
                    lines.push_str(&format!("  {sign} {path}: {value}\n"));
                }
            }
        }
    }
}

/// Applies a JSON merge patch (RFC 7386). Unlike the RFC, upstream's library also removes the null
/// fields of objects in lists.
pub fn merge_patch(current: &mut Value, patch: &Value) {
    match (current, patch) {
        (Value::Object(fields), Value::Object(patch)) => {
            for (name, value) in patch {
                if value.is_null() {
                    fields.remove(name);
                } else {
                    merge_patch(fields.entry(name).or_insert(Value::Null), value);
                }
            }
        }
        (current, patch) => {
            *current = patch.clone();
            remove_nulls(current);
        }
    }
}

/// Removes the null fields of objects at any depth.
pub fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn find_matches_json_pointer() {
        let object = json!({"a": [{"b": 1}], "": 2});
        for pointer in ["", "/", "/a/0/b", "/a/1", "/a/x", "/a/0/b/c", "/c"] {
            assert_eq!(find(&object, pointer), object.pointer(pointer), "{pointer}");
        }
    }

    #[test]
    fn decode_defaults_absent_parts_and_rejects_mistyped_ones() {
        assert_eq!(decode::<i64>(None).unwrap(), 0);
        assert_eq!(decode::<i64>(Some(&Value::Null)).unwrap(), 0);
        assert_eq!(decode::<i64>(Some(&json!(3))).unwrap(), 3);
        assert!(decode::<i64>(Some(&json!("3"))).is_err());
    }

    #[test]
    fn empty_and_absent_values_are_equal() {
        let a = json!({"a": [], "b": {"c": null}, "d": 1});
        let b = json!({"d": 1, "e": {}});
        assert!(semantic_eq(&a, &b) && semantic_eq(&b, &a));
        assert!(!semantic_eq(&a, &json!({"d": 2})));
        assert_eq!(
            diff(&json!({"x": [{"y": 1}], "z": 1}), &json!({"x": [{"y": 2}]})),
            "  - x[0].y: 1\n  + x[0].y: 2\n  - z: 1\n"
        );
    }
}
