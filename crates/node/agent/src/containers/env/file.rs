//! Reads variables from a file that another container of the pod has written to an `emptyDir`
//! (`fileKeyRef`, KEP-3721).
//!
//! The format is a subset of shell syntax: comments, and `NAME='value'` with possibly several
//! lines. Anything else is rejected, so that a value is never misread.

use k8s_openapi::api::core::v1::{FileKeySelector, Pod};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_volumes::dirs::volume_dir;
use kontiki_agent_volumes::sub_path;

use crate::containers::Error;

const FILE_BYTES: u64 = 1 << 20;
/// The most that the variables of one container may read together.
const MAX_READ_BYTES: usize = 16 << 20;

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct SyntaxError {
    line: usize,
    reason: &'static str,
}

/// Counts the bytes that the variables of one container have read, because each variable reads its
/// file again.
#[derive(Default)]
pub struct EnvFiles {
    n_bytes_read: usize,
}

impl EnvFiles {
    pub fn value(
        &mut self,
        node: &NodeInfo,
        pod: &Pod,
        reference: &FileKeySelector,
    ) -> Result<Option<String>, Error> {
        let FileKeySelector { key, path, .. } = reference;
        let is_optional = reference.optional == Some(true);
        let root = volume_dir(node, pod, &reference.volume_name);
        let text = match sub_path::read(&root, path, FILE_BYTES) {
            Ok(text) => text,
            Err(error) if is_optional && error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(None);
            }
            Err(error) => return Err(Error::ReadEnvFile(path.clone(), error)),
        };
        self.n_bytes_read += text.len();
        if self.n_bytes_read > MAX_READ_BYTES {
            return Err(Error::EnvFilesTooLarge(MAX_READ_BYTES));
        }
        let text = String::from_utf8_lossy(&text);
        let found = find(&text, key).map_err(|error| Error::ParseEnvFile(path.clone(), error))?;
        let key = key.clone();
        let object = format!("file {path:?}");
        super::require(found, reference.optional, Error::MissingKey { key, object })
    }
}

/// The first value of a key. All lines before it must be well-formed.
fn find(text: &str, key: &str) -> Result<Option<String>, SyntaxError> {
    let mut rest = text;
    while !rest.is_empty() {
        let before = &text[..text.len() - rest.len()];
        // Line numbers are only computed for errors, because there may be a million lines.
        let to_error = |reason| SyntaxError { line: before.matches('\n').count() + 1, reason };
        let line = rest.split('\n').next().unwrap_or_default();
        let after_line = rest.get(line.len() + 1..).unwrap_or_default();
        let content = line.trim_start_matches([' ', '\t']).trim_end_matches('\r');
        if content.is_empty() || content.starts_with('#') {
            rest = after_line;
            continue;
        }
        let (name, value) = content.split_once('=').ok_or_else(|| to_error("expected '='"))?;
        if name.is_empty() || name.contains([' ', '\t']) {
            return Err(to_error("expected a name directly before '='"));
        }
        let value = if value.is_empty() || value.starts_with([' ', '\t']) {
            if !is_comment(value) {
                return Err(to_error("expected the value directly after '='"));
            }
            rest = after_line;
            ""
        } else {
            // The value may continue on the following lines.
            let open = rest
                .find('=')
                .map_or("", |at| &rest[at + 1..])
                .strip_prefix('\'')
                .ok_or_else(|| to_error("expected a value in single quotes"))?;
            let closed = open.split_once('\'');
            let (value, after) = closed.ok_or_else(|| to_error("unterminated single quote"))?;
            let (tail, after_line) = after.split_once('\n').unwrap_or((after, ""));
            let tail = tail.trim_end_matches('\r');
            if !(tail.is_empty() || (tail.starts_with([' ', '\t']) && is_comment(tail))) {
                return Err(to_error("unexpected text after the value"));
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

fn is_comment(rest: &str) -> bool {
    let rest = rest.trim_start_matches([' ', '\t']);
    rest.is_empty() || rest.starts_with('#')
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;
    use crate::testing::{TempDir, node_info};

    #[test]
    fn reading_stops_at_its_limit() {
        let dir = TempDir::new();
        let pod = Pod::default();
        let node = node_info(ManualClock::new(0), Some(dir.clone()));
        let root = volume_dir(&node, &pod, "v");
        std::fs::create_dir_all(&root).unwrap();
        let text = "A='a'\n".to_owned() + &"#".repeat(FILE_BYTES as usize);
        std::fs::write(root.join("env"), text).unwrap();
        let reference = serde_json::json!({"volumeName": "v", "path": "env", "key": "A"});
        let reference = serde_json::from_value(reference).unwrap();
        let mut files = EnvFiles::default();
        let n_read = (0..100).map_while(|_| files.value(&node, &pod, &reference).ok()).count();
        assert_eq!(n_read, MAX_READ_BYTES / FILE_BYTES as usize);
    }

    #[test]
    fn parses_quoted_and_multiline_values() {
        let text = "# first\n\n  A='one'\nB='two\n# three' # four\nEMPTY=\nC='$A \"x\"'";
        let value = |key: &str| find(text, key).unwrap();
        assert_eq!(value("A").as_deref(), Some("one"));
        assert_eq!(value("B").as_deref(), Some("two\n# three"));
        assert_eq!(value("EMPTY").as_deref(), Some(""));
        assert_eq!(value("C").as_deref(), Some("$A \"x\""));
        assert_eq!(value("D"), None);
    }

    #[test]
    fn many_empty_lines_parse_in_linear_time() {
        let text = "\n".repeat(FILE_BYTES as usize);
        assert_eq!(find(&text, "A"), Ok(None));
        let error = find(&(text + "word"), "A").unwrap_err();
        assert_eq!(error.to_string(), "line 1048577: expected '='");
    }

    #[test]
    fn rejects_ambiguous_shell_syntax() {
        for text in
            ["A=plain", "A=\"x\"", "A = 'x'", "A= 'x'", "A='x'y", "A='x", "='x'", "word", "A='x'#"]
        {
            assert!(find(text, "B").is_err(), "{text}");
        }
    }
}
