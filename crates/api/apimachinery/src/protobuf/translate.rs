//! Translates serialized JSON to a message in one pass, without building a tree.
//!
//! The result is the same as that of `encode`, byte for byte. The translator declines input for
//! which this guarantee would take extra work: anything that `encode` rejects, duplicate members,
//! unsorted maps, and the spellings that `Scanner` does not read. Stored objects have none of
//! these. For declined input, the caller parses a tree and calls `encode`, which is also the only
//! source of error messages.
//!
//! The members of JSON objects are sorted by name, but the fields of a protobuf message are sorted
//! by number. So fields are encoded as they come, and rearranged in the output when their message
//! ends. For pods, recently translated values are copied from a cache (`recent`).

mod recent;

use std::cell::RefCell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use self::recent::RecentValues;
use super::field_index::MAX_FIELDS;
use super::table::{Content, Field, Label, Message};
use super::wire::Writer as _;
use super::{Encoder, LIST_ITEMS, RAW, encode, special, timestamp, write_tail};
use crate::json::scanner::{Declined, Scanner, Text};

/// Room for an envelope with the longest names of a type.
const ENVELOPE_BYTES: usize = 128;

thread_local! {
    /// One cache per thread, so that lists and watches need neither a lock nor a cache of their
    /// own.
    static RECENT: RefCell<RecentValues> = RefCell::default();
}

/// Like [`encode`](super::encode()), but faster, for compact JSON such as a stored object. Returns
/// `None` if the JSON is invalid or unusual; the caller then has to parse it and encode the tree.
pub fn translate(json: &[u8]) -> Option<Vec<u8>> {
    let json = str::from_utf8(json).ok()?;
    let (api_version, kind) = type_meta(json).ok()?;
    let encoder = Encoder::new(api_version, kind).ok()?;
    let mut out = Vec::with_capacity(json.len() + ENVELOPE_BYTES);
    encoder.write_type(&mut out);
    let n_type_members = translate_root(json, encoder.message, RAW, &mut out).ok()?;
    write_tail(&mut out);
    // A later duplicate would replace the type that `type_meta` has found.
    (n_type_members == 2).then_some(out)
}

impl Encoder {
    /// Like [`Self::write_item`], for compact JSON. Returns the number of bytes that it has
    /// appended. As with [`translate()`], `None` means that the item has to be encoded from a tree;
    /// nothing is appended then.
    pub fn translate_item(&self, json: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let start = out.len();
        translate_root(str::from_utf8(json).ok()?, self.message, LIST_ITEMS, out).ok()?;
        Some(out.len() - start)
    }
}

/// Appends the whole input as field `number`, or nothing. Returns the number of its members called
/// `apiVersion` or `kind`.
fn translate_root(
    json: &str,
    message: &'static Message,
    number: u32,
    out: &mut Vec<u8>,
) -> Result<usize, Declined> {
    RECENT.with_borrow_mut(|recent| {
        let mut translator = Translator {
            scanner: Scanner::new(json),
            recent,
            uses_recent: message.name == "Pod",
            n_type_members: 0,
        };
        out.try_delimited(number, |out| {
            translator.message(message, out)?;
            translator.scanner.is_at_end().then_some(()).ok_or(Declined)
        })?;
        Ok(translator.n_type_members)
    })
}

/// Finds `apiVersion` and `kind`, which are among the first members of most objects.
fn type_meta(json: &str) -> Result<(&str, &str), Declined> {
    let mut scanner = Scanner::new(json);
    let mut api_version = None;
    let mut kind = None;
    let mut has_more = scanner.open(b'{', b'}')?;
    while has_more {
        match scanner.key()?.raw {
            "apiVersion" => api_version = Some(scanner.string()?.plain()?),
            "kind" => kind = Some(scanner.string()?.plain()?),
            _ => {
                scanner.canonical()?;
            }
        }
        if let Some(found) = api_version.zip(kind) {
            return Ok(found);
        }
        has_more = scanner.advance(b'}')?;
    }
    Err(Declined)
}

struct Translator<'a> {
    scanner: Scanner<'a>,
    recent: &'a mut RecentValues,
    /// Whether to use the cache, which is only true for pods. Other kinds may hold credentials,
    /// even in their annotations. A cached credential would outlive its object, and could leak
    /// through the time that a comparison with another client's text takes.
    uses_recent: bool,
    /// The number of members called `apiVersion` or `kind` in the outermost object.
    n_type_members: usize,
}

impl Translator<'_> {
    fn message(&mut self, message: &'static Message, out: &mut Vec<u8>) -> Result<(), Declined> {
        if !self.scanner.open(b'{', b'}')? {
            return Ok(());
        }
        let index = message.index();
        let mut encoded = EncodedFields::new(out.len());
        loop {
            let name = self.scanner.key()?.raw;
            if self.scanner.depth() == 1 && matches!(name, "apiVersion" | "kind") {
                self.n_type_members += 1;
            }
            if let Some((rank, field)) = index.find(name) {
                let start = out.len();
                self.field(field, out)?;
                encoded.add(rank, start, out.len())?;
            } else {
                self.scanner.canonical()?;
            }
            if !self.scanner.advance(b'}')? {
                break;
            }
        }
        if index.has_inlined || !encoded.is_sorted {
            let end = out.len();
            encoded.append_in_order(message.fields(), out);
            out.drain(encoded.base..end);
        }
        Ok(())
    }

    fn field(&mut self, field: &'static Field, out: &mut Vec<u8>) -> Result<(), Declined> {
        match (self.scanner.peek()?, &field.content) {
            (b'n', _) => self.scanner.literal("null"),
            (b'{' | b'[', _) | (b'"', Content::Time) if self.uses_recent => {
                self.copy_or_read_field(field, out)
            }
            _ => self.read_field(field, out),
        }
    }

    fn copy_or_read_field(
        &mut self,
        field: &'static Field,
        out: &mut Vec<u8>,
    ) -> Result<(), Declined> {
        let input = self.scanner.rest();
        let depth = self.scanner.depth();
        if let Some(known) = self.recent.find(field, depth, input) {
            out.extend_from_slice(&known.encoded);
            self.scanner.skip_known(known.json.len());
            return Ok(());
        }
        let start = out.len();
        self.read_field(field, out)?;
        let json = &input[..input.len() - self.scanner.rest().len()];
        self.recent.insert(field, depth, json, &out[start..]);
        Ok(())
    }

    fn read_field(&mut self, field: &'static Field, out: &mut Vec<u8>) -> Result<(), Declined> {
        match field.label {
            Label::One => self.value(field, field.number, out)?,
            Label::List => {
                let mut has_more = self.scanner.open(b'[', b']')?;
                while has_more {
                    self.value(field, field.number, out)?;
                    has_more = self.scanner.advance(b']')?;
                }
            }
            Label::Map => {
                let mut has_more = self.scanner.open(b'{', b'}')?;
                let mut previous = None;
                while has_more {
                    let key = self.scanner.sorted_key(&mut previous)?;
                    out.try_delimited(field.number, |out| {
                        write_text(key, 1, out);
                        self.value(field, 2, out)
                    })?;
                    has_more = self.scanner.advance(b'}')?;
                }
            }
        }
        Ok(())
    }

    fn value(
        &mut self,
        field: &'static Field,
        number: u32,
        out: &mut Vec<u8>,
    ) -> Result<(), Declined> {
        let scanner = &mut self.scanner;
        match (&field.content, scanner.peek()?) {
            (Content::String, b'"') => write_text(scanner.string()?, number, out),
            (Content::Message(inner), b'{') => {
                out.try_delimited(number, |out| self.message(inner, out))?;
            }
            (Content::Bool, b't') => {
                scanner.literal("true")?;
                out.varint(number, 1);
            }
            (Content::Bool, b'f') => {
                scanner.literal("false")?;
                out.varint(number, 0);
            }
            (Content::Int32 | Content::Int64, b'-' | b'0'..=b'9') => {
                out.varint(number, scanner.integer()? as u64);
            }
            (Content::Bytes, b'"') => {
                let text = scanner.string()?.plain()?;
                out.try_delimited(number, |out| STANDARD.decode_vec(text, out))
                    .map_err(|_| Declined)?;
            }
            (Content::Quantity, b'"') => {
                let text = scanner.string()?;
                out.delimited(number, |out| write_text(text, 1, out));
            }
            (Content::IntOrString, b'"') => {
                let text = scanner.string()?;
                out.delimited(number, |out| {
                    out.varint(1, special::STRING);
                    out.varint(2, 0);
                    write_text(text, 3, out);
                });
            }
            (Content::IntOrString, b'-' | b'0'..=b'9') => {
                let int = scanner.integer()?;
                out.delimited(number, |out| {
                    out.varint(1, special::INT);
                    out.varint(2, int as u64);
                    out.bytes(3, b"");
                });
            }
            (Content::Time | Content::MicroTime, b'"') => {
                let time = timestamp::parse(scanner.string()?.plain()?).map_err(|_| Declined)?;
                out.delimited(number, |out| time.write(&field.content, out));
            }
            (Content::Json, b'{') => {
                let text = scanner.canonical()?;
                out.delimited(number, |out| out.bytes(1, text.as_bytes()));
            }
            // Other values are rare, and are encoded from a tree: nulls in lists and maps,
            // durations, parts of CustomResourceDefinitions.
            _ => {
                let value = serde_json::from_str(scanner.canonical()?).map_err(|_| Declined)?;
                encode::encode_value(field, number, &value, out).map_err(|_| Declined)?;
            }
        }
        Ok(())
    }
}

/// Appends a string as field `number`.
#[inline]
fn write_text(text: Text<'_>, number: u32, out: &mut Vec<u8>) {
    match text.plain() {
        Ok(plain) => out.bytes(number, plain.as_bytes()),
        Err(Declined) => out.delimited(number, |out| text.write_unescaped(out)),
    }
}

/// The positions of one message's fields in the output.
struct EncodedFields {
    /// The position of the message.
    base: usize,
    /// One bit for the rank of each field that was found.
    ranks: u64,
    /// The start and end of each field by rank, relative to `base`.
    spans: [(u32, u32); MAX_FIELDS],
    /// Whether the fields were found in the order of their ranks.
    is_sorted: bool,
    /// The first rank that `append_in_order` has not passed yet.
    next_rank: usize,
}

impl EncodedFields {
    fn new(base: usize) -> Self {
        Self { base, ranks: 0, spans: [(0, 0); MAX_FIELDS], is_sorted: true, next_rank: 0 }
    }

    fn add(&mut self, rank: usize, start: usize, end: usize) -> Result<(), Declined> {
        let bit = 1_u64 << rank;
        if self.ranks & bit != 0 {
            return Err(Declined);
        }
        self.is_sorted &= self.ranks < bit;
        self.ranks |= bit;
        let offset = |position: usize| u32::try_from(position - self.base).map_err(|_| Declined);
        self.spans[rank] = (offset(start)?, offset(end)?);
        Ok(())
    }

    /// Appends a copy of each field, wrapped in its inlined message if it has one. An empty inlined
    /// message is omitted.
    fn append_in_order(&mut self, fields: &[Field], out: &mut Vec<u8>) {
        for field in fields {
            if self.ranks == 0 {
                return;
            }
            if let Content::Inline(inner) = &field.content {
                let before = out.len();
                let mut is_empty = true;
                out.delimited(field.number, |out| {
                    let start = out.len();
                    self.append_in_order(inner, out);
                    is_empty = out.len() == start;
                });
                if is_empty {
                    out.truncate(before);
                }
                continue;
            }
            let bit = 1_u64 << self.next_rank;
            if self.ranks & bit != 0 {
                let (start, end) = self.spans[self.next_rank];
                out.extend_from_within(self.base + start as usize..self.base + end as usize);
                self.ranks &= !bit;
            }
            self.next_rank += 1;
        }
    }
}

#[cfg(test)]
mod tests;
