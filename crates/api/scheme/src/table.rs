//! Tables (`meta.k8s.io/v1 Table`), which kubectl prints without interpreting them.
//!
//! Not here: the cells of each kind (`kontiki-kinds`).

use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::time;
use serde_json::{Value, json};

use crate::kind::Kind;

/// How much of its object each row includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    /// A `PartialObjectMetadata` (the default).
    Metadata,
    Object,
}

impl IncludeObject {
    /// The value of the `includeObject` query parameter.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Metadata" => Some(Self::Metadata),
            "None" => Some(Self::None),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

pub fn column_definitions(kind: &Kind) -> Value {
    kind.columns()
}

pub fn row(kind: &Kind, object: Value, include: IncludeObject, now_unix_ms: u64) -> Value {
    let cells = kind.row(&object, now_unix_ms);
    match include {
        IncludeObject::None => json!({"cells": cells, "object": null}),
        IncludeObject::Metadata => json!({"cells": cells, "object": partial_metadata(object)}),
        IncludeObject::Object => json!({"cells": cells, "object": object}),
    }
}

/// A table of rows. `metadata` is the list metadata (`resourceVersion`, `continue`, ...). Watch
/// events after the first omit the columns.
pub fn table(kind: &Kind, metadata: Value, rows: Vec<Value>, with_columns: bool) -> Value {
    let columns = if with_columns { column_definitions(kind) } else { Value::Null };
    json!({
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": metadata,
        "columnDefinitions": columns,
        "rows": rows,
    })
}

fn partial_metadata(mut object: Value) -> Value {
    let metadata = object.get_mut("metadata").map(Value::take).unwrap_or_default();
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
}

pub fn name(object: &Value) -> Value {
    Meta::new(object).name().into()
}

pub fn age(object: &Value, now_unix_ms: u64) -> Value {
    time::age(Meta::new(object).get("creationTimestamp"), now_unix_ms).into()
}

/// The cell for the string at a JSON pointer, or `otherwise` if it is absent or empty.
pub fn text(object: &Value, pointer: &str, otherwise: &str) -> Value {
    let found = object.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
    found.unwrap_or(otherwise).into()
}

/// The number of entries of an object or list by JSON pointer.
pub fn count(object: &Value, pointer: &str) -> usize {
    match object.pointer(pointer) {
        Some(Value::Object(fields)) => fields.len(),
        Some(Value::Array(items)) => items.len(),
        _ => 0,
    }
}
