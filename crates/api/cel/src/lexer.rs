//! The tokens of an expression: numbers, strings with their escapes, identifiers, operators.

use std::sync::Arc;

use super::ast::Literal;

#[derive(Debug, Clone)]
pub(super) struct Token {
    pub(super) offset: u32,
    pub(super) kind: TokenKind,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum TokenKind {
    Literal(LiteralToken),
    Name(Arc<str>),
    /// An identifier in backquotes, which can only select a field.
    Quoted(Arc<str>),
    /// Punctuation or an operator, including `in`.
    Punct(&'static str),
    End,
}

/// Wraps a literal so that `TokenKind` can derive `PartialEq`. Literal tokens never compare equal.
#[derive(Debug, Clone)]
pub(super) struct LiteralToken(pub(super) Literal);

impl PartialEq for LiteralToken {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

/// Longer operators come first, so that they win over their prefixes.
const PUNCTUATION: &[&str] = &[
    "&&", "||", "==", "!=", "<=", ">=", "[", "]", "{", "}", "(", ")", ".", ",", "-", "+", "*", "/",
    "%", "?", ":", "!", "<", ">",
];

/// Reserved words, which cannot be identifiers.
const RESERVED: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

type Issue = (u32, String);

/// Splits the source into tokens, of which the last is `End`.
pub(super) fn tokenize(source: &str) -> Result<Vec<Token>, Issue> {
    let mut lexer = Lexer { source, offset: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_whitespace();
        let offset = lexer.offset as u32;
        let kind = lexer.token_kind()?;
        let is_end = kind == TokenKind::End;
        tokens.push(Token { offset, kind });
        if is_end {
            return Ok(tokens);
        }
    }
}

struct Lexer<'a> {
    source: &'a str,
    offset: usize,
}

impl Lexer<'_> {
    fn rest(&self) -> &str {
        &self.source[self.offset..]
    }

    fn issue<T>(&self, offset: usize, message: impl Into<String>) -> Result<T, Issue> {
        Err((offset as u32, message.into()))
    }

    fn skip_whitespace(&mut self) {
        loop {
            let rest = self.rest();
            let blank = rest.len() - rest.trim_start_matches([' ', '\t', '\r', '\n', '\x0c']).len();
            self.offset += blank;
            if !self.rest().starts_with("//") {
                return;
            }
            self.offset += self.rest().find('\n').unwrap_or(self.rest().len());
        }
    }

    fn token_kind(&mut self) -> Result<TokenKind, Issue> {
        let rest = self.rest();
        let Some(first) = rest.chars().next() else {
            return Ok(TokenKind::End);
        };
        let second = rest[first.len_utf8()..].chars().next();
        if first.is_ascii_digit() || first == '.' && second.is_some_and(|c| c.is_ascii_digit()) {
            return self.number();
        }
        if let Some(prefix) = string_prefix(rest) {
            return self.string(prefix);
        }
        if first.is_ascii_alphabetic() || first == '_' {
            return Ok(self.name());
        }
        if first == '`' {
            return self.quoted();
        }
        match PUNCTUATION.iter().find(|sign| rest.starts_with(**sign)) {
            Some(sign) => {
                self.offset += sign.len();
                Ok(TokenKind::Punct(sign))
            }
            None => self
                .issue(self.offset, format!("Syntax error: token recognition error at: '{first}'")),
        }
    }

    fn name(&mut self) -> TokenKind {
        let rest = self.rest();
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let name = &rest[..end];
        let token_kind = match name {
            "true" => TokenKind::Literal(LiteralToken(Literal::Bool(true))),
            "false" => TokenKind::Literal(LiteralToken(Literal::Bool(false))),
            "null" => TokenKind::Literal(LiteralToken(Literal::Null)),
            "in" => TokenKind::Punct("in"),
            name => TokenKind::Name(name.into()),
        };
        self.offset += end;
        token_kind
    }

    fn quoted(&mut self) -> Result<TokenKind, Issue> {
        let rest = &self.rest()[1..];
        let allowed = |c: char| c.is_ascii_alphanumeric() || "_.-/ ".contains(c);
        match rest.find('`') {
            Some(end) if end > 0 && rest[..end].chars().all(allowed) => {
                let token_kind = TokenKind::Quoted(rest[..end].into());
                self.offset += end + 2;
                Ok(token_kind)
            }
            _ => self.issue(self.offset, "Syntax error: token recognition error at: '`'"),
        }
    }

    fn number(&mut self) -> Result<TokenKind, Issue> {
        let start = self.offset;
        let rest = self.rest();
        let hex = rest.strip_prefix("0x").or_else(|| rest.strip_prefix("0X"));
        let (literal, length) = match hex {
            Some(digits) => {
                let end = end_of(digits, |c| c.is_ascii_hexdigit());
                let value = u64::from_str_radix(&digits[..end], 16).ok();
                self.integer(value, &digits[end..], end + 2)
            }
            None => self.decimal(rest),
        };
        self.offset += length;
        match literal {
            Some(literal) => Ok(TokenKind::Literal(LiteralToken(literal))),
            None => {
                let text = &self.source[start..self.offset];
                self.issue(start, format!("invalid int literal '{text}'"))
            }
        }
    }

    fn decimal(&self, rest: &str) -> (Option<Literal>, usize) {
        let whole = end_of(rest, |c| c.is_ascii_digit());
        let mut end = whole;
        if let Some(fraction) = rest[end..].strip_prefix('.') {
            let digits = end_of(fraction, |c| c.is_ascii_digit());
            if digits > 0 {
                end += 1 + digits;
            }
        }
        if let Some(exponent) = rest[end..].strip_prefix(['e', 'E']) {
            let sign = usize::from(exponent.starts_with(['+', '-']));
            let digits = end_of(&exponent[sign..], |c| c.is_ascii_digit());
            if digits > 0 {
                end += 1 + sign + digits;
            }
        }
        if end == whole {
            return self.integer(rest[..end].parse().ok(), &rest[end..], end);
        }
        (rest[..end].parse().ok().map(Literal::Double), end)
    }

    /// An integer literal. Its magnitude may be 2^63 after a minus sign, because
    /// -9223372036854775808 is a valid int.
    fn integer(&self, value: Option<u64>, after: &str, end: usize) -> (Option<Literal>, usize) {
        if after.starts_with(['u', 'U']) {
            return (value.map(Literal::Uint), end + 1);
        }
        let is_negated = self.source[..self.offset].ends_with('-');
        let value = value.and_then(|value| match i64::try_from(value) {
            Ok(value) => Some(value),
            Err(_) if is_negated && value == 1 << 63 => Some(i64::MIN),
            Err(_) => None,
        });
        (value.map(Literal::Int), end)
    }

    fn string(&mut self, prefix: Prefix) -> Result<TokenKind, Issue> {
        let start = self.offset;
        let body = self.offset + prefix.length + prefix.quote.len();
        let mut offset = body;
        let mut text = Vec::new();
        loop {
            let rest = &self.source[offset..];
            if rest.starts_with(prefix.quote) {
                self.offset = offset + prefix.quote.len();
                return self.string_literal(start, &prefix, text);
            }
            let Some(c) = rest.chars().next() else {
                return self.issue(start, "Syntax error: unterminated string");
            };
            if matches!(c, '\n' | '\r') && prefix.quote.len() == 1 {
                return self.issue(start, "Syntax error: unterminated string");
            }
            offset += c.len_utf8();
            if c == '\\' && !prefix.is_raw {
                let escaped = escape(&self.source[offset..], prefix.is_bytes, &mut text);
                let Some(length) = escaped else {
                    return self.issue(start, "Syntax error: invalid escape sequence");
                };
                offset += length;
            } else {
                let mut buffer = [0; 4];
                text.extend_from_slice(c.encode_utf8(&mut buffer).as_bytes());
            }
        }
    }

    fn string_literal(
        &self,
        start: usize,
        prefix: &Prefix,
        text: Vec<u8>,
    ) -> Result<TokenKind, Issue> {
        let literal = if prefix.is_bytes {
            Literal::Bytes(text.into())
        } else {
            match String::from_utf8(text) {
                Ok(text) => Literal::String(text.into()),
                Err(_) => return self.issue(start, "Syntax error: invalid unicode code point"),
            }
        };
        Ok(TokenKind::Literal(LiteralToken(literal)))
    }
}

fn end_of(text: &str, is_part: impl Fn(char) -> bool) -> usize {
    text.find(|c| !is_part(c)).unwrap_or(text.len())
}

struct Prefix {
    length: usize,
    quote: &'static str,
    is_raw: bool,
    is_bytes: bool,
}

/// The prefix and opening quote of the string literal at the start of `rest`, if there is one.
fn string_prefix(rest: &str) -> Option<Prefix> {
    let length = end_of(rest, |c| "rRbB".contains(c));
    let (letters, body) = rest.split_at(length.min(2));
    let quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| body.starts_with(quote))?;
    let letters = letters.to_ascii_lowercase();
    if matches!(letters.as_str(), "rr" | "bb") {
        return None;
    }
    Some(Prefix {
        length: letters.len(),
        quote,
        is_raw: letters.contains('r'),
        is_bytes: letters.contains('b'),
    })
}

/// Appends the decoded escape sequence, and returns its length after the backslash.
fn escape(rest: &str, is_bytes: bool, text: &mut Vec<u8>) -> Option<usize> {
    let c = rest.chars().next()?;
    let simple = match c {
        'a' => Some(7),
        'b' => Some(8),
        'f' => Some(12),
        'n' => Some(b'\n'),
        'r' => Some(b'\r'),
        't' => Some(b'\t'),
        'v' => Some(11),
        '\\' | '?' | '"' | '\'' | '`' => Some(c as u8),
        _ => None,
    };
    if let Some(byte) = simple {
        text.push(byte);
        return Some(1);
    }
    let (radix, from, n_digits) = match c {
        'x' | 'X' => (16, 1, 2),
        'u' if !is_bytes => (16, 1, 4),
        'U' if !is_bytes => (16, 1, 8),
        '0'..='3' => (8, 0, 3),
        _ => return None,
    };
    let digits = rest.get(from..from + n_digits)?;
    if !digits.chars().all(|c| c.is_digit(radix)) {
        return None;
    }
    let value = u32::from_str_radix(digits, radix).ok()?;
    if is_bytes {
        text.push(u8::try_from(value).ok()?);
    } else {
        let mut buffer = [0; 4];
        let c = char::from_u32(value)?;
        text.extend_from_slice(c.encode_utf8(&mut buffer).as_bytes());
    }
    Some(from + n_digits)
}
