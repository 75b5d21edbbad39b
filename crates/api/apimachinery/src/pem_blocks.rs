//! Splits text into PEM blocks as Go's `pem.Decode` does: text between blocks and blocks that are
//! malformed are skipped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

pub const CERTIFICATE: &str = "CERTIFICATE";

const LINE_CHARS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block<'a> {
    /// Such as `CERTIFICATE`.
    pub label: &'a str,
    /// Whether the block begins with lines such as `Proc-Type: 4,ENCRYPTED`.
    pub has_headers: bool,
    pub der: Vec<u8>,
}

pub fn parse(text: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut label = None;
    let mut has_headers = false;
    let mut content = String::new();
    for line in text.lines().map(str::trim_end) {
        if let Some(begun) = boundary(line, "-----BEGIN ") {
            (label, has_headers) = (Some(begun), false);
            content.clear();
        } else if let Some(ended) = boundary(line, "-----END ") {
            if label.take() == Some(ended)
                && let Ok(der) = STANDARD.decode(&content)
            {
                blocks.push(Block { label: ended, has_headers, der });
            }
        } else if content.is_empty() && line.contains(':') {
            has_headers = true;
        } else if label.is_some() {
            content.extend(line.split([' ', '\t']));
        }
    }
    blocks
}

fn boundary<'a>(line: &'a str, start: &str) -> Option<&'a str> {
    line.strip_prefix(start)?.strip_suffix("-----")
}

/// Formats one block.
pub fn format(label: &str, der: &[u8]) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in der.chunks(LINE_CHARS / 4 * 3) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text + "-----END " + label + "-----\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_crlf_and_malformed_blocks_are_skipped() {
        let long = format(CERTIFICATE, &[7; 100]);
        assert_eq!(long.lines().nth(1).map(str::len), Some(LINE_CHARS));
        let text = format!(
            "subject: a\n{}-----BEGIN A-----\n!\n-----END A-----\n-----BEGIN B-----\nKey: value\n\nAQ==\n-----END B-----",
            long.replace('\n', "\r\n")
        );
        let found: Vec<_> =
            parse(&text).into_iter().map(|it| (it.label, it.has_headers, it.der)).collect();
        assert_eq!(found, [(CERTIFICATE, false, vec![7; 100]), ("B", true, vec![1])]);
    }
}
