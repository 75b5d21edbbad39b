//! Encodes an object's JSON tree as a message.
//!
//! Fields are written in the order of their numbers, like Go does, and only if the tree contains
//! them: for readers, an absent field and a zero value are the same, and unset pointers must remain
//! unset. `apiVersion` and `kind` are part of the envelope. Fields that are not in the table have
//! no protobuf encoding.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::table::{Content, Field, Label, Message};
use super::wire::Writer as _;
use super::{Error, special};

pub(super) fn message(
    message: &'static Message,
    object: &Value,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    match object {
        Value::Object(object) => fields(message.fields(), object, out),
        Value::Null => Ok(()),
        other => Err(Error::new(format!("{} cannot be {other}", message.name))),
    }
}

fn fields(
    fields: &'static [Field],
    object: &Map<String, Value>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    for field in fields {
        if let Content::Inline(inner) = &field.content {
            inline(field.number, inner, object, out)?;
            continue;
        }
        match (field.label, object.get(field.name)) {
            (_, None | Some(Value::Null)) => {}
            (Label::One, Some(value)) => encode_value(field, field.number, value, out)?,
            (Label::List, Some(Value::Array(items))) => {
                for item in items {
                    encode_value(field, field.number, item, out)?;
                }
            }
            (Label::Map, Some(Value::Object(entries))) => {
                for (key, value) in entries {
                    out.try_delimited(field.number, |out| {
                        out.bytes(1, key.as_bytes());
                        encode_value(field, 2, value, out)
                    })?;
                }
            }
            (_, Some(value)) => return Err(invalid_value(field, value)),
        }
    }
    Ok(())
}

/// Encodes a message whose fields JSON inlines into the parent. An empty one is omitted.
fn inline(
    number: u32,
    inner: &'static [Field],
    object: &Map<String, Value>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let before = out.len();
    let mut is_empty = true;
    out.try_delimited(number, |out| {
        let start = out.len();
        fields(inner, object, out)?;
        is_empty = out.len() == start;
        Ok(())
    })?;
    if is_empty {
        out.truncate(before);
    }
    Ok(())
}

pub(super) fn encode_value(
    field: &'static Field,
    number: u32,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let invalid_value = || invalid_value(field, value);
    let int = || value.as_i64().ok_or_else(invalid_value);
    match &field.content {
        // A null in a list or map is encoded as Go's zero value.
        Content::Bool | Content::Int32 | Content::Int64 if value.is_null() => out.varint(number, 0),
        Content::Double if value.is_null() => out.double(number, 0.0),
        _ if value.is_null() => out.bytes(number, b""),
        Content::String => out.bytes(number, value.as_str().ok_or_else(invalid_value)?.as_bytes()),
        Content::Bool => out.varint(number, value.as_bool().ok_or_else(invalid_value)?.into()),
        // Negative numbers take ten bytes on the wire, even 32-bit ones.
        Content::Int32 | Content::Int64 => out.varint(number, int()? as u64),
        Content::Double => out.double(number, value.as_f64().ok_or_else(invalid_value)?),
        Content::Bytes => {
            let text = value.as_str().ok_or_else(invalid_value)?;
            let bytes = STANDARD.decode(text).map_err(|_| invalid_value())?;
            out.bytes(number, &bytes);
        }
        Content::Message(inner) => {
            out.try_delimited(number, |out| message(inner, value, out))?;
        }
        Content::Inline(_) => return Err(invalid_value()),
        content => special::write(content, number, field.name, value, out)?,
    }
    Ok(())
}

fn invalid_value(field: &Field, value: &Value) -> Error {
    Error::new(format!("{} cannot be {value}", field.name))
}
