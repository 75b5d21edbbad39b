//! Variables from a file that another container of the pod left in an `emptyDir` (KEP-3721).
//!
//! Its format is what a shell would read the same way: `NAME='value'`, where a value may have several lines; comments; and
//! nothing else, so that a value is never half understood.

use k8s_openapi::api::core::v1::{FileKeySelector, Pod};

use crate::node::Node;
use crate::pod::{sub_path, volumes};

/// Bytes of a file that are read.
const FILE_BYTES: u64 = 1 << 20;

/// The value of a key; `None` for one that is optional and not there. An error in words.
pub(super) fn value(
    node: &Node,
    pod: &Pod,
    reference: &FileKeySelector,
) -> Result<Option<String>, String> {
    let FileKeySelector { key, path, .. } = reference;
    let is_optional = reference.optional == Some(true);
    let root = volumes::folder(node, pod, &reference.volume_name);
    let text = match sub_path::read(&root, path, FILE_BYTES) {
        Ok(text) => text,
        Err(error) if is_optional && error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(None);
        }
        Err(error) => return Err(format!("couldn't read environment file {path:?}: {error}")),
    };
    let text = String::from_utf8_lossy(&text);
    let found = find(&text, key).map_err(|why| format!("environment file {path:?}: {why}"))?;
    match found {
        None if !is_optional => Err(format!("couldn't find key {key} in file {path:?}")),
        found => Ok(found),
    }
}

/// The first value of a key, if all before it is well written.
fn find(text: &str, key: &str) -> Result<Option<String>, String> {
    let mut rest = text;
    while !rest.is_empty() {
        let before = &text[..text.len() - rest.len()];
        // Counted for a complaint only: there may be a million lines.
        let wrong = |why: &str| format!("line {}: {why}", before.matches('\n').count() + 1);
        let line = rest.split('\n').next().unwrap_or_default();
        let after_line = rest.get(line.len() + 1..).unwrap_or_default();
        let content = line.trim_start_matches([' ', '\t']).trim_end_matches('\r');
        if content.is_empty() || content.starts_with('#') {
            rest = after_line;
            continue;
        }
        let (name, value) = content.split_once('=').ok_or_else(|| wrong("no '='"))?;
        if name.is_empty() || name.contains([' ', '\t']) {
            return Err(wrong("a name goes right before '='"));
        }
        let value = if value.is_empty() || value.starts_with([' ', '\t']) {
            if !is_comment(value) {
                return Err(wrong("a value goes right after '='"));
            }
            rest = after_line;
            ""
        } else {
            // The value may continue on the following lines.
            let open = rest.find('=').map_or("", |at| &rest[at + 1..]);
            let open = open.strip_prefix('\'');
            let open = open.ok_or_else(|| wrong("a value stands in single quotes"))?;
            let closed = open.split_once('\'');
            let (value, after) = closed.ok_or_else(|| wrong("the quote is not closed"))?;
            let (tail, after_line) = after.split_once('\n').unwrap_or((after, ""));
            let tail = tail.trim_end_matches('\r');
            if !(tail.is_empty() || (tail.starts_with([' ', '\t']) && is_comment(tail))) {
                return Err(wrong("something follows the value"));
            }
            rest = after_line;
            value
        };
        if name == key {
            return Ok(Some(value.to_owned()));
        }
    }
    Ok(None)
}

/// Whether nothing or a comment is left of a line.
fn is_comment(rest: &str) -> bool {
    let rest = rest.trim_start_matches([' ', '\t']);
    rest.is_empty() || rest.starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::{FILE_BYTES, find};

    #[test]
    fn values_are_quoted_and_may_have_lines() {
        let text = "# first\n\n  A='one'\nB='two\n# three' # four\nEMPTY=\nC='$A \"x\"'";
        let value = |key: &str| find(text, key).unwrap();
        assert_eq!(value("A").as_deref(), Some("one"));
        assert_eq!(value("B").as_deref(), Some("two\n# three"));
        assert_eq!(value("EMPTY").as_deref(), Some(""));
        assert_eq!(value("C").as_deref(), Some("$A \"x\""));
        assert_eq!(value("D"), None);
    }

    #[test]
    fn a_file_of_empty_lines_holds_nobody_up() {
        let text = "\n".repeat(FILE_BYTES as usize);
        assert_eq!(find(&text, "A"), Ok(None));
        let complaint = find(&(text + "word"), "A").unwrap_err();
        assert_eq!(complaint, "line 1048577: no '='");
    }

    #[test]
    fn what_a_shell_reads_otherwise_is_refused() {
        for text in [
            "A=plain", "A=\"x\"", "A = 'x'", "A= 'x'", "A='x'y", "A='x", "='x'", "word", "A='x'#",
        ] {
            assert!(find(text, "B").is_err(), "{text}");
        }
    }
}
