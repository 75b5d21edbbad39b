//! Finds positions in an object's stored bytes without decoding them: where `resourceVersion` is
//! inserted, and where the managed fields are.

use std::ops::Range;

use super::members::string_len;

/// Where the members of the top-level `metadata` begin.
pub(crate) fn metadata_offset(json: &[u8]) -> Option<usize> {
    const NEEDLE: &[u8] = b"\"metadata\":{";
    let end = find_member(json, 1, NEEDLE)? + NEEDLE.len();
    (end < json.len()).then_some(end)
}

/// The range of `"managedFields":[..]` and one adjacent comma, in the metadata whose members start
/// at `from`.
pub(crate) fn managed_fields(json: &[u8], from: usize) -> Option<Range<usize>> {
    const NEEDLE: &[u8] = b"\"managedFields\":[";
    let start = find_member(json, from, NEEDLE)?;
    let mut depth = 1usize;
    let mut pos = start + NEEDLE.len();
    while depth > 0 {
        match json.get(pos)? {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b'"' => pos = string_end(json, pos)?,
            _ => {}
        }
        pos += 1;
    }
    match (json.get(pos), start.checked_sub(1).map(|before| json[before])) {
        (Some(b','), _) => Some(start..pos + 1),
        (_, Some(b',')) => Some(start - 1..pos),
        _ => Some(start..pos),
    }
}

/// Finds a member by the bytes that it begins with, among the members that start at `from` (1 for
/// those of the outermost object). Deeper members and text inside strings are skipped.
pub fn find_member(json: &[u8], from: usize, needle: &[u8]) -> Option<usize> {
    let mut depth = 0usize;
    let mut pos = from;
    while pos < json.len() {
        match json[pos] {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            b'"' if depth == 0 && json[pos..].starts_with(needle) => return Some(pos),
            b'"' => pos = string_end(json, pos)?,
            _ => {}
        }
        pos += 1;
    }
    None
}

/// Index of the quote that closes the string opened at `start`.
fn string_end(json: &[u8], start: usize) -> Option<usize> {
    Some(start + 1 + string_len(&json[start + 1..])?)
}

#[cfg(test)]
mod tests {
    use super::find_member;

    #[test]
    fn nested_members_and_strings_are_skipped() {
        let json = br#"{"data":{"kind":"Pod","x":"\"kind\":\"Pod\","},"kind":"Pod","metadata":{}}"#;
        assert_eq!(find_member(json, 1, b"\"kind\":\"Pod\","), Some(47));
        assert_eq!(find_member(json, 9, b"\"kind\":\"Pod\","), Some(9));
        assert_eq!(find_member(br#"{"kind":"Po"#, 1, b"\"kind\":\"Pod\","), None);
    }
}
