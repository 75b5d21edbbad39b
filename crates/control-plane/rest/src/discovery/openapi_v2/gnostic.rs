//! The protobuf format of an OpenAPI v2 document: gnostic's `openapi.v2.Document`, which client-go
//! reads.
//!
//! Encoded by hand, because few of its messages are needed. Responses are omitted: no consumer of
//! this format reads them.

use kontiki_apimachinery::json::lenient::{fields, items};
use serde_json::Value;

use super::OPERATIONS;

/// Field numbers of the operations, in the order of [`OPERATIONS`].
const OPERATION_FIELDS: [u32; 5] = [2, 3, 4, 5, 8];

#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    fn bytes(mut self, field: u32, bytes: &[u8]) -> Self {
        self.varint(u64::from(field << 3 | 2));
        self.varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
        self
    }

    fn message(self, field: u32, message: &Message) -> Self {
        self.bytes(field, &message.0)
    }

    /// Appends a string field, unless the value is absent.
    fn string(self, field: u32, value: &Value) -> Self {
        match value.as_str() {
            Some(text) => self.bytes(field, text.as_bytes()),
            None => self,
        }
    }

    fn strings(self, field: u32, value: &Value) -> Self {
        items(value).iter().fold(self, |message, value| message.string(field, value))
    }

    fn boolean(mut self, field: u32, value: &Value) -> Self {
        if value.as_bool() == Some(true) {
            self.varint(u64::from(field << 3));
            self.0.push(1);
        }
        self
    }

    /// `NamedX { name, value }`.
    fn named(self, field: u32, name: &str, value: &Message) -> Self {
        let named = Message::default().bytes(1, name.as_bytes()).message(2, value);
        self.message(field, &named)
    }

    /// Appends the `x-` extensions. gnostic expects YAML values, and JSON is valid YAML.
    fn extensions(self, field: u32, object: &Value) -> Self {
        fields(object).filter(|(name, _)| name.starts_with("x-")).fold(
            self,
            |message, (name, value)| {
                let any = Message::default().bytes(2, value.to_string().as_bytes());
                message.named(field, name, &any)
            },
        )
    }
}

pub(super) fn encode(document: &Value) -> Vec<u8> {
    let info = &document["info"];
    let info = Message::default().string(1, &info["title"]).string(2, &info["version"]);
    let paths = fields(&document["paths"])
        .fold(Message::default(), |message, (name, source)| message.named(2, name, &path(source)));
    Message::default()
        .string(1, &document["swagger"])
        .message(2, &info)
        .message(8, &paths)
        .message(9, &schemas(&document["definitions"]))
        .0
}

fn path(source: &Value) -> Message {
    let operations = OPERATIONS.iter().zip(OPERATION_FIELDS);
    let path =
        operations.fold(Message::default(), |message, (name, field)| match source.get(*name) {
            Some(source) => message.message(field, &operation(source)),
            None => message,
        });
    parameters(path, 9, source)
}

fn operation(source: &Value) -> Message {
    let operation = Message::default()
        .strings(1, &source["tags"])
        .string(3, &source["description"])
        .string(5, &source["operationId"])
        .strings(6, &source["produces"])
        .strings(7, &source["consumes"]);
    parameters(operation, 8, source).strings(10, &source["schemes"]).extensions(13, source)
}

fn parameters(message: Message, field: u32, parent: &Value) -> Message {
    items(&parent["parameters"]).iter().fold(message, |message, source| {
        let item = Message::default().message(1, &parameter(source));
        message.message(field, &item)
    })
}

fn parameter(source: &Value) -> Message {
    if source["in"] == "body" {
        let body = Message::default()
            .string(2, &source["name"])
            .string(3, &source["in"])
            .boolean(4, &source["required"])
            .message(5, &schema(&source["schema"]));
        return Message::default().message(1, &body);
    }
    let is_query = source["in"] == "query";
    let common = Message::default()
        .boolean(1, &source["required"])
        .string(2, &source["in"])
        .string(3, &source["description"])
        .string(4, &source["name"]);
    // Query and path parameters are different messages, whose field numbers differ after the name.
    let (variant_field, type_field, unique_field) = if is_query { (3, 6, 20) } else { (4, 5, 19) };
    let common =
        common.string(type_field, &source["type"]).boolean(unique_field, &source["uniqueItems"]);
    let other = Message::default().message(variant_field, &common);
    Message::default().message(2, &other)
}

fn schemas(named: &Value) -> Message {
    fields(named)
        .fold(Message::default(), |message, (name, source)| message.named(1, name, &schema(source)))
}

fn schema(source: &Value) -> Message {
    let mut message = Message::default()
        .string(1, &source["$ref"])
        .string(2, &source["format"])
        .string(4, &source["description"])
        .strings(19, &source["required"]);
    match &source["additionalProperties"] {
        inner @ Value::Object(_) => {
            message = message.message(21, &Message::default().message(1, &schema(inner)));
        }
        inner @ Value::Bool(true) => {
            message = message.message(21, &Message::default().boolean(2, inner));
        }
        _ => {}
    }
    if source["type"].is_string() {
        message = message.message(22, &Message::default().string(1, &source["type"]));
    }
    if source["items"].is_object() {
        let items = Message::default().message(1, &schema(&source["items"]));
        message = message.message(23, &items);
    }
    if source["properties"].is_object() {
        message = message.message(25, &schemas(&source["properties"]));
    }
    message.extensions(31, source)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn encoding_uses_gnostic_field_numbers() {
        let document = json!({"swagger": "2.0", "info": {"title": "t"}, "paths": {},
            "definitions": {"A": {"type": "string", "x-y": "z"}}});
        let any = b"\x12\x03\"z\"";
        let extension = [b"\x0a\x03x-y\x12\x05".as_slice(), any].concat();
        let schema = [b"\xb2\x01\x08\x0a\x06string\xfa\x01\x0c".as_slice(), &extension].concat();
        let named = [b"\x0a\x01A\x12\x1a".as_slice(), &schema].concat();
        let definitions = [b"\x4a\x21\x0a\x1f".as_slice(), &named].concat();
        let whole = [b"\x0a\x032.0\x12\x03\x0a\x01t\x42\x00".as_slice(), &definitions].concat();
        assert_eq!(encode(&document), whole);
    }
}
