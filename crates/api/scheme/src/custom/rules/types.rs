//! The CEL type of a value in a schema (upstream's `apiserver/pkg/cel/common`).

use kontiki_apimachinery::schema::ListKind;
use kontiki_cel::{ListSemantics, Type};

use crate::custom::structural::{Additional, META_FIELDS, Structural};

/// The CEL type of a value for stored rules. Values that have no type in upstream are `dyn`.
/// `is_resource` adds `apiVersion`, `kind` and `metadata`.
pub(super) fn type_of(schema: &Structural, is_resource: bool) -> Type {
    convert(schema, is_resource, None).unwrap_or(Type::Dyn)
}

/// The type for new rules, exactly as upstream declares it. Values without a `type` have none, and
/// cannot be selected.
pub(super) fn strict_type_of(schema: &Structural, is_resource: bool) -> Option<Type> {
    convert(schema, is_resource, Some("selfType"))
}

/// `name` is only given for a strict type. It is the path from `self`, so objects at different
/// paths cannot be compared.
fn convert(schema: &Structural, is_resource: bool, name: Option<&str>) -> Option<Type> {
    let child = |child: &Structural, step: &str| {
        let name = name.map(|name| format!("{name}.{step}"));
        convert(child, child.is_embedded, name.as_deref())
    };
    let is_open = name.is_none() && schema.properties.is_empty() && !is_resource;
    Some(match (&*schema.kind, &schema.additional) {
        _ if schema.is_int_or_string => Type::Dyn,
        ("array", _) => {
            let item = child(schema.items.as_deref()?, "@idx")?;
            Type::list_with_semantics(item, semantics(schema))
        }
        ("object", Some(Additional::Schema(values))) => {
            Type::map(Type::String, child(values, "@elem")?)
        }
        ("object", Some(Additional::Any(true))) if is_open => Type::map(Type::String, Type::Dyn),
        ("object", _) if is_open && schema.preserves_unknown => Type::Dyn,
        ("object", _) => {
            let adds_meta = is_resource && !declares_meta(schema);
            let mut fields: Vec<(String, Type)> = (schema.properties.iter())
                .filter(|(name, _)| !(adds_meta && META_FIELDS.contains(&&***name)))
                .filter_map(|(name, property)| Some((name.to_string(), child(property, name)?)))
                .collect();
            let name = name.unwrap_or("object");
            if adds_meta {
                let names = METADATA_FIELDS.map(|name| (name.to_owned(), Type::String));
                let metadata = Type::object(format!("{name}.metadata"), names);
                fields.push(("apiVersion".to_owned(), Type::String));
                fields.push(("kind".to_owned(), Type::String));
                fields.push(("metadata".to_owned(), metadata));
            }
            Type::object(name, fields)
        }
        ("integer", _) => Type::Int,
        ("number", _) => Type::Double,
        ("boolean", _) => Type::Bool,
        ("string", _) => match schema.format() {
            Some("date" | "date-time") => Type::Timestamp,
            Some("duration") => Type::Duration,
            Some("byte") => Type::Bytes,
            _ => Type::String,
        },
        _ if name.is_some() => return None,
        _ => Type::Dyn,
    })
}

/// The fields of `metadata` that the rules of a resource can always read.
pub(super) const METADATA_FIELDS: [&str; 2] = ["name", "generateName"];

/// Whether the schema of a resource declares all fields that would otherwise be added. It is then
/// taken as it is, with its limits.
pub(super) fn declares_meta(schema: &Structural) -> bool {
    let has_strings = |schema: &Structural, names: [&str; 2]| {
        let is_string =
            |name| (schema.properties.get(name)).is_some_and(|field| &*field.kind == "string");
        names.into_iter().all(is_string)
    };
    let metadata = schema.properties.get("metadata");
    has_strings(schema, ["apiVersion", "kind"])
        && metadata.is_some_and(|metadata| has_strings(metadata, METADATA_FIELDS))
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
