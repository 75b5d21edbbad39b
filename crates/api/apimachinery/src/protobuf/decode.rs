//! Decodes a message into the JSON tree that Go would encode for it.
//!
//! Fields that are not in the table are skipped. Zero values that Go's JSON omits are omitted here
//! too, so that later steps (strict checks, defaulting, managed fields) see the same tree as for a
//! JSON body.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_base::limits::REQUEST_BYTES;
use serde_json::{Map, Number, Value};

use super::table::{Content, Field, Label, Message};
use super::wire::{Raw, Reader};
use super::{Error, special};
use crate::size::MAX_OBJECTS;

/// Maximum number of values in a tree: as many as the largest JSON body could hold. Protobuf needs
/// fewer bytes per value (one for a packed number), so the request size alone is not enough of a
/// limit.
const MAX_VALUES: usize = REQUEST_BYTES / 2;

/// Decodes one object, and counts its size against the limits.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    n_values: usize,
    /// Messages that have fields.
    n_objects: usize,
}

impl Decoder {
    /// Adds a message's fields to `into`. By the specification, a message that is sent in several
    /// parts is merged.
    pub fn message(
        &mut self,
        message: &'static Message,
        bytes: &[u8],
        depth: usize,
        into: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let was_empty = into.is_empty();
        self.fields(message.fields(), bytes, depth, into)?;
        self.n_objects += usize::from(was_empty && !into.is_empty());
        if self.n_objects > MAX_OBJECTS {
            return Err(Error::new(format!("more than {MAX_OBJECTS} messages")));
        }
        Ok(())
    }

    /// Decodes a message into a new JSON object.
    pub fn value(
        &mut self,
        message: &'static Message,
        bytes: &[u8],
        depth: usize,
    ) -> Result<Value, Error> {
        let mut fields = Map::new();
        self.message(message, bytes, descend(depth)?, &mut fields)?;
        Ok(fields.into())
    }

    fn fields(
        &mut self,
        fields: &'static [Field],
        bytes: &[u8],
        depth: usize,
        into: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let mut reader = Reader::new(bytes);
        while let Some((number, raw)) = reader.next()? {
            let Ok(index) = fields.binary_search_by_key(&number, |field| field.number) else {
                continue;
            };
            let field = &fields[index];
            match field.label {
                Label::One => self.decode_single(field, raw, depth, into)?,
                Label::List => self.decode_list(field, raw, depth, into)?,
                Label::Map => self.decode_map_entry(field, raw, depth, into)?,
            }
        }
        Ok(())
    }

    fn decode_single(
        &mut self,
        field: &'static Field,
        raw: Raw<'_>,
        depth: usize,
        into: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        match field.content {
            Content::Inline(ref fields) => {
                return self.fields(fields, raw.bytes("inlined")?, depth, into);
            }
            Content::Message(message) => {
                let bytes = raw.bytes(field.name)?;
                self.count()?;
                let value = into.entry(field.name).or_insert_with(|| Map::new().into());
                if let Value::Object(fields) = value {
                    self.message(message, bytes, descend(depth)?, fields)?;
                }
                return Ok(());
            }
            _ => {}
        }
        let value = self.content(field, raw, depth)?;
        if value.is_null() || (!field.keeps_zero && is_zero(&field.content, &value)) {
            into.remove(field.name);
        } else {
            into.insert(field.name.to_owned(), value);
        }
        Ok(())
    }

    fn decode_list(
        &mut self,
        field: &'static Field,
        raw: Raw<'_>,
        depth: usize,
        into: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let depth = descend(depth)?;
        let Value::Array(items) = field_mut(into, field.name, || Value::Array(Vec::new())) else {
            return Ok(());
        };
        let packed = match raw {
            Raw::Bytes(bytes) if is_packable(&field.content) => bytes,
            _ => {
                items.push(self.content(field, raw, depth)?);
                return Ok(());
            }
        };
        let mut packed = Reader::new(packed);
        while !packed.is_empty() {
            let raw = match field.content {
                Content::Double => Raw::Fixed64(u64::from_le_bytes(packed.fixed()?)),
                _ => Raw::Varint(packed.varint()?),
            };
            items.push(self.content(field, raw, depth)?);
        }
        Ok(())
    }

    /// Decodes a map entry: a message with the key in field 1 and the value in field 2, both
    /// optional.
    fn decode_map_entry(
        &mut self,
        field: &'static Field,
        raw: Raw<'_>,
        depth: usize,
        into: &mut Map<String, Value>,
    ) -> Result<(), Error> {
        let depth = descend(depth)?;
        let mut key = String::new();
        let mut value = None;
        let mut entry = Reader::new(raw.bytes(field.name)?);
        while let Some((number, raw)) = entry.next()? {
            match number {
                1 => key = raw.text(field.name)?,
                2 => value = Some(raw),
                _ => {}
            }
        }
        let value = self.content(field, value.unwrap_or_else(|| empty(&field.content)), depth)?;
        if let Value::Object(entries) = field_mut(into, field.name, || Map::new().into()) {
            entries.insert(key, value);
        }
        Ok(())
    }

    /// Decodes one value of a field. Returns null where Go's JSON has null.
    fn content(
        &mut self,
        field: &'static Field,
        raw: Raw<'_>,
        depth: usize,
    ) -> Result<Value, Error> {
        self.count()?;
        let name = field.name;
        Ok(match field.content {
            Content::String => raw.text(name)?.into(),
            Content::Bool => (raw.varint(name)? != 0).into(),
            // Go truncates values that do not fit.
            Content::Int32 => (raw.varint(name)? as i32).into(),
            Content::Int64 => (raw.varint(name)? as i64).into(),
            Content::Double => number(raw.double(name)?, name)?,
            Content::Bytes => STANDARD.encode(raw.bytes(name)?).into(),
            Content::Message(message) => self.value(message, raw.bytes(name)?, depth)?,
            Content::Inline(_) => return Err(Error::new("an inlined message in a list")),
            ref other => special::read(self, other, name, raw.bytes(name)?, depth)?,
        })
    }

    /// Counts one value against `MAX_VALUES`.
    pub fn count(&mut self) -> Result<(), Error> {
        self.n_values += 1;
        if self.n_values > MAX_VALUES {
            return Err(Error::new(format!("more than {MAX_VALUES} values")));
        }
        Ok(())
    }
}

/// The value of a repeated field, which is created at its first occurrence. Unlike `Map::entry`,
/// this does not allocate the name each time.
fn field_mut<'a>(
    into: &'a mut Map<String, Value>,
    name: &str,
    make: impl FnOnce() -> Value,
) -> &'a mut Value {
    if !into.contains_key(name) {
        into.insert(name.to_owned(), make());
    }
    &mut into[name]
}

/// The remaining depth one level further down.
pub(super) fn descend(depth: usize) -> Result<usize, Error> {
    depth.checked_sub(1).ok_or_else(|| {
        let limit = kontiki_base::limits::NESTING_DEPTH;
        Error::new(format!("nested deeper than {limit}"))
    })
}

fn is_packable(content: &Content) -> bool {
    matches!(content, Content::Bool | Content::Int32 | Content::Int64 | Content::Double)
}

fn is_zero(content: &Content, value: &Value) -> bool {
    match content {
        Content::String | Content::Bytes => value == "",
        Content::Bool => value == false,
        Content::Int32 | Content::Int64 => value == 0,
        Content::Double => value.as_f64() == Some(0.0),
        _ => false,
    }
}

/// The encoded zero value, for a map entry without a value.
fn empty(content: &Content) -> Raw<'static> {
    match content {
        Content::Bool | Content::Int32 | Content::Int64 => Raw::Varint(0),
        Content::Double => Raw::Fixed64(0),
        _ => Raw::Bytes(&[]),
    }
}

/// A floating-point number as Go's JSON writes it: whole numbers have no fraction.
fn number(value: f64, name: &str) -> Result<Value, Error> {
    /// Above this, not every integer is representable as a double.
    const EXACT: f64 = (1_u64 << 53) as f64;
    if value.fract() == 0.0 && value.abs() <= EXACT {
        return Ok((value as i64).into());
    }
    Number::from_f64(value)
        .map(Value::Number)
        .ok_or_else(|| Error::new(format!("{name}: {value} cannot be represented in JSON")))
}
