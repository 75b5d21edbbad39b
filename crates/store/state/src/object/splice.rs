//! Finds positions in an object's stored bytes without decoding them: where `resourceVersion` is inserted, and where the
//! managed fields are.

use std::ops::Range;

/// Where the members of the top-level `metadata` begin.
pub(crate) fn metadata_offset(json: &[u8]) -> Option<usize> {
    const NEEDLE: &[u8] = b"\"metadata\":{";
    let end = find_member(json, 1, NEEDLE)? + NEEDLE.len();
    (end < json.len()).then_some(end)
}

/// The member `"managedFields":[..]` of the metadata whose members start at `from`, with one comma.
pub(crate) fn managed_fields(json: &[u8], from: usize) -> Option<Range<usize>> {
    const NEEDLE: &[u8] = b"\"managedFields\":[";
    let start = find_member(json, from, NEEDLE)?;
    let mut depth = 1usize;
    let mut at = start + NEEDLE.len();
    while depth > 0 {
        match json.get(at)? {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b'"' => at = string_end(json, at)?,
            _ => {}
        }
        at += 1;
    }
    match (
        json.get(at),
        start.checked_sub(1).map(|before| json[before]),
    ) {
        (Some(b','), _) => Some(start..at + 1),
        (_, Some(b',')) => Some(start - 1..at),
        _ => Some(start..at),
    }
}

/// Finds a member by the bytes that it begins with, among the members that start at `from` (1 for those of the outermost
/// object). Deeper members and text inside strings are skipped.
pub fn find_member(json: &[u8], from: usize, needle: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0usize, from);
    while at < json.len() {
        match json[at] {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            b'"' if depth == 0 && json[at..].starts_with(needle) => return Some(at),
            b'"' => at = string_end(json, at)?,
            _ => {}
        }
        at += 1;
    }
    None
}

/// Index of the quote that closes the string opened at `start`.
fn string_end(json: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    while at < json.len() {
        match json[at] {
            b'\\' => at += 1,
            b'"' => return Some(at),
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::find_member;

    #[test]
    fn members_are_found_in_their_own_object_only() {
        let json = br#"{"data":{"kind":"Pod","x":"\"kind\":\"Pod\","},"kind":"Pod","metadata":{}}"#;
        assert_eq!(find_member(json, 1, b"\"kind\":\"Pod\","), Some(47));
        assert_eq!(find_member(json, 9, b"\"kind\":\"Pod\","), Some(9));
        assert_eq!(
            find_member(br#"{"kind":"Po"#, 1, b"\"kind\":\"Pod\","),
            None
        );
    }
}
