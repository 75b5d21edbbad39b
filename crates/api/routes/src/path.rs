//! Normalizes request paths as servers do (decoded, with repeated slashes merged), and matches
//! patterns against them.

use std::borrow::Cow;

use percent_encoding::percent_decode;
use regex::bytes::{Regex, RegexBuilder};

use crate::PathMatch;

/// The maximum size of a compiled regular expression, and of each thread's cache for it.
const MAX_REGEX_BYTES: usize = 256 * 1024;
/// The compiled size up to which an expression counts as proportional to its text: a base, and an
/// amount for each byte of its text.
const PROPORTIONAL_REGEX_BYTES: (usize, usize) = (4096, 256);
/// The maximum number of groups in an expression. Capturing needs memory for each group and each
/// state.
const MAX_GROUPS: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    Sensitive,
    Insensitive,
}

/// A `PathMatch` that is prepared for normalized paths.
#[derive(Debug)]
pub enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    StartsWith(Vec<u8>),
    Regex(Regex),
}

impl Pattern {
    pub fn new(path: &PathMatch) -> Self {
        match path {
            PathMatch::Exact(text) => Self::Exact(normalize(text)),
            PathMatch::Prefix(text) => Self::Prefix(normalize(text)),
            PathMatch::StartsWith(text) => Self::StartsWith(normalize(text)),
            // An invalid expression matches by its literal prefix. Its Ingress is closed, unless
            // the control plane runs another version that accepts the expression.
            PathMatch::Regex(text) => compile(text)
                .map_or_else(|_| Self::StartsWith(normalize(literal_prefix(text))), Self::Regex),
            // No path is empty, so an invalid expression matches nothing.
            PathMatch::FullRegex(text) => {
                compile_full(text).map_or_else(|_| Self::Exact(Vec::new()), Self::Regex)
            }
        }
    }

    pub fn matches(&self, path: &[u8], case: Case) -> bool {
        let rest_after = |prefix: &[u8]| {
            let (start, rest) = path.split_at_checked(prefix.len())?;
            let is_same = match case {
                Case::Sensitive => start == prefix,
                Case::Insensitive => start.eq_ignore_ascii_case(prefix),
            };
            is_same.then_some(rest)
        };
        match self {
            Self::Exact(exact) => matches!(rest_after(exact), Some([])),
            Self::Prefix(prefix) => matches!(rest_after(prefix), Some([] | [b'/', ..])),
            Self::StartsWith(prefix) => rest_after(prefix).is_some(),
            Self::Regex(regex) => regex.is_match(path),
        }
    }

    /// The groups of a regular expression. A group that took no part in the match is empty.
    pub fn captures(&self, path: &[u8]) -> Option<Vec<Vec<u8>>> {
        let Self::Regex(regex) = self else {
            return None;
        };
        let captures = regex.captures(path)?;
        let groups = captures.iter();
        Some(groups.map(|group| group.map_or_else(Vec::new, |it| it.as_bytes().to_vec())).collect())
    }
}

/// Compiles the regular expression of an Ingress's path. Matching takes linear time, so there is no
/// look-around.
pub fn compile(text: &str) -> Result<Regex, regex::Error> {
    compile_proportional(text).or_else(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            compile_within(&format!("^{text}"), Case::Insensitive, MAX_REGEX_BYTES)
        }
        error => Err(error),
    })
}

/// Like [`compile`], but fails unless the result is proportional to the text, as it is without
/// large counts such as `{1000}`.
pub fn compile_proportional(text: &str) -> Result<Regex, regex::Error> {
    compile_within(&format!("^{text}"), Case::Insensitive, proportional_bytes(text))
}

/// Compiles a regular expression of the Gateway API, which must match a whole text.
pub fn compile_full(text: &str) -> Result<Regex, regex::Error> {
    compile_full_proportional(text).or_else(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            compile_within(&format!("^(?:{text})$"), Case::Sensitive, MAX_REGEX_BYTES)
        }
        error => Err(error),
    })
}

/// Like [`compile_full`], with the limit of [`compile_proportional`].
pub fn compile_full_proportional(text: &str) -> Result<Regex, regex::Error> {
    compile_within(&format!("^(?:{text})$"), Case::Sensitive, proportional_bytes(text))
}

/// The cause of an error, without the lines that quote the expression.
pub fn error_cause(error: &regex::Error) -> String {
    let text = error.to_string();
    text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

fn proportional_bytes(text: &str) -> usize {
    let (base, per_byte) = PROPORTIONAL_REGEX_BYTES;
    (base + per_byte * text.len()).min(MAX_REGEX_BYTES)
}

fn compile_within(anchored: &str, case: Case, max_bytes: usize) -> Result<Regex, regex::Error> {
    let regex = RegexBuilder::new(anchored)
        .case_insensitive(case == Case::Insensitive)
        .unicode(false)
        // Otherwise `%0A` in a path would evade `.*`.
        .dot_matches_new_line(true)
        .size_limit(max_bytes)
        .dfa_size_limit((4 * max_bytes).min(MAX_REGEX_BYTES))
        .build()?;
    if regex.captures_len() > MAX_GROUPS + 1 {
        let cause = format!("it has more than {MAX_GROUPS} capturing groups");
        return Err(regex::Error::Syntax(cause));
    }
    Ok(regex)
}

/// The text before the first operator of a regular expression, without a character that the
/// operator makes optional.
pub fn literal_prefix(text: &str) -> &str {
    let end = text.find(['.', '*', '+', '?', '(', '[', '{', '|', '^', '$', '\\']);
    let (literal, rest) = text.split_at(end.unwrap_or(text.len()));
    let mut chars = literal.chars();
    if rest.starts_with(['*', '?', '{']) {
        chars.next_back();
    }
    chars.as_str()
}

/// Decodes a path and merges repeated slashes, as nginx does before it selects a location.
pub fn normalize(path: &str) -> Vec<u8> {
    let mut path = decode(path.as_bytes());
    path.dedup_by(|one, two| *one == b'/' && *two == b'/');
    path
}

/// Like [`normalize`], but borrows a path that is normal already.
pub fn normalized(path: &str) -> Cow<'_, [u8]> {
    if path.contains('%') || path.contains("//") {
        Cow::Owned(normalize(path))
    } else {
        Cow::Borrowed(path.as_bytes())
    }
}

/// All paths that some server might interpret a request's path as. There are at most 32.
pub fn interpretations(path: &str) -> Vec<Vec<u8>> {
    let mut interpretations = vec![path.as_bytes().to_vec()];
    if path.contains(['%', ';', '\\']) {
        add_interpretations(&mut interpretations, strip_parameters);
        interpretations = interpretations.iter().map(|path| decode(path)).collect();
        // A second proxy or a framework may decode the path again.
        add_interpretations(&mut interpretations, decode);
        add_interpretations(&mut interpretations, replace_backslashes);
        add_interpretations(&mut interpretations, strip_parameters);
        add_interpretations(&mut interpretations, truncate);
    }
    interpretations.iter().map(|path| resolve(path)).collect()
}

fn add_interpretations(interpretations: &mut Vec<Vec<u8>>, step: fn(&[u8]) -> Vec<u8>) {
    for idx in 0..interpretations.len() {
        let interpretation = step(&interpretations[idx]);
        if !interpretations.contains(&interpretation) {
            interpretations.push(interpretation);
        }
    }
}

fn decode(path: &[u8]) -> Vec<u8> {
    percent_decode(path).collect()
}

fn replace_backslashes(path: &[u8]) -> Vec<u8> {
    let replace = |byte: &u8| if *byte == b'\\' { b'/' } else { *byte };
    path.iter().map(replace).collect()
}

/// Removes `;parameters` and surrounding white space from each segment, as Java's servers do.
fn strip_parameters(path: &[u8]) -> Vec<u8> {
    let segments = path.split(|byte| *byte == b'/');
    let names = segments.map(|segment| before(segment, b";").trim_ascii());
    names.collect::<Vec<_>>().join(&b'/')
}

/// Ends a path where a C string ends, or where a server that parses the decoded path again sees a
/// query or fragment.
fn truncate(path: &[u8]) -> Vec<u8> {
    before(path, b"\0?#").to_vec()
}

fn before<'a>(text: &'a [u8], delimiters: &[u8]) -> &'a [u8] {
    let end = text.iter().position(|byte| delimiters.contains(byte));
    &text[..end.unwrap_or(text.len())]
}

/// Removes empty, `.` and `..` segments.
fn resolve(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => segments.truncate(segments.len().saturating_sub(1)),
            name => segments.push(name),
        }
    }
    let mut resolved = vec![b'/'];
    resolved.extend(segments.join(&b'/'));
    if path.ends_with(b"/") && !segments.is_empty() {
        resolved.push(b'/');
    }
    resolved
}
