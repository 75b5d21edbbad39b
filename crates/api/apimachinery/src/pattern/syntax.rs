//! Reads a regular expression in the syntax of Go's `regexp`, and writes it in that of the `regex`
//! crate.
//!
//! The two look alike, but differ in many corners: in Go, `\w` only matches ASCII, `[a&&b]` has
//! three members, and `a{,2}` is literal text. So nothing is passed through. Every atom is written
//! out with its flags, and every literal is escaped.

use std::collections::BTreeMap;

use regex::Regex;

use super::Error;

/// Go's limit on a repetition, and on the product of nested ones.
const MAX_REPEAT: u32 = 1000;
/// Go's limit on the height of the syntax tree.
const MAX_HEIGHT: usize = 1000;
const NO_CHARACTER: &str = r"[^\x00-\x{10FFFF}]";
const INVALID_RANGE: &str = "invalid character class range";
const INVALID_REPEAT: &str = "invalid repeat count";
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];
/// Other script names of four letters are ISO 15924 codes, which Go does not know.
const FOUR_LETTER_SCRIPTS: [&str; 9] =
    ["ahom", "cham", "kawi", "lisu", "miao", "modi", "newa", "thai", "toto"];

pub(super) fn translate(pattern: &str) -> Result<String, Error> {
    let mut translator = Translator {
        pattern,
        rest: pattern,
        last_posix_end: pattern.rfind(":]"),
        out: String::with_capacity(2 * pattern.len()),
        flags: Flags::default(),
        groups: Vec::new(),
        last: None,
        properties: BTreeMap::new(),
    };
    translator.run()?;
    Ok(translator.out)
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
    is_ungreedy: bool,
}

/// An operand of a repetition, such as a character, a class or a group.
#[derive(Clone, Copy)]
struct Atom {
    /// The atom's offset in the output.
    start: usize,
    /// The largest product of nested repetition counts in the atom.
    n_copies: u32,
    /// The number of repetition operators that apply directly to the atom.
    n_repetitions: usize,
}

/// A group that is still open.
struct Group {
    start: usize,
    outer_flags: Flags,
    n_copies: u32,
}

struct Translator<'a> {
    pattern: &'a str,
    rest: &'a str,
    /// The offset of the last `:]`, so that looking for the next one does not take quadratic time.
    last_posix_end: Option<usize>,
    out: String,
    flags: Flags,
    groups: Vec<Group>,
    last: Option<Atom>,
    /// The Unicode classes that have been looked up, by their normalized names.
    properties: BTreeMap<String, String>,
}

fn invalid<T>(reason: &'static str, part: &str) -> Result<T, Error> {
    let part = part.to_owned();
    Err(Error::Syntax { reason, part })
}

impl<'a> Translator<'a> {
    fn take(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// The text that has been consumed since `before`, an earlier value of `rest`.
    fn since(&self, before: &'a str) -> &'a str {
        &before[..before.len() - self.rest.len()]
    }

    fn run(&mut self) -> Result<(), Error> {
        let mut previous_repetition = None;
        loop {
            let before = self.rest;
            if let Some(bounds) = self.repetition_bounds()? {
                self.repeat(bounds, before, previous_repetition)?;
                previous_repetition = Some(before);
                continue;
            }
            previous_repetition = None;
            match self.take() {
                None if self.groups.is_empty() => return Ok(()),
                None => return invalid("missing closing )", self.pattern),
                Some('(') if self.rest.starts_with('?') => self.group_with_options(before)?,
                Some('(') => self.open_group(),
                Some(')') => self.close_group()?,
                Some('|') => {
                    self.finish_atom();
                    self.out.push('|');
                }
                Some('^') if self.flags.is_multi_line => self.atom("(?m:^)"),
                Some('^') => self.atom("^"),
                Some('$') if self.flags.is_multi_line => self.atom("(?m:$)"),
                Some('$') => self.atom("$"),
                Some('.') if self.flags.dot_matches_newline => self.atom("(?s:.)"),
                Some('.') => self.atom("."),
                Some('[') => self.bracketed_class(before)?,
                Some('\\') => self.escaped_atom(before)?,
                Some(c) => self.literal(c.into()),
            }
        }
    }

    /// Ends the last atom, after which no repetition can apply to it.
    fn finish_atom(&mut self) {
        if let (Some(atom), Some(group)) = (self.last.take(), self.groups.last_mut()) {
            group.n_copies = group.n_copies.max(atom.n_copies);
        }
    }

    fn atom(&mut self, text: &str) {
        self.finish_atom();
        self.last = Some(Atom { start: self.out.len(), n_copies: 1, n_repetitions: 0 });
        self.out.push_str(text);
    }

    /// An atom that matches one character, in either case if the flags say so.
    fn character(&mut self, text: &str) {
        if self.flags.ignores_case {
            self.atom(&format!("(?i:{text})"));
        } else {
            self.atom(text);
        }
    }

    fn literal(&mut self, code: u32) {
        match char::from_u32(code) {
            Some(c) if c.is_ascii_alphanumeric() => self.character(c.encode_utf8(&mut [0; 4])),
            Some(_) => self.character(&format!(r"\x{{{code:x}}}")),
            None => self.atom(NO_CHARACTER),
        }
    }

    /// Reads `*`, `+`, `?` or `{2,3}`. Any other brace is a literal.
    fn repetition_bounds(&mut self) -> Result<Option<(u32, Option<u32>)>, Error> {
        for (sign, bounds) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.skip(sign) {
                return Ok(Some(bounds));
            }
        }
        let before = self.rest;
        let Some((min, max, rest)) = counted_repetition(before) else {
            return Ok(None);
        };
        self.rest = rest;
        if min > MAX_REPEAT || max.is_some_and(|max| max > MAX_REPEAT || max < min) {
            return invalid(INVALID_REPEAT, self.since(before));
        }
        Ok(Some((min, max)))
    }

    fn repeat(
        &mut self,
        (min, max): (u32, Option<u32>),
        before: &'a str,
        previous_repetition: Option<&'a str>,
    ) -> Result<(), Error> {
        let is_lazy = self.skip("?") != self.flags.is_ungreedy;
        if let Some(previous) = previous_repetition {
            return invalid("invalid nested repetition operator", self.since(previous));
        }
        let operator = self.since(before);
        let Some(atom) = &mut self.last else {
            return invalid("missing argument to repetition operator", operator);
        };
        atom.n_copies = match max {
            Some(0) => 1,
            max => atom.n_copies * max.unwrap_or(min).max(1),
        };
        if atom.n_copies > MAX_REPEAT {
            return invalid(INVALID_REPEAT, operator);
        }
        atom.n_repetitions += 1;
        if atom.n_repetitions > MAX_HEIGHT {
            return invalid(super::TOO_DEEP, self.pattern);
        }
        // Flags may stand between two repetitions, as in `a+(?i)?`.
        if atom.n_repetitions > 1 {
            self.out.insert_str(atom.start, "(?:");
            self.out.push(')');
        }
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        let lazy = if is_lazy { "?" } else { "" };
        self.out.push_str(&format!("{{{min},{max}}}{lazy}"));
        Ok(())
    }

    /// Nothing reads submatches, so no group captures.
    fn open_group(&mut self) {
        self.finish_atom();
        self.groups.push(Group { start: self.out.len(), outer_flags: self.flags, n_copies: 1 });
        self.out.push_str("(?:");
    }

    fn close_group(&mut self) -> Result<(), Error> {
        self.finish_atom();
        let Some(group) = self.groups.pop() else {
            return invalid("unexpected )", self.pattern);
        };
        self.out.push(')');
        self.flags = group.outer_flags;
        self.last = Some(Atom { start: group.start, n_copies: group.n_copies, n_repetitions: 0 });
        Ok(())
    }

    /// Reads `(?P<name>`, `(?<name>`, `(?flags:` or `(?flags)`.
    fn group_with_options(&mut self, before: &'a str) -> Result<(), Error> {
        let mut prefixes = ["?P<", "?<"].into_iter();
        let named = prefixes.find_map(|prefix| self.rest.strip_prefix(prefix));
        let Some(named) = named.filter(|named| !named.is_empty()) else {
            return self.change_flags(before);
        };
        let (name, rest) = named.split_once('>').unwrap_or_default();
        self.rest = rest;
        if name.is_empty() || !name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric()) {
            return invalid("invalid named capture", self.since(before));
        }
        self.open_group();
        Ok(())
    }

    fn change_flags(&mut self, before: &'a str) -> Result<(), Error> {
        self.skip("?");
        let mut flags = self.flags;
        let mut is_on = true;
        loop {
            let lacks_flag = self.since(before).ends_with('-');
            match self.take() {
                Some('i') => flags.ignores_case = is_on,
                Some('m') => flags.is_multi_line = is_on,
                Some('s') => flags.dot_matches_newline = is_on,
                Some('U') => flags.is_ungreedy = is_on,
                Some('-') if is_on => is_on = false,
                Some(end @ (':' | ')')) if !lacks_flag => {
                    if end == ':' {
                        self.open_group();
                    }
                    self.flags = flags;
                    return Ok(());
                }
                _ => return invalid("invalid or unsupported Perl syntax", self.since(before)),
            }
        }
    }

    /// Reads what follows a backslash outside of brackets.
    fn escaped_atom(&mut self, before: &'a str) -> Result<(), Error> {
        match self.take() {
            Some('A') => self.atom("^"),
            Some('z') => self.atom("$"),
            Some('b') => self.atom(r"(?-u:\b)"),
            Some('B') => self.atom(r"(?-u:\B)"),
            Some('Q') => {
                let (text, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                self.rest = rest;
                text.chars().for_each(|c| self.literal(c.into()));
            }
            _ => {
                self.rest = before;
                if let Some(class) = self.escaped_class()? {
                    self.character(&class);
                } else {
                    let code = self.escaped_character()?;
                    self.literal(code);
                }
            }
        }
        Ok(())
    }

    /// Reads a class such as `\d` or `\p{Greek}`, if one comes next.
    fn escaped_class(&mut self) -> Result<Option<String>, Error> {
        let class = match self.rest.get(..2) {
            Some(r"\d") => "[0-9]",
            Some(r"\D") => "[^0-9]",
            Some(r"\w") => "[0-9A-Za-z_]",
            Some(r"\W") => "[^0-9A-Za-z_]",
            Some(r"\s") => r"[\t\n\f\r ]",
            Some(r"\S") => r"[^\t\n\f\r ]",
            Some(r"\p" | r"\P") => return self.unicode_class().map(Some),
            _ => return Ok(None),
        };
        self.rest = &self.rest[2..];
        Ok(Some(class.to_owned()))
    }

    fn unicode_class(&mut self) -> Result<String, Error> {
        let before = self.rest;
        self.rest = &before[2..];
        let name = if self.skip("{") {
            let (name, rest) = self.rest.split_once('}').unwrap_or_default();
            self.rest = rest;
            name
        } else {
            self.take();
            self.since(&before[2..])
        };
        let is_negated = before.starts_with(r"\P") != name.starts_with('^');
        let name = name
            .strip_prefix('^')
            .unwrap_or(name)
            .replace(['_', '-', ' '], "")
            .to_ascii_lowercase();
        let known = self.properties.get(&name).cloned();
        let Some(property) = known.or_else(|| unicode_property(&name)) else {
            return invalid(INVALID_RANGE, self.since(before));
        };
        let class = format!("[{}{property}]", if is_negated { "^" } else { "" });
        self.properties.insert(name, property);
        Ok(class)
    }

    /// Reads a backslash and the character that it stands for.
    fn escaped_character(&mut self) -> Result<u32, Error> {
        let before = self.rest;
        self.skip("\\");
        let octal = |rest: &str| rest.chars().next().and_then(|c| c.to_digit(8));
        let code = match self.take() {
            None => return invalid("trailing backslash at end of expression", ""),
            // An octal escape. A single digit other than 0 would be a backreference.
            Some(first @ '0'..='7') if first == '0' || octal(self.rest).is_some() => {
                let mut code = u32::from(first) - u32::from('0');
                for _ in 0..2 {
                    let Some(digit) = octal(self.rest) else { break };
                    self.take();
                    code = code * 8 + digit;
                }
                Some(code)
            }
            Some('x') => self.hexadecimal(),
            Some('a') => Some(0x07),
            Some('t') => Some(0x09),
            Some('n') => Some(0x0a),
            Some('v') => Some(0x0b),
            Some('f') => Some(0x0c),
            Some('r') => Some(0x0d),
            Some(c) if c.is_ascii() && !c.is_ascii_alphanumeric() => Some(c.into()),
            Some(_) => None,
        };
        code.map_or_else(|| invalid("invalid escape sequence", self.since(before)), Ok)
    }

    /// Reads two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.skip("{") {
            let high = self.take()?;
            let low = self.take()?;
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }
        let mut code = None;
        loop {
            let c = self.take()?;
            if c == '}' {
                return code;
            }
            let longer = code.unwrap_or(0) * 16 + c.to_digit(16)?;
            if longer > u32::from(char::MAX) {
                return None;
            }
            code = Some(longer);
        }
    }

    fn bracketed_class(&mut self, whole: &'a str) -> Result<(), Error> {
        let mut class = String::from(if self.skip("^") { "[^" } else { "[" });
        // A closing bracket in the first position is a member.
        loop {
            class.push_str(&self.class_member(whole)?);
            if self.skip("]") {
                break;
            }
        }
        class.push(']');
        self.character(&class);
        Ok(())
    }

    fn class_member(&mut self, whole: &'a str) -> Result<String, Error> {
        if let Some(class) = self.posix_class()? {
            return Ok(class.to_owned());
        }
        if let Some(class) = self.escaped_class()? {
            return Ok(class);
        }
        let before = self.rest;
        let low = self.class_character(whole)?;
        let mut high = low;
        if self.rest.len() > 1 && !self.rest.starts_with("-]") && self.skip("-") {
            high = self.class_character(whole)?;
        }
        if high < low {
            return invalid(INVALID_RANGE, self.since(before));
        }
        // Surrogates occur in no string, and the `regex` crate does not take them as bounds.
        let low = char::from_u32(low).map_or(0xe000, u32::from);
        let high = char::from_u32(high).map_or(0xd7ff, u32::from);
        Ok(if low <= high {
            format!(r"\x{{{low:x}}}-\x{{{high:x}}}")
        } else {
            NO_CHARACTER.to_owned()
        })
    }

    fn class_character(&mut self, whole: &str) -> Result<u32, Error> {
        if self.rest.starts_with('\\') {
            return self.escaped_character();
        }
        let c = self.take();
        c.map_or_else(|| invalid("missing closing ]", whole), |c| Ok(c.into()))
    }

    /// Reads `[:alpha:]` or `[:^alpha:]`, if one comes next.
    fn posix_class(&mut self) -> Result<Option<&'a str>, Error> {
        let before = self.rest;
        let offset = self.pattern.len() - before.len();
        let is_closed = self.last_posix_end.is_some_and(|end| end >= offset + 2);
        if !is_closed {
            return Ok(None);
        }
        let inside = before.strip_prefix("[:");
        let Some((name, rest)) = inside.and_then(|inside| inside.split_once(":]")) else {
            return Ok(None);
        };
        self.rest = rest;
        if POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            Ok(Some(self.since(before)))
        } else {
            invalid(INVALID_RANGE, self.since(before))
        }
    }
}

/// The bounds of `{2}`, `{2,}` or `{2,3}` at the start of `text`, and the text after it.
fn counted_repetition(text: &str) -> Option<(u32, Option<u32>, &str)> {
    let (min, rest) = count(text.strip_prefix('{')?)?;
    let (max, rest) = match rest.strip_prefix(',') {
        None => (Some(min), rest),
        Some(rest) if rest.starts_with('}') => (None, rest),
        Some(rest) => count(rest).map(|(max, rest)| (Some(max), rest))?,
    };
    Some((min, max, rest.strip_prefix('}')?))
}

/// A decimal number without leading zeros.
fn count(text: &str) -> Option<(u32, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = &text[..text.len() - rest.len()];
    let is_number = digits.len() == 1 || !digits.is_empty() && !digits.starts_with('0');
    is_number.then(|| (digits.parse().unwrap_or(u32::MAX), rest))
}

/// The class for a general category or a script. The `regex` crate knows many more properties, and
/// ignores the prefix `is`.
fn unicode_property(name: &str) -> Option<String> {
    if matches!(name, "cs" | "surrogate") {
        return Some(NO_CHARACTER.to_owned());
    }
    if name.starts_with("is") || !name.chars().all(|c| c.is_ascii_alphabetic()) {
        return None;
    }
    let may_be_script = name.len() != 4 || FOUR_LETTER_SCRIPTS.contains(&name);
    ["gc", "sc"]
        .into_iter()
        .filter(|property| *property == "gc" || may_be_script)
        .map(|property| format!(r"\p{{{property}={name}}}"))
        // With a count of zero, the class is looked up but not compiled.
        .find(|class| Regex::new(&format!("{class}{{0}}")).is_ok())
}
