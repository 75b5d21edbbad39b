//! Compiles the regular expressions that users write: translates them from the syntax of Go to that of the `regex` crate, and
//! limits their size.
//!
//! The differences: in Go, `\w` and similar classes only match ASCII, a character class has no nested classes or set operators,
//! and a brace that does not start a repetition is a literal.

use std::cell::Cell;
use std::str::Chars;

use regex::{Regex, RegexBuilder};

/// Largest compiled pattern of a schema (the default of the `regex` crate).
pub const MAX_PROGRAM_BYTES: usize = 10 << 20;
/// Total size of the compiled patterns of one object. A pattern of ten bytes, such as `\pL{200}`, can compile to megabytes.
const OBJECT_PROGRAM_BYTES: usize = 128 << 20;
/// Largest cache of a pattern while it matches (the default of the `regex` crate).
const DFA_BYTES: usize = 2 << 20;
/// The first size limit that a pattern is compiled with.
const FIRST_LIMIT_BYTES: usize = 4 << 10;

thread_local! {
    /// What is left of `OBJECT_PROGRAM_BYTES` while this thread validates an object. Patterns are compiled deep inside of the
    /// validation of schemas, CEL rules, match conditions and device selectors, which share no other state.
    static BYTES_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Runs the validation of one object, and limits the total size of the patterns that it compiles.
pub fn with_budget<T>(validate: impl FnOnce() -> T) -> T {
    /// Ends the budget, also after a panic.
    struct Restore(Option<usize>);
    impl Drop for Restore {
        fn drop(&mut self) {
            BYTES_LEFT.set(self.0);
        }
    }
    let _restore = Restore(BYTES_LEFT.replace(Some(OBJECT_PROGRAM_BYTES)));
    validate()
}

/// Compiles a pattern in Go's syntax to at most `max_bytes`. Also returns an upper bound of the bytes that this took.
///
/// The `regex` crate does not report the size of a program, so this tries ever larger limits.
pub fn compile(pattern: &str, max_bytes: usize) -> (Result<Regex, String>, usize) {
    if BYTES_LEFT.get() == Some(0) {
        let message = format!(
            "the regular expressions of this object compile to more than {OBJECT_PROGRAM_BYTES} bytes"
        );
        return (Err(message), 0);
    }
    let mut builder = RegexBuilder::new(&translate(pattern));
    builder.dfa_size_limit(max_bytes.min(DFA_BYTES));
    let mut limit = FIRST_LIMIT_BYTES;
    let compiled = loop {
        match builder.size_limit(limit).build() {
            Err(regex::Error::CompiledTooBig(_)) if limit < max_bytes => {
                limit = max_bytes.min(4 * limit);
            }
            compiled => break compiled,
        }
    };
    BYTES_LEFT.set(BYTES_LEFT.get().map(|left| left.saturating_sub(limit)));
    let compiled = compiled.map_err(|error| {
        let text = error.to_string();
        let last = text.lines().last().unwrap_or_default();
        last.trim_start_matches("error: ").to_owned()
    });
    (compiled, limit)
}

/// Translates a pattern from Go's syntax to that of the `regex` crate.
fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern.chars();
    let mut in_class = false;
    while let Some(c) = rest.next() {
        match c {
            '\\' => translate_escape(&mut out, &mut rest, in_class),
            // The closing bracket of `[:alpha:]` does not end the enclosing class.
            '[' if in_class && is_posix_class(rest.as_str()) => {
                out.push('[');
                copy_through(&mut out, &mut rest, ']');
            }
            '[' | '&' | '~' if in_class => out.extend(['\\', c]),
            '[' => {
                in_class = true;
                out.push('[');
                // A closing bracket at the start of a class is a literal.
                for first in ['^', ']'] {
                    if rest.as_str().starts_with(first) {
                        out.extend(rest.next());
                    }
                }
            }
            '{' if !in_class && !is_repetition(rest.as_str()) => out.push_str(r"\{"),
            c => {
                in_class &= c != ']';
                out.push(c);
            }
        }
    }
    out
}

/// Translates the escape sequence after a backslash.
fn translate_escape(out: &mut String, rest: &mut Chars<'_>, in_class: bool) {
    match rest.next() {
        Some('d') => out.push_str("[0-9]"),
        Some('D') => out.push_str("[^0-9]"),
        Some('w') => out.push_str("[0-9A-Za-z_]"),
        Some('W') => out.push_str("[^0-9A-Za-z_]"),
        Some('s') => out.push_str(r"[\t\n\f\r ]"),
        Some('S') => out.push_str(r"[^\t\n\f\r ]"),
        Some('b') if !in_class => out.push_str(r"(?-u:\b)"),
        // The `regex` crate would interpret these as the beginning and the end of a word.
        Some(c @ ('<' | '>')) => out.push(c),
        other => {
            out.push('\\');
            out.extend(other);
            // `\p{Greek}`, `\x{3b1}`
            if matches!(other, Some('p' | 'P' | 'x')) && rest.as_str().starts_with('{') {
                copy_through(out, rest, '}');
            }
        }
    }
}

fn copy_through(out: &mut String, rest: &mut Chars<'_>, end: char) {
    for c in rest.by_ref() {
        out.push(c);
        if c == end {
            break;
        }
    }
}

/// Whether the text after a bracket is a POSIX class: `:alpha:]` or `:^alpha:]`.
fn is_posix_class(rest: &str) -> bool {
    let Some(rest) = rest.strip_prefix(':') else {
        return false;
    };
    let after_name = rest.trim_start_matches(|c: char| c == '^' || c.is_ascii_alphabetic());
    after_name.starts_with(":]")
}

/// Whether the text after a brace is a repetition: `2}`, `2,}` or `2,3}`.
fn is_repetition(rest: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let after_min = rest.trim_start_matches(is_digit);
    let after_max =
        (after_min.strip_prefix(',')).map_or(after_min, |max| max.trim_start_matches(is_digit));
    after_min.len() < rest.len() && after_max.starts_with('}')
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn patterns_match_like_in_go() {
        for (pattern, matched, other) in [
            (r"^[\w-.]+$", "a-.", "a/"),
            (r"^[^[\]]+$", "x", "["),
            (r"^[[:alpha:]_]+$", "a_", "1"),
            ("^[]a]$", "]", "b"),
            (r"^[ -~&&]+$", "a ~&", "ä"),
            (r"^\d$", "3", "٣"),
            (r"^\w{1,256}$", "ab_1", "ä"),
            (r"^\S+\s\S+$", "a b", "a\u{a0}b"),
            (r"^\$\{\w+}$", "${name}", "${}"),
            (r"^\${\w+}$", "${name}", "$name"),
            (r"^\p{Greek}\x{3b1}\<$", "βα<", "bα<"),
            (r"\bb\b", "a b", "ab"),
        ] {
            let compiled = Regex::new(&translate(pattern)).expect(pattern);
            assert!(compiled.is_match(matched), "{pattern} {matched}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }
}
