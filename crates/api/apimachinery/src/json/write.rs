//! Serializes trees to the same bytes as `serde_json`, but faster. `serde_json` looks up each byte
//! of a string in a table of escapes, while most strings have none and can be copied.

use serde::Serialize;
use serde_json::Value;

use super::scanner::unescaped_prefix;

/// Appends a tree as compact JSON. This recurses, so the tree must come from a decoder or a step
/// that limits its depth.
pub fn write_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::String(text) => write_string(out, text),
        Value::Array(items) => {
            out.push(b'[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_value(out, item);
            }
            out.push(b']');
        }
        Value::Object(members) => {
            out.push(b'{');
            for (index, (name, member)) in members.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write_string(out, name);
                out.push(b':');
                write_value(out, member);
            }
            out.push(b'}');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => serialize(out, value),
    }
}

/// Appends a string with its quotes.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    if unescaped_prefix(text.as_bytes()) < text.len() {
        serialize(out, text);
        return;
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn serialize(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("writing JSON to memory cannot fail");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assert_same(value: &Value) {
        let mut json = Vec::new();
        write_value(&mut json, value);
        assert_eq!(String::from_utf8(json).unwrap(), value.to_string());
    }

    #[test]
    fn trees_are_written_like_serde_json() {
        assert_same(&json!({
            "": [], "a": {}, "b": [null, true, false, 0, -7, u64::MAX, 0.5, -0.0, 1e300, ""],
            "c": {"d": [{"e": [[]]}, {"f": {}, "g": 1}]},
        }));
    }

    #[test]
    fn every_character_is_escaped_like_serde_json_at_every_position() {
        for character in ('\0'..='\u{ff}').chain(['\u{2028}', '😀']) {
            for position in 0..=17 {
                let mut text = "x".repeat(17);
                text.insert(position, character);
                assert_same(&json!({text.clone(): text}));
            }
        }
    }
}
