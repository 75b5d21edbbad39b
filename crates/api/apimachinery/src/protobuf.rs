//! Kubernetes' protobuf format (`application/vnd.kubernetes.protobuf`): converts objects between
//! JSON trees and the messages that client-go and kubectl use for built-in kinds.
//!
//! One transcoder serves all kinds, driven by a table of messages (`messages.txt`, read by
//! `table`), so a new built-in kind needs no code here. Stored objects are translated from their
//! bytes, without a tree (`translate`). As upstream, custom resources have no protobuf form. Not
//! here: HTTP and the framing of streams.

use kontiki_base::limits::NESTING_DEPTH;
use serde_json::{Map, Value};

mod decode;
mod encode;
mod field_index;
mod special;
mod table;
mod timestamp;
mod translate;
mod wire;

use decode::Decoder;
use table::Message;
pub use table::omitted_when_zero;
pub use translate::translate;
use wire::{Reader, Writer as _};

pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// The prefix of every enveloped object.
const MAGIC: &[u8; 4] = b"k8s\0";

/// Field numbers of the envelope (`runtime.Unknown`) and of the type in it.
const TYPE_META: u32 = 1;
const RAW: u32 = 2;
const CONTENT_ENCODING: u32 = 3;
const CONTENT_TYPE: u32 = 4;
const API_VERSION: u32 = 1;
const KIND: u32 = 2;

/// Field numbers that all lists share, which a test verifies.
const LIST_METADATA: u32 = 1;
const LIST_ITEMS: u32 = 2;

/// Field numbers of `WatchEvent`, and of the `RawExtension` in it.
const EVENT_TYPE: u32 = 1;
const EVENT_OBJECT: u32 = 2;
const EXTENSION_RAW: u32 = 1;

/// An object failed to decode or encode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message)]
pub struct Error {
    /// `apiVersion` and `kind`, if they could be decoded before the error.
    pub type_meta: Option<(String, String)>,
    /// The error message of Go's decoder.
    pub message: String,
}

impl Error {
    fn new(why: impl Into<String>) -> Self {
        Self { type_meta: None, message: why.into() }
    }
}

/// Whether objects of this type have a protobuf form.
pub fn supports(api_version: &str, kind: &str) -> bool {
    table::root(api_version, kind).is_some()
}

/// Decodes an enveloped object. `default` is the (`apiVersion`, `kind`) to assume if the envelope
/// has none.
pub fn decode(bytes: &[u8], default: (&str, &str)) -> Result<Value, Error> {
    if bytes.is_empty() {
        return Err(Error::new("empty data"));
    }
    let Some(bytes) = bytes.strip_prefix(MAGIC) else {
        return Err(Error::new(format!(
            "provided data does not appear to be a protobuf message, expected prefix {}",
            go_bytes(MAGIC)
        )));
    };
    if bytes.is_empty() {
        return Err(Error::new("empty body"));
    }
    let (mut api_version, mut kind, raw) = open_envelope(bytes)?;
    if kind.is_empty() {
        default.1.clone_into(&mut kind);
    }
    if api_version.is_empty() {
        default.0.clone_into(&mut api_version);
    }
    object(&api_version, &kind, raw)
        .map_err(|error| Error { type_meta: Some((api_version.clone(), kind.clone())), ..error })
}

fn object(api_version: &str, kind: &str, raw: &[u8]) -> Result<Value, Error> {
    let message = table::root(api_version, kind).ok_or_else(|| {
        Error::new(format!("no kind \"{kind}\" is registered for version \"{api_version}\""))
    })?;
    let mut fields = Map::new();
    fields.insert("apiVersion".into(), api_version.into());
    fields.insert("kind".into(), kind.into());
    Decoder::default().message(message, raw, NESTING_DEPTH, &mut fields)?;
    Ok(fields.into())
}

/// Splits an envelope into `apiVersion`, `kind` and the encoded object.
fn open_envelope(bytes: &[u8]) -> Result<(String, String, &[u8]), Error> {
    let mut api_version = String::new();
    let mut kind = String::new();
    let mut object: &[u8] = &[];
    let mut envelope = Reader::new(bytes);
    while let Some((number, raw)) = envelope.next()? {
        match number {
            TYPE_META => {
                let mut type_meta = Reader::new(raw.bytes("typeMeta")?);
                while let Some((number, raw)) = type_meta.next()? {
                    match number {
                        API_VERSION => api_version = raw.text("apiVersion")?,
                        KIND => kind = raw.text("kind")?,
                        _ => {}
                    }
                }
            }
            RAW => object = raw.bytes("raw")?,
            // Upstream ignores these two fields.
            CONTENT_ENCODING | CONTENT_TYPE => drop(raw.bytes("contentType")?),
            _ => {}
        }
    }
    Ok((api_version, kind, object))
}

/// Bytes as Go's `%v` prints them.
fn go_bytes(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", bytes.join(" "))
}

/// Encodes an object with its envelope.
pub fn encode(object: &Value) -> Result<Vec<u8>, Error> {
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let encoder = Encoder::new(text("apiVersion"), text("kind"))?;
    let mut raw = Vec::new();
    encoder.write(object, &mut raw)?;
    let mut out = Vec::with_capacity(raw.len() + 64);
    encoder.write_head(raw.len(), &mut out);
    out.extend_from_slice(&raw);
    write_tail(&mut out);
    Ok(out)
}

/// Encodes objects of one type incrementally, such as the items of a list.
#[derive(Debug, Clone)]
pub struct Encoder {
    api_version: String,
    kind: String,
    message: &'static Message,
}

impl Encoder {
    /// Fails if the type has no protobuf form.
    pub fn new(api_version: &str, kind: &str) -> Result<Self, Error> {
        let message = table::root(api_version, kind).ok_or_else(|| {
            Error::new(format!(
                "object {kind} in version \"{api_version}\" does not implement the protobuf marshalling interface and \
                 cannot be encoded to a protobuf message"
            ))
        })?;
        Ok(Self { api_version: api_version.to_owned(), kind: kind.to_owned(), message })
    }

    /// Appends the object without an envelope.
    fn write(&self, object: &Value, out: &mut Vec<u8>) -> Result<(), Error> {
        encode::message(self.message, object, out)
    }

    /// Appends the part of the envelope that precedes an encoded object of length `len`.
    pub fn write_head(&self, len: usize, out: &mut Vec<u8>) {
        self.write_type(out);
        out.delimiter(RAW, len);
    }

    fn write_type(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(MAGIC);
        out.delimited(TYPE_META, |out| {
            out.bytes(API_VERSION, self.api_version.as_bytes());
            out.bytes(KIND, self.kind.as_bytes());
        });
    }

    /// Appends the metadata of a list, which is its first field.
    pub fn write_list_metadata(metadata: &Value, out: &mut Vec<u8>) -> Result<(), Error> {
        let message = table::meta("ListMeta");
        out.try_delimited(LIST_METADATA, |out| encode::message(message, metadata, out))
    }

    /// Appends one item of a list. `self` is the encoder of the item type.
    pub fn write_item(&self, item: &Value, out: &mut Vec<u8>) -> Result<(), Error> {
        out.try_delimited(LIST_ITEMS, |out| self.write(item, out))
    }
}

/// Appends the end of the envelope. Like Go, this writes non-pointer fields even if they are empty.
pub fn write_tail(out: &mut Vec<u8>) {
    out.bytes(CONTENT_ENCODING, b"");
    out.bytes(CONTENT_TYPE, b"");
}

/// Wraps an enveloped object in a `WatchEvent`.
pub fn watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(object.len() + 32);
    out.bytes(EVENT_TYPE, kind.as_bytes());
    out.delimited(EVENT_OBJECT, |out| out.bytes(EXTENSION_RAW, object));
    out
}

#[cfg(test)]
mod tests;
