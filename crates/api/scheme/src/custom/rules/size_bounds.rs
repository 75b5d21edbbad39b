//! The maximum sizes of the values in a schema: from its limits, or from the maximum size of a
//! request (upstream's `apiserver/pkg/cel/common/schemas.go`, `limits.go`).

use std::collections::{BTreeMap, BTreeSet};

use kontiki_cel::{ChildBounds, SizeBounds, escape_property};

use super::types::{METADATA_FIELDS, declares_meta};
use crate::custom::structural::{META_FIELDS, Structural};

/// The maximum request size that upstream's estimates assume.
const REQUEST_BYTES: u64 = 3 * 1024 * 1024;
/// `""`, `[]`, `{}`.
const EMPTY_BYTES: u64 = 2;
/// The 253 characters of a name, counted like a `maxLength`.
const NAME_BYTES: u64 = 253 * 4;
const DURATION_BYTES: (u64, u64) = (3, 32);
const DATE_BYTES: u64 = 12;
const DATE_TIME_BYTES: (u64, u64) = (21, 32);

/// The size bounds of a value. `is_resource` adds `apiVersion`, `kind` and `metadata`.
pub(super) fn size_bounds(schema: &Structural, is_resource: bool) -> SizeBounds {
    measure(schema, is_resource).extent
}

/// The maximum number of values of this schema that fit into one request (upstream's
/// `MaxCardinality`).
pub fn max_cardinality(schema: &Structural, is_resource: bool) -> u64 {
    REQUEST_BYTES / (measure(schema, is_resource).min_bytes + 1)
}

/// `maxItems` of a list or `maxProperties` of a map, if it is set; 1 for other types.
pub fn max_elements(schema: &Structural) -> Option<u64> {
    let values = schema.validation.as_ref();
    match &*schema.kind {
        "array" => values.and_then(|values| values.max_items),
        "object" => values.and_then(|values| values.max_properties),
        _ => Some(1),
    }
}

struct Measurement {
    extent: SizeBounds,
    /// The length of the shortest JSON for such a value.
    min_bytes: u64,
}

fn leaf(max: u64, min_bytes: u64) -> Measurement {
    let extent = SizeBounds { max, children: ChildBounds::Nothing };
    Measurement { extent, min_bytes }
}

fn measure(schema: &Structural, is_resource: bool) -> Measurement {
    if schema.is_int_or_string {
        let max = max_string_bytes(schema).unwrap_or(REQUEST_BYTES - EMPTY_BYTES);
        return leaf(max, 1);
    }
    match &*schema.kind {
        "array" => {
            let item = schema
                .items
                .as_deref()
                .map_or(leaf(0, 1), |items| measure(items, items.is_embedded));
            let max = max_elements(schema)
                .unwrap_or((REQUEST_BYTES - EMPTY_BYTES) / (item.min_bytes + 1));
            container(max, ChildBounds::Items(Box::new(item.extent)))
        }
        "object" => match schema.additional_schema() {
            Some(child) if schema.properties.is_empty() => {
                let value = measure(child, child.is_embedded);
                // Upstream's minimum for the quoted key, the colon and the comma.
                let entry = value.min_bytes + 6;
                let max = max_elements(schema).unwrap_or((REQUEST_BYTES - EMPTY_BYTES) / entry);
                container(max, ChildBounds::Values(Box::new(value.extent)))
            }
            _ => object(schema, is_resource),
        },
        "integer" | "number" => leaf(0, 1),
        "boolean" => leaf(0, 4),
        "string" => text(schema),
        _ => leaf(0, 1),
    }
}

fn container(max: u64, below: ChildBounds) -> Measurement {
    Measurement { extent: SizeBounds { max, children: below }, min_bytes: EMPTY_BYTES }
}

fn object(schema: &Structural, is_resource: bool) -> Measurement {
    let required: BTreeSet<_> =
        schema.validation.iter().flat_map(|values| &values.required).collect();
    let adds_meta = is_resource && !declares_meta(schema);
    let mut min_bytes = EMPTY_BYTES;
    let mut fields = BTreeMap::new();
    for (name, child) in &schema.properties {
        let is_untyped = child.kind.is_empty() && !child.is_int_or_string;
        if is_untyped || adds_meta && META_FIELDS.contains(&&**name) {
            continue;
        }
        let field = measure(child, child.is_embedded);
        // A field with a default need not be in the request.
        if required.contains(name) && child.default.is_none() {
            min_bytes += name.len() as u64 + field.min_bytes + 4;
        }
        fields.extend(escape_property(name).map(|name| (name, field.extent)));
    }
    if adds_meta {
        for name in required.iter().filter(|name| META_FIELDS.contains(&&****name)) {
            min_bytes += name.len() as u64 + EMPTY_BYTES + 4;
        }
        let any = || leaf(REQUEST_BYTES - EMPTY_BYTES, EMPTY_BYTES).extent;
        let metadata = METADATA_FIELDS.map(|name| (name.to_owned(), any()));
        let metadata = ChildBounds::Fields(metadata.into());
        fields.insert("apiVersion".to_owned(), any());
        fields.insert("kind".to_owned(), any());
        fields.insert("metadata".to_owned(), container(0, metadata).extent);
    }
    if is_resource && let Some(metadata) = fields.get_mut("metadata") {
        limit_names(metadata, schema.properties.get("metadata"));
    }
    Measurement { min_bytes, ..container(0, ChildBounds::Fields(fields)) }
}

/// Limits `name` and `generateName` to the length of a name, or to the lower limit that the schema
/// of `metadata` declares.
fn limit_names(metadata: &mut SizeBounds, schema: Option<&Structural>) {
    let ChildBounds::Fields(fields) = &mut metadata.children else {
        return;
    };
    for name in METADATA_FIELDS {
        let declared = schema.and_then(|schema| schema.properties.get(name));
        if let Some(bounds) = fields.get_mut(name) {
            bounds.max = declared.map_or(NAME_BYTES, |it| text(it).extent.max.min(NAME_BYTES));
        }
    }
}

/// `maxLength` counts characters, which take up to four bytes each.
fn max_string_bytes(schema: &Structural) -> Option<u64> {
    Some(schema.validation.as_ref()?.max_length?.saturating_mul(4))
}

fn text(schema: &Structural) -> Measurement {
    let values = schema.validation.as_deref();
    let max = values.and_then(|values| values.max_length);
    let any = REQUEST_BYTES - EMPTY_BYTES;
    match values.and_then(|values| values.format.as_deref()) {
        Some("byte") => leaf(max.unwrap_or(any), EMPTY_BYTES),
        Some("duration") => leaf(DURATION_BYTES.1, DURATION_BYTES.0),
        Some("date") => leaf(DATE_BYTES, DATE_BYTES),
        Some("date-time") => leaf(DATE_TIME_BYTES.1, DATE_TIME_BYTES.0),
        _ => {
            let choices = values.map_or(&[][..], |values| &values.enum_values);
            let longest = choices
                .iter()
                .filter_map(|choice| choice.as_str())
                .map(|choice| choice.len() as u64)
                .max();
            let max = max_string_bytes(schema).or(longest);
            leaf(max.unwrap_or(any), EMPTY_BYTES)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn max(schema: serde_json::Value) -> u64 {
        size_bounds(&Structural::from_json(&schema), false).max
    }

    #[test]
    fn bounds_come_from_the_schema_or_the_request_size() {
        assert_eq!(max(json!({"type": "string", "maxLength": 10})), 40);
        assert_eq!(max(json!({"type": "string", "enum": ["a", "abc"]})), 3);
        assert_eq!(max(json!({"type": "string"})), 3_145_726);
        assert_eq!(max(json!({"type": "string", "format": "date"})), 12);
        assert_eq!(max(json!({"type": "array", "maxItems": 7, "items": {"type": "integer"}})), 7);
        assert_eq!(max(json!({"type": "array", "items": {"type": "integer"}})), 3_145_726 / 2);
        let map = json!({"type": "object", "additionalProperties": {"type": "string"}});
        assert_eq!(max(map), 3_145_726 / 8);
        let item = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}});
        assert_eq!(max(json!({"type": "array", "items": item})), 3_145_726 / 13);
    }

    #[test]
    fn names_of_a_resource_are_bounded() {
        fn field(bounds: &SizeBounds, name: &str) -> SizeBounds {
            let ChildBounds::Fields(fields) = &bounds.children else {
                panic!("the parent of {name} is not an object");
            };
            fields[name].clone()
        }
        let names = |properties: serde_json::Value, is_resource: bool| {
            let schema = json!({"type": "object", "properties": properties});
            let bounds = size_bounds(&Structural::from_json(&schema), is_resource);
            METADATA_FIELDS.map(|name| field(&field(&bounds, "metadata"), name).max)
        };
        let string = json!({"type": "string"});
        let metadata = json!({"type": "object", "properties": {
            "name": {"type": "string", "maxLength": 10}, "generateName": string}});
        assert_eq!(names(json!({}), true), [1012, 1012]);
        assert_eq!(names(json!({"metadata": metadata}), true), [40, 1012]);
        let declared = json!({"apiVersion": string, "kind": string, "metadata": metadata});
        assert_eq!(names(declared.clone(), true), [40, 1012]);
        assert_eq!(names(declared, false), [40, 3_145_726], "not the metadata of a resource");
    }
}
