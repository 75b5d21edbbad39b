//! Compiles the regular expressions that users write: translates them from the syntax of Go to that of the `regex` crate, and
//! limits their size.
//!
//! In Go's `\w` and its like know ASCII alone, a class has neither classes nor operators in it, and a brace that counts
//! nothing is a brace.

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
        let why = format!(
            "the regular expressions of this object compile to more than {OBJECT_PROGRAM_BYTES} bytes"
        );
        return (Err(why), 0);
    }
    let mut builder = RegexBuilder::new(&of_go(pattern));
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

/// The same pattern for the engine.
fn of_go(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern.chars();
    let mut in_class = false;
    while let Some(c) = rest.next() {
        match c {
            '\\' => escaped(&mut out, &mut rest, in_class),
            // `[:alpha:]` has an end of its own.
            '[' if in_class && names_class(rest.as_str()) => {
                out.push('[');
                copy_through(&mut out, &mut rest, ']');
            }
            '[' | '&' | '~' if in_class => out.extend(['\\', c]),
            '[' => {
                in_class = true;
                out.push('[');
                // A bracket that comes first ends nothing.
                for first in ['^', ']'] {
                    if rest.as_str().starts_with(first) {
                        out.extend(rest.next());
                    }
                }
            }
            '{' if !in_class && !counts(rest.as_str()) => out.push_str(r"\{"),
            c => {
                in_class &= c != ']';
                out.push(c);
            }
        }
    }
    out
}

/// What a backslash makes of the next character.
fn escaped(out: &mut String, rest: &mut Chars<'_>, in_class: bool) {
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

/// Whether what follows a bracket makes it a class with a name: `:alpha:]` or `:^alpha:]`.
fn names_class(rest: &str) -> bool {
    let Some(rest) = rest.strip_prefix(':') else {
        return false;
    };
    let after_name = rest.trim_start_matches(|c: char| c == '^' || c.is_ascii_alphabetic());
    after_name.starts_with(":]")
}

/// Whether what follows a brace makes it a repetition: `2}`, `2,}` or `2,3}`.
fn counts(rest: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let after_least = rest.trim_start_matches(is_digit);
    let after_most = (after_least.strip_prefix(','))
        .map_or(after_least, |most| most.trim_start_matches(is_digit));
    after_least.len() < rest.len() && after_most.starts_with('}')
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn patterns_mean_what_they_do_in_go() {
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
            let compiled = Regex::new(&of_go(pattern)).expect(pattern);
            assert!(compiled.is_match(matched), "{pattern} {matched}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }
}
