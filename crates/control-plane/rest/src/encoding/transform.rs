//! Transforms objects into the form that the client requested: the object itself, only its
//! metadata, or a row of a Table.
//!
//! Where possible, the stored bytes are copied without decoding them.

use kontiki_apimachinery::json::{partial, write_value};
use kontiki_apiserver::convert_item;
use kontiki_base::status::Status;
use kontiki_scheme::kind::{Kind, Row};
use kontiki_scheme::table::{IncludeObject, column_definitions};
use kontiki_state::{Object, find_member};
use serde_json::{Value, json};

use crate::encoding::accept;
use crate::routing::query::Query;

/// Writes objects of one kind in the representation that the client requested.
#[derive(Clone)]
pub struct Transformer {
    pub kind: Kind,
    pub transform: accept::Transform,
    /// The `apiVersion` of Table and PartialObjectMetadata that the client requested.
    pub meta_version: &'static str,
    include: IncludeObject,
    now_unix_ms: u64,
}

impl Transformer {
    pub fn new(
        kind: Kind,
        negotiated: accept::Negotiated,
        query: &Query,
        now_unix_ms: u64,
    ) -> Result<Self, Status> {
        let accept::Negotiated { transform, meta_version, .. } = negotiated;
        let include_param = query.get("includeObject").unwrap_or("");
        let include = match IncludeObject::parse(include_param) {
            None if transform == accept::Transform::Table => {
                return Err(Status::bad_request(format!(
                    "unrecognized includeObject value: {include_param:?}"
                )));
            }
            parsed => parsed.unwrap_or(IncludeObject::Metadata),
        };
        Ok(Self { kind, transform, meta_version, include, now_unix_ms })
    }

    /// Appends a single object, for a response or a watch event.
    pub fn write(&self, object: &Object, out: &mut Vec<u8>) {
        if self.transform == accept::Transform::Object {
            return object.write_json(out);
        }
        self.write_json(&object.json(), &object.revision.to_string(), out);
    }

    /// Like `write`, for JSON that already contains its `resourceVersion`.
    pub fn write_json(&self, json: &[u8], revision: &str, out: &mut Vec<u8>) {
        match self.transform {
            accept::Transform::Object => out.extend_from_slice(json),
            accept::Transform::PartialMetadata | accept::Transform::PartialMetadataList => {
                write_partial_metadata(json, self.meta_version, out);
            }
            accept::Transform::Table => {
                self.write_table_head(&json!({"resourceVersion": revision}), out);
                self.write_row(json, out);
                out.extend_from_slice(b"]}");
            }
        }
    }

    /// A `Scale` as a Table.
    pub fn scale_table(&self, scale: &Value) -> Value {
        let (columns, cells) = kontiki_scheme::scale::columns_and_cells(scale, self.now_unix_ms);
        let metadata = &scale["metadata"];
        let object = match self.include {
            IncludeObject::None => Value::Null,
            IncludeObject::Metadata => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": self.meta_version, "metadata": metadata})
            }
            IncludeObject::Object => scale.clone(),
        };
        json!({
            "kind": "Table",
            "apiVersion": self.meta_version,
            "metadata": {"resourceVersion": metadata["resourceVersion"]},
            "columnDefinitions": columns,
            "rows": [{"cells": cells, "object": object}],
        })
    }

    /// Appends one item of a list.
    pub fn write_item(&self, object: &Object, out: &mut Vec<u8>) {
        let shown = convert_item(&self.kind, object);
        let object = shown.as_deref().unwrap_or(object);
        match self.transform {
            accept::Transform::Object => {
                let start = out.len();
                object.write_json(out);
                // Upstream only omits the type of built-in kinds.
                if self.kind.definition().is_none() {
                    strip_type(out, start, &self.kind);
                }
            }
            accept::Transform::PartialMetadata | accept::Transform::PartialMetadataList => {
                write_partial_metadata(&object.json(), self.meta_version, out);
            }
            accept::Transform::Table => self.write_row(&object.json(), out),
        }
    }

    /// The `apiVersion`, the kind of an item, and the kind of the list.
    pub fn types(&self) -> (&str, String, String) {
        match self.transform {
            accept::Transform::Object => {
                (self.kind.api_version(), self.kind.kind().to_owned(), self.kind.list_kind())
            }
            accept::Transform::Table => {
                (self.meta_version, "TableRow".to_owned(), "Table".to_owned())
            }
            accept::Transform::PartialMetadata | accept::Transform::PartialMetadataList => (
                self.meta_version,
                "PartialObjectMetadata".to_owned(),
                "PartialObjectMetadataList".to_owned(),
            ),
        }
    }

    /// Appends the part of a list that precedes its items.
    pub fn write_list_head(&self, metadata: &Value, out: &mut Vec<u8>) {
        if self.transform == accept::Transform::Table {
            return self.write_table_head(metadata, out);
        }
        let (api_version, _, kind) = self.types();
        let head = format!(
            "{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":{metadata},\"items\":["
        );
        out.extend_from_slice(head.as_bytes());
    }

    fn write_table_head(&self, metadata: &Value, out: &mut Vec<u8>) {
        let head = format!(
            "{{\"kind\":\"Table\",\"apiVersion\":\"{}\",\"metadata\":{metadata},\
             \"columnDefinitions\":{},\"rows\":[",
            self.meta_version,
            column_definitions(&self.kind)
        );
        out.extend_from_slice(head.as_bytes());
    }

    fn write_row(&self, json: &[u8], out: &mut Vec<u8>) {
        let row =
            self.kind.row_from_json(as_text(json), self.now_unix_ms).unwrap_or_else(|error| {
                tracing::error!(
                    %error,
                    "failed to parse a stored object as JSON, so its table row is empty"
                );
                Row { cells: self.kind.row(&Value::Null, self.now_unix_ms), metadata: None }
            });
        out.extend_from_slice(b"{\"cells\":");
        write_value(out, &row.cells.into());
        out.extend_from_slice(b",\"object\":");
        match self.include {
            IncludeObject::None => out.extend_from_slice(b"null"),
            IncludeObject::Metadata => wrap_metadata(row.metadata, self.meta_version, out),
            IncludeObject::Object => out.extend_from_slice(json),
        }
        out.push(b'}');
    }
}

/// Invalid UTF-8 gives an empty text, which the caller then fails to parse and reports.
fn as_text(json: &[u8]) -> &str {
    str::from_utf8(json).unwrap_or_default()
}

/// Appends an object as `PartialObjectMetadata`.
fn write_partial_metadata(json: &[u8], meta_version: &str, out: &mut Vec<u8>) {
    let metadata = partial::metadata(as_text(json));
    if metadata.is_none() {
        tracing::error!("failed to find the metadata of a stored object, so it is sent empty");
    }
    wrap_metadata(metadata, meta_version, out);
}

/// Appends a `PartialObjectMetadata` with the given JSON as its metadata.
fn wrap_metadata(metadata: Option<&str>, meta_version: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"");
    out.extend_from_slice(meta_version.as_bytes());
    out.extend_from_slice(b"\",\"metadata\":");
    out.extend_from_slice(metadata.unwrap_or("{}").as_bytes());
    out.push(b'}');
}

/// Removes `apiVersion` and `kind` from the object that begins at `start`, because upstream's lists
/// omit them in their items.
fn strip_type(out: &mut Vec<u8>, start: usize, kind: &Kind) {
    for member in [
        format!("\"apiVersion\":\"{}\",", kind.api_version()),
        format!("\"kind\":\"{}\",", kind.kind()),
    ] {
        if let Some(offset) = find_member(&out[start..], 1, member.as_bytes()) {
            out.drain(start + offset..start + offset + member.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_metadata_is_copied_verbatim() {
        let mut out = Vec::new();
        write_partial_metadata(
            br#"{"kind":"Pod","metadata":{"name":"a","labels":{"b":"c"}},"spec":{}}"#,
            "meta.k8s.io/v1",
            &mut out,
        );
        assert!(out.ends_with(br#""metadata":{"name":"a","labels":{"b":"c"}}}"#));
    }
}
