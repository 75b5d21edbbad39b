//! Writes compact JSON, byte for byte as `serde_json` does. Few strings need an escape, so a string
//! is checked eight bytes at a time and then copied as a whole.

use serde_json::Value;

const INFALLIBLE: &str = "writing JSON to memory cannot fail";

/// Appends a tree. This recurses, so the tree must come from a decoder or a step that limits its
/// depth.
pub fn write_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::String(text) => write_string(out, text),
        Value::Array(items) => {
            out.push(b'[');
            for (idx, item) in items.iter().enumerate() {
                if idx > 0 {
                    out.push(b',');
                }
                write_value(out, item);
            }
            out.push(b']');
        }
        Value::Object(fields) => {
            out.push(b'{');
            for (idx, (name, field)) in fields.iter().enumerate() {
                if idx > 0 {
                    out.push(b',');
                }
                write_string(out, name);
                out.push(b':');
                write_value(out, field);
            }
            out.push(b'}');
        }
        scalar => serde_json::to_writer(out, scalar).expect(INFALLIBLE),
    }
}

/// Appends a string with its quotes.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    if needs_escape(text.as_bytes()) {
        return serde_json::to_writer(out, text).expect(INFALLIBLE);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn needs_escape(text: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    // A subtraction sets the high bit of a byte that lacks it only if some byte is below the bound.
    let has_below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound) & !word & (ONES << 7);
    let has = |word: u64, byte: u8| has_below(word ^ (ONES * u64::from(byte)), 1);
    let is_special = |bytes: &[u8; 8]| {
        let word = u64::from_ne_bytes(*bytes);
        (has_below(word, 0x20) | has(word, b'"') | has(word, b'\\')) != 0
    };
    match text.last_chunk::<8>() {
        // The last word may overlap the one before it.
        Some(last) => is_special(last) || text.as_chunks::<8>().0.iter().any(is_special),
        None => text.iter().any(|byte| matches!(byte, ..0x20 | b'"' | b'\\')),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assert_like_serde(value: &Value) {
        let mut out = Vec::new();
        write_value(&mut out, value);
        assert_eq!(String::from_utf8(out).unwrap(), value.to_string());
    }

    #[test]
    fn every_character_at_every_position_is_written_like_serde() {
        for character in '\0'..='\u{17f}' {
            for len in 0..18 {
                for position in 0..=len {
                    let mut text = "a".repeat(len);
                    text.insert(position, character);
                    assert_like_serde(&text.into());
                }
            }
        }
    }

    #[test]
    fn trees_are_written_like_serde() {
        assert_like_serde(&json!({"": [], "a\"": {}, "b": [1, -2.5, 1e30, null, true, {"c": ""}]}));
    }
}
