//! Compiles the regular expressions that users write in the syntax of Go, and limits their size.

use std::cell::Cell;

use regex::{Regex, RegexBuilder};

mod syntax;

/// Largest compiled pattern of a schema or an expression. `\pL{1,256}` needs most of it.
pub const MAX_PROGRAM_BYTES: usize = 16 << 20;
/// Total size of the compiled patterns of one object. A pattern of ten bytes, such as `\pL{200}`,
/// can compile to megabytes.
const OBJECT_PROGRAM_BYTES: usize = 128 << 20;
/// Largest cache of a pattern while it matches (the default of the `regex` crate).
const DFA_BYTES: usize = 2 << 20;
/// The first size limit that a pattern is compiled with.
const FIRST_LIMIT_BYTES: usize = 4 << 10;

const TOO_DEEP: &str = "expression nests too deeply";

/// Why a pattern cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// `reason` is Go's error message, and `part` is the offending part of the pattern.
    #[error("error parsing regexp: {reason}: `{part}`")]
    Syntax { reason: &'static str, part: String },
    #[error("the regular expression compiles to more than {0} bytes: use smaller repeat counts")]
    TooLarge(usize),
    #[error(
        "the regular expressions of this object compile to more than {OBJECT_PROGRAM_BYTES} bytes"
    )]
    OutOfBudget,
}

thread_local! {
    /// What is left of `OBJECT_PROGRAM_BYTES` while this thread validates an object. Patterns are
    /// compiled deep inside of the validation of schemas, CEL rules, match conditions and device
    /// selectors, which share no other state.
    static BYTES_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
    /// The total size of the patterns that this thread has compiled. It wraps around.
    static BYTES_COMPILED: Cell<usize> = const { Cell::new(0) };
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

/// Runs `work`, and also returns an upper bound for the total size of the patterns that `work` has
/// compiled.
pub fn measure<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = BYTES_COMPILED.get();
    let result = work();
    (result, BYTES_COMPILED.get().wrapping_sub(before))
}

/// Compiles a pattern in Go's syntax to at most `max_bytes`. Also returns an upper bound of the
/// bytes that this took.
pub fn compile(pattern: &str, max_bytes: usize) -> (Result<Regex, Error>, usize) {
    match syntax::translate(pattern) {
        Ok(translated) => build(pattern, &translated, max_bytes),
        Err(error) => (Err(error), 0),
    }
}

/// Compiles a pattern that is already stored. Earlier versions also accepted the syntax of the
/// `regex` crate, such as `\u0041`, and such a pattern must go on restricting values.
pub fn compile_stored(pattern: &str) -> Result<Regex, Error> {
    match compile(pattern, MAX_PROGRAM_BYTES).0 {
        Err(error @ Error::Syntax { .. }) => {
            build(pattern, pattern, MAX_PROGRAM_BYTES).0.or(Err(error))
        }
        compiled => compiled,
    }
}

/// The `regex` crate does not report the size of a program, so this tries ever larger limits.
fn build(pattern: &str, translated: &str, max_bytes: usize) -> (Result<Regex, Error>, usize) {
    if BYTES_LEFT.get() == Some(0) {
        return (Err(Error::OutOfBudget), 0);
    }
    let mut builder = RegexBuilder::new(translated);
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
    BYTES_COMPILED.set(BYTES_COMPILED.get().wrapping_add(limit));
    let compiled = compiled.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => Error::TooLarge(max_bytes),
        // Apart from its size, a translated pattern can only fail because of the `regex` crate's
        // limit on nesting.
        _ => Error::Syntax { reason: TOO_DEEP, part: pattern.to_owned() },
    });
    (compiled, limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_in_go() {
        for (pattern, matched, other) in [
            (r"^[\w-.]+$", "a-.", "a/"),
            (r"^[^[\]]+$", "x", "["),
            (r"^[[:alpha:]_]+$", "a_", "1"),
            (r"^[[:^digit:]]$", "ä", "1"),
            (r"^[[:a]+$", "[:a", "b"),
            ("^[]a]$", "]", "b"),
            ("^[]-a]$", "^", "-"),
            (r"^[ -~&&]+$", "a ~&", "ä"),
            (r"^[+--]+$", "+,-", "."),
            (r"^[a-c-e]+$", "b-e", "d"),
            (r"^\d$", "3", "٣"),
            (r"^\w{1,256}$", "ab_1", "ä"),
            (r"^\S+\s\S+$", "a b", "a\u{a0}b"),
            (r"^\$\{\w+}$", "${name}", "${}"),
            (r"^\${\w+}$", "${name}", "$name"),
            (r"^a{,2}b{01}c{1, 2}$", "a{,2}b{01}c{1, 2}", "abc"),
            (r"^\p{Greek}\x{3b1}\<$", "βα<", "bα<"),
            (r"^\p{^L}\P{^Lu}\pN$", "-A1", "aA1"),
            (r"\bb\b", "a b", "ab"),
            (r"a\B", "ab", "aä"),
            (r"^\Qa.b\E+\Q)", "a.bb)", "axb)"),
            (r"^\101\0\_$", "A\0_", "A0_"),
            (r"^(?P<n>a)(?<n>b)$", "ab", "a"),
            (r"^(a(?i)b|c)d$", "Cd", "CD"),
            (r"(?i)^[^\W]k$", "AK", "-k"),
            (r"(?m)^b$", "a\nb\n", "ab"),
            (r"^a$", "a", "a\n"),
            (r"^a+(?i)?b$", "b", "Ab"),
            (r"^[\x{d800}-\x{ffff}]\x{dc00}?$", "\u{e000}", "a"),
        ] {
            let compiled = compile(pattern, MAX_PROGRAM_BYTES).0.expect(pattern);
            assert!(compiled.is_match(matched), "{pattern} {matched}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }

    #[test]
    fn errors_are_those_of_go() {
        for (pattern, expected) in [
            ("a[b", "missing closing ]: `[b`"),
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{2}{3}", "invalid nested repetition operator: `{2}{3}`"),
            ("a|*?", "missing argument to repetition operator: `*?`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("(a{100}b){11}", "invalid repeat count: `{11}`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
            ("(?i-)a", "invalid or unsupported Perl syntax: `(?i-)`"),
            ("(?P<a.b>c)", "invalid named capture: `(?P<a.b>`"),
            (r"\u0041", r"invalid escape sequence: `\u`"),
            (r"(a)\1", r"invalid escape sequence: `\1`"),
            (r"[\b]", r"invalid escape sequence: `\b`"),
            (r"[a-\d]", r"invalid escape sequence: `\d`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            ("[[:name:]]", "invalid character class range: `[:name:]`"),
            (r"\p{Emoji}", r"invalid character class range: `\p{Emoji}`"),
            (r"\p{Grek}", r"invalid character class range: `\p{Grek}`"),
            ("a\\", "trailing backslash at end of expression: ``"),
        ] {
            let error = compile(pattern, MAX_PROGRAM_BYTES).0.expect_err(pattern);
            let expected = format!("error parsing regexp: {expected}");
            assert_eq!(error.to_string(), expected);
        }
    }

    #[test]
    fn stored_pattern_that_go_refuses_still_restricts() {
        let compiled = compile_stored(r"^\u0041$").expect("was accepted when it was stored");
        assert!(compiled.is_match("A") && !compiled.is_match("B"));
    }
}
