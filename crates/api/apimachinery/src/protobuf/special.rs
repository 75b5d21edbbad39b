//! Messages whose JSON is not an object with their fields: quantities, times, integer-or-string,
//! raw JSON, and the unions in schemas of custom resources.

use kontiki_base::limits::NESTING_DEPTH;
use serde_json::Value;

use super::decode::{Decoder, descend};
use super::table::{self, Content};
use super::wire::{Reader, Writer as _};
use super::{Error, encode, timestamp};
use crate::duration;

/// Kinds of an `IntOrString`.
pub(super) const INT: u64 = 0;
pub(super) const STRING: u64 = 1;

/// Decodes a special message. `name` is its field, for errors.
pub(super) fn read(
    decoder: &mut Decoder,
    content: &Content,
    name: &str,
    bytes: &[u8],
    depth: usize,
) -> Result<Value, Error> {
    match content {
        Content::Quantity => quantity(bytes),
        Content::IntOrString => int_or_string(bytes),
        Content::Time => timestamp::decode(bytes, timestamp::Precision::Seconds),
        Content::MicroTime => timestamp::decode(bytes, timestamp::Precision::Micros),
        Content::Duration => decode_duration(bytes),
        Content::Json => json(bytes, name, depth),
        Content::Items => items(decoder, bytes),
        Content::SchemaOrBool | Content::SchemaOrArray | Content::SchemaOrStrings => {
            read_schema_or(decoder, content, bytes, depth)
        }
        _ => Err(Error::new(format!("{name} is not a message"))),
    }
}

fn quantity(bytes: &[u8]) -> Result<Value, Error> {
    let mut text = String::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        if number == 1 {
            text = raw.text("string")?;
        }
    }
    Ok(if text.is_empty() { "0" } else { &text }.into())
}

fn int_or_string(bytes: &[u8]) -> Result<Value, Error> {
    let mut kind = INT;
    let mut int = 0;
    let mut text = String::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        match number {
            1 => kind = raw.varint("type")?,
            2 => int = raw.varint("intVal")? as i32,
            3 => text = raw.text("strVal")?,
            _ => {}
        }
    }
    match kind {
        INT => Ok(int.into()),
        STRING => Ok(text.into()),
        _ => Err(Error::new("impossible IntOrString.Type")),
    }
}

fn json(bytes: &[u8], name: &str, depth: usize) -> Result<Value, Error> {
    let mut text: &[u8] = &[];
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        if number == 1 {
            text = raw.bytes("raw")?;
        }
    }
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let value = serde_json::from_slice(text)
        .map_err(|error| Error::new(format!("failed to parse {name} as JSON: {error}")))?;
    if exceeds_depth(&value, descend(depth)?) {
        return Err(Error::new(format!("nested deeper than {NESTING_DEPTH}")));
    }
    Ok(value)
}

fn exceeds_depth(value: &Value, depth: usize) -> bool {
    let inner = |value: &Value| depth == 0 || exceeds_depth(value, depth - 1);
    match value {
        Value::Array(items) => items.iter().any(inner),
        Value::Object(fields) => fields.values().any(inner),
        _ => false,
    }
}

/// A `Duration` is nanoseconds in protobuf, and Go's notation in JSON.
fn decode_duration(bytes: &[u8]) -> Result<Value, Error> {
    let mut nanos = 0;
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        if number == 1 {
            nanos = raw.varint("duration")? as i64;
        }
    }
    Ok(duration::format(nanos).into())
}

fn items(decoder: &mut Decoder, bytes: &[u8]) -> Result<Value, Error> {
    let mut items = Vec::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        if number == 1 {
            decoder.count()?;
            items.push(raw.text("items")?.into());
        }
    }
    Ok(Value::Array(items))
}

/// A schema or its alternative: field 1 is `allows` or the schema, field 2 is the schema or a list.
fn read_schema_or(
    decoder: &mut Decoder,
    content: &Content,
    bytes: &[u8],
    depth: usize,
) -> Result<Value, Error> {
    let mut schema = None;
    let mut allows = false;
    let mut others = Vec::new();
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        match (content, number) {
            (Content::SchemaOrBool, 1) => allows = raw.varint("allows")? != 0,
            (Content::SchemaOrBool, 2) | (_, 1) => {
                let bytes = raw.bytes("schema")?;
                schema = Some(decoder.value(table::json_schema_props(), bytes, depth)?);
            }
            (Content::SchemaOrArray, 2) => {
                let bytes = raw.bytes("jSONSchemas")?;
                let depth = descend(depth)?;
                others.push(decoder.value(table::json_schema_props(), bytes, depth)?);
            }
            (Content::SchemaOrStrings, 2) => {
                decoder.count()?;
                others.push(raw.text("property")?.into());
            }
            _ => {}
        }
    }
    Ok(match (content, schema) {
        (Content::SchemaOrBool, None) => allows.into(),
        (Content::SchemaOrBool, Some(schema)) => schema,
        // As in Go's JSON, a non-empty list takes precedence over the schema.
        (_, schema) if others.is_empty() => schema.unwrap_or_default(),
        _ => others.into(),
    })
}

/// Encodes a special message as field `number`. `name` is the field's name, for errors.
pub(super) fn write(
    content: &Content,
    number: u32,
    name: &str,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let invalid = || Error::new(format!("{name} cannot be {value}"));
    match content {
        Content::Quantity => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            out.delimited(number, |out| out.bytes(1, text.as_bytes()));
        }
        Content::IntOrString => {
            let int = value.as_i64().unwrap_or_default();
            let text = value.as_str();
            if text.is_none() && !value.is_i64() {
                return Err(invalid());
            }
            out.delimited(number, |out| {
                out.varint(1, if text.is_some() { STRING } else { INT });
                out.varint(2, int as u64);
                out.bytes(3, text.unwrap_or_default().as_bytes());
            });
        }
        Content::Time | Content::MicroTime => {
            let stamp = timestamp::parse(value.as_str().ok_or_else(invalid)?)?;
            out.delimited(number, |out| stamp.write(content, out));
        }
        Content::Duration => {
            let nanos = value.as_str().and_then(|text| duration::parse_nanos(text).ok());
            let nanos = nanos.ok_or_else(invalid)?;
            out.delimited(number, |out| out.varint(1, nanos as u64));
        }
        Content::Json => {
            let text = value.to_string();
            out.delimited(number, |out| out.bytes(1, text.as_bytes()));
        }
        Content::Items => {
            let items = value.as_array().ok_or_else(invalid)?;
            let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            let texts = texts.ok_or_else(invalid)?;
            out.delimited(number, |out| {
                for text in texts {
                    out.bytes(1, text.as_bytes());
                }
            });
        }
        Content::SchemaOrBool | Content::SchemaOrArray | Content::SchemaOrStrings => {
            out.try_delimited(number, |out| write_schema_or(content, name, value, out))?;
        }
        _ => return Err(invalid()),
    }
    Ok(())
}

fn write_schema_or(
    content: &Content,
    name: &str,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let invalid = || Error::new(format!("{name} cannot be {value}"));
    let schema = table::json_schema_props();
    match (content, value) {
        (Content::SchemaOrBool, Value::Bool(allows)) => out.varint(1, u64::from(*allows)),
        (Content::SchemaOrBool, Value::Object(_)) => {
            out.varint(1, 1);
            out.try_delimited(2, |out| encode::message(schema, value, out))?;
        }
        (_, Value::Object(_)) => out.try_delimited(1, |out| encode::message(schema, value, out))?,
        (Content::SchemaOrArray, Value::Array(schemas)) => {
            for item in schemas {
                out.try_delimited(2, |out| encode::message(schema, item, out))?;
            }
        }
        (Content::SchemaOrStrings, Value::Array(properties)) => {
            for property in properties {
                out.bytes(2, property.as_str().ok_or_else(invalid)?.as_bytes());
            }
        }
        _ => return Err(invalid()),
    }
    Ok(())
}
