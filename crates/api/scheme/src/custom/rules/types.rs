//! The CEL type of a value in a schema (upstream's `apiserver/pkg/cel/common`).

use kontiki_apimachinery::schema::ListKind;
use kontiki_cel::{ListSemantics, Type};

use crate::custom::structural::{Additional, META_FIELDS, Structural};

/// The CEL type of a value. `is_resource` adds `apiVersion`, `kind` and `metadata`.
pub(super) fn type_of(schema: &Structural, is_resource: bool) -> Type {
    if schema.is_int_or_string {
        return Type::Dyn;
    }
    match &*schema.kind {
        "array" => {
            let item = schema
                .items
                .as_deref()
                .map_or(Type::Dyn, |items| type_of(items, items.is_embedded));
            Type::list_with_semantics(item, semantics(schema))
        }
        "object" => match &schema.additional {
            Some(Additional::Schema(child)) if schema.properties.is_empty() => {
                Type::map(Type::String, type_of(child, child.is_embedded))
            }
            Some(Additional::Any(true)) if schema.properties.is_empty() => {
                Type::map(Type::String, Type::Dyn)
            }
            _ if schema.properties.is_empty() && schema.preserves_unknown && !is_resource => {
                Type::Dyn
            }
            _ => object(schema, is_resource),
        },
        "integer" => Type::Int,
        "number" => Type::Double,
        "boolean" => Type::Bool,
        "string" => match schema
            .validation
            .as_ref()
            .and_then(|values| values.format.as_deref())
        {
            Some("date" | "date-time") => Type::Timestamp,
            Some("duration") => Type::Duration,
            Some("byte") => Type::Bytes,
            _ => Type::String,
        },
        _ => Type::Dyn,
    }
}

fn object(schema: &Structural, is_resource: bool) -> Type {
    let mut fields: Vec<(String, Type)> = schema
        .properties
        .iter()
        .filter(|(name, _)| !(is_resource && META_FIELDS.contains(&&***name)))
        .map(|(name, child)| (name.to_string(), type_of(child, child.is_embedded)))
        .collect();
    if is_resource {
        let metadata = ["name", "generateName"].map(|name| (name.to_owned(), Type::String));
        fields.push(("apiVersion".to_owned(), Type::String));
        fields.push(("kind".to_owned(), Type::String));
        fields.push(("metadata".to_owned(), Type::object("object", metadata)));
    }
    Type::object("object", fields)
}

fn semantics(schema: &Structural) -> ListSemantics {
    match &schema.list {
        Some(ListKind::Set) => ListSemantics::Set,
        Some(ListKind::Map(keys)) => {
            let keys = keys.iter().map(|key| key.name.to_string());
            ListSemantics::Map(keys.collect())
        }
        _ => ListSemantics::Atomic,
    }
}
