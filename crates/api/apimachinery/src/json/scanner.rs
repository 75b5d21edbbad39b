//! Reads compact JSON, as `serde_json` writes it, without building values.
//!
//! Other spellings are declined, even valid ones: white space, needless escapes, and numbers that
//! would be printed differently. So accepted text is identical to its serialized tree, and can be
//! copied wherever a value would be serialized.

use kontiki_base::limits::NESTING_DEPTH;
use serde_json::Value;

/// `serde_json` does not parse an object that starts with this key as an object.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// The input has to be parsed as a tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Declined;

pub(crate) struct Scanner<'a> {
    json: &'a str,
    position: usize,
    depth: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(json: &'a str) -> Self {
        Self { json, position: 0, depth: 0 }
    }

    /// The number of objects and arrays that are open.
    pub fn depth(&self) -> usize {
        self.depth
    }

    pub fn is_at_end(&self) -> bool {
        self.position == self.json.len()
    }

    /// The number of bytes that have been read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The input that has not been read yet.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        &self.json.as_bytes()[self.position..]
    }

    #[inline]
    pub fn peek(&self) -> Result<u8, Declined> {
        self.json.as_bytes().get(self.position).copied().ok_or(Declined)
    }

    /// Moves past a value that is known to come next, and to have this length.
    #[inline]
    pub fn skip_known(&mut self, n_bytes: usize) {
        self.position += n_bytes;
    }

    /// Consumes `byte` if it comes next.
    #[inline]
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Ok(byte);
        self.position += usize::from(is_next);
        is_next
    }

    #[inline]
    fn require(&mut self, byte: u8) -> Result<(), Declined> {
        self.eat(byte).then_some(()).ok_or(Declined)
    }

    /// Enters an object or an array. Returns false, and leaves it again, if it is empty.
    #[inline]
    pub fn open(&mut self, opening: u8, closing: u8) -> Result<bool, Declined> {
        self.require(opening)?;
        if self.depth == NESTING_DEPTH {
            return Err(Declined);
        }
        let has_items = !self.eat(closing);
        self.depth += usize::from(has_items);
        Ok(has_items)
    }

    /// Moves to the next member or item. Returns false, and leaves the object or array, after the
    /// last one.
    #[inline]
    pub fn advance(&mut self, closing: u8) -> Result<bool, Declined> {
        if self.eat(b',') {
            return Ok(true);
        }
        self.require(closing)?;
        self.depth -= 1;
        Ok(false)
    }

    /// Reads a member's name and the colon.
    #[inline]
    pub fn key(&mut self) -> Result<Text<'a>, Declined> {
        let key = self.string()?;
        self.require(b':')?;
        (key.raw != RESERVED_KEY).then_some(key).ok_or(Declined)
    }

    /// Like `key`, for objects whose members have to be sorted by name, as in a tree, and without
    /// duplicates.
    #[inline]
    pub fn sorted_key(&mut self, previous: &mut Option<Text<'a>>) -> Result<Text<'a>, Declined> {
        let key = self.key()?;
        match previous.replace(key) {
            Some(previous) if !previous.precedes(key) => Err(Declined),
            _ => Ok(key),
        }
    }

    #[inline]
    pub fn string(&mut self) -> Result<Text<'a>, Declined> {
        self.require(b'"')?;
        let start = self.position;
        let mut is_escaped = false;
        loop {
            self.position += unescaped_prefix(self.rest());
            if self.eat(b'"') {
                let raw = &self.json[start..self.position - 1];
                return Ok(Text { raw, is_escaped });
            }
            self.position += unescape(self.rest()).ok_or(Declined)?.1;
            is_escaped = true;
        }
    }

    pub fn integer(&mut self) -> Result<i64, Declined> {
        parse_integer(self.number()).ok_or(Declined)
    }

    fn number(&mut self) -> &'a str {
        let start = self.position;
        while let Ok(b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E') = self.peek() {
            self.position += 1;
        }
        &self.json[start..self.position]
    }

    pub fn literal(&mut self, word: &str) -> Result<(), Declined> {
        if !self.rest().starts_with(word.as_bytes()) {
            return Err(Declined);
        }
        self.position += word.len();
        Ok(())
    }

    /// Reads any value. Returns its text, which is exactly what printing its tree would give.
    pub fn canonical(&mut self) -> Result<&'a str, Declined> {
        let start = self.position;
        self.skip()?;
        Ok(&self.json[start..self.position])
    }

    /// Returns the text of a member's value or of an item. Unlike `canonical`, this only finds the
    /// end of the value, and does not check what it contains.
    pub fn unchecked(&mut self) -> Result<&'a str, Declined> {
        let start = self.position;
        let mut depth = 0_usize;
        loop {
            match self.peek()? {
                b'"' => {
                    self.string()?;
                    continue;
                }
                b',' | b'}' | b']' if depth == 0 => return Ok(&self.json[start..self.position]),
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            self.position += 1;
        }
    }

    fn skip(&mut self) -> Result<(), Declined> {
        match self.peek()? {
            b'{' => {
                let mut has_more = self.open(b'{', b'}')?;
                let mut previous = None;
                while has_more {
                    self.sorted_key(&mut previous)?;
                    // Most values in managed fields are empty objects, so they are skipped without
                    // a recursive call.
                    if self.depth < NESTING_DEPTH && self.rest().starts_with(b"{}") {
                        self.position += 2;
                    } else {
                        self.skip()?;
                    }
                    has_more = self.advance(b'}')?;
                }
                Ok(())
            }
            b'[' => {
                let mut has_more = self.open(b'[', b']')?;
                while has_more {
                    self.skip()?;
                    has_more = self.advance(b']')?;
                }
                Ok(())
            }
            b'"' => self.string().map(drop),
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            _ => is_canonical_number(self.number()).then_some(()).ok_or(Declined),
        }
    }
}

/// The content of a JSON string.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a> {
    /// The text between the quotes, with its escapes.
    pub raw: &'a str,
    is_escaped: bool,
}

impl<'a> Text<'a> {
    /// The string, provided that it has no escapes.
    pub fn plain(self) -> Result<&'a str, Declined> {
        (!self.is_escaped).then_some(self.raw).ok_or(Declined)
    }

    /// Appends the string without its escapes.
    pub fn write_unescaped(self, out: &mut Vec<u8>) {
        let mut rest = self.raw.as_bytes();
        loop {
            let (plain, tail) = rest.split_at(unescaped_prefix(rest));
            out.extend_from_slice(plain);
            let Some((byte, length)) = unescape(tail) else {
                break;
            };
            out.push(byte);
            rest = &tail[length..];
        }
    }

    #[inline]
    fn precedes(self, other: Self) -> bool {
        if !self.is_escaped && !other.is_escaped {
            return self.raw < other.raw;
        }
        // The keys of list items in managed fields have escapes, and long common beginnings.
        let own = self.raw.as_bytes();
        let other = other.raw.as_bytes();
        let n_common = own.iter().zip(other).take_while(|(a, b)| a == b).count();
        let start = if may_end_within_escape(&own[..n_common]) { 0 } else { n_common };
        unescaped(&own[start..]).lt(unescaped(&other[start..]))
    }
}

/// Whether `text` may end in the middle of an escape, the longest of which is `\u00XX`.
fn may_end_within_escape(text: &[u8]) -> bool {
    matches!(
        text,
        [.., b'\\']
            | [.., b'\\', b'u']
            | [.., b'\\', b'u', _]
            | [.., b'\\', b'u', _, _]
            | [.., b'\\', b'u', _, _, _]
    )
}

fn unescaped(mut rest: &[u8]) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let (byte, length) = unescape(rest).or_else(|| Some((*rest.first()?, 1)))?;
        rest = &rest[length..];
        Some(byte)
    })
}

/// The number of bytes before the first quote, backslash or control character.
#[inline]
pub(super) fn unescaped_prefix(bytes: &[u8]) -> usize {
    const fn repeated(byte: u8) -> u64 {
        u64::from_le_bytes([byte; 8])
    }
    let mut rest = bytes;
    while let Some((word, tail)) = rest.split_first_chunk() {
        // A subtraction sets the top bit of an ASCII byte if the byte is too small. The borrow can
        // only cause false matches after the first real one.
        let word = u64::from_le_bytes(*word);
        let equals = |byte: u8| (word ^ repeated(byte)).wrapping_sub(repeated(1));
        let found = equals(b'"') | equals(b'\\') | word.wrapping_sub(repeated(b' '));
        let found = found & !word & repeated(0x80);
        if found != 0 {
            return bytes.len() - rest.len() + found.trailing_zeros() as usize / 8;
        }
        rest = tail;
    }
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | 0..b' ');
    bytes.len() - rest.len() + rest.iter().position(is_special).unwrap_or(rest.len())
}

/// Decodes the escape that `bytes` start with, if `serde_json` writes it like that. Returns its
/// byte and its length.
#[inline]
fn unescape(bytes: &[u8]) -> Option<(u8, usize)> {
    let byte = match *bytes.strip_prefix(b"\\")? {
        [byte @ (b'"' | b'\\'), ..] => byte,
        [b'b', ..] => 0x08,
        [b't', ..] => b'\t',
        [b'n', ..] => b'\n',
        [b'f', ..] => 0x0c,
        [b'r', ..] => b'\r',
        [b'u', b'0', b'0', high @ (b'0' | b'1'), low, ..] => {
            let low = match low {
                b'0'..=b'9' => low - b'0',
                b'a'..=b'f' => low - b'a' + 10,
                _ => return None,
            };
            let byte = (high - b'0') * 16 + low;
            let has_short_form = matches!(byte, 0x08 | b'\t' | b'\n' | 0x0c | b'\r');
            return (!has_short_form).then_some((byte, 6));
        }
        _ => return None,
    };
    Some((byte, 2))
}

/// Parses an integer without a plus sign or leading zeros. `-0` is a float for `serde_json`.
fn parse_integer(text: &str) -> Option<i64> {
    match text.as_bytes() {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => text.parse().ok(),
        _ => None,
    }
}

fn is_canonical_number(text: &str) -> bool {
    parse_integer(text).is_some()
        || serde_json::from_str::<Value>(text)
            .and_then(|number| serde_json::to_string(&number))
            .is_ok_and(|printed| printed == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_like_their_unescaped_text() {
        let pieces = ["", "\u{1}", "\u{b}", "\u{1f}", "\n", "\t", "\"", "#", "\\", "u", "é"];
        let keys: Vec<(String, String)> = pieces
            .iter()
            .flat_map(|first| pieces.map(|second| format!("{first}{second}")))
            .map(|key| (serde_json::to_string(&key).unwrap(), key))
            .collect();
        for (json, key) in &keys {
            for (other_json, other_key) in &keys {
                let text = Scanner::new(json).string().unwrap();
                let other = Scanner::new(other_json).string().unwrap();
                assert_eq!(text.precedes(other), key < other_key, "{json} and {other_json}");
            }
        }
    }
}
