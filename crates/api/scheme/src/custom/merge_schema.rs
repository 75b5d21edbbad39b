//! Converts a structural schema to the one that managed fields and server-side apply use.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::schema::{Field, List, ListKind, Object, Schema, compile};

use super::structural::{Additional, Structural};

/// The schema of a resource: its own fields plus `apiVersion`, `kind` and `metadata`.
pub(crate) fn resource_schema(schema: &Structural, kind: &str, definition: &str) -> Schema {
    let mut fields = fields(schema);
    add_meta(&mut fields);
    object(schema, kind, definition, fields)
}

pub(crate) fn metadata() -> Schema {
    static METADATA: LazyLock<Schema> =
        LazyLock::new(|| compile(|generator| generator.subschema_for::<ObjectMeta>()));
    METADATA.clone()
}

fn add_meta(fields: &mut BTreeMap<Box<str>, Field>) {
    for (name, schema) in
        [("apiVersion", Schema::String), ("kind", Schema::String), ("metadata", metadata())]
    {
        let field = Field {
            // Go stores metadata by value, so every object has it.
            by_value: name == "metadata",
            ..field(schema, false)
        };
        fields.insert(name.into(), field);
    }
}

pub(super) fn field(schema: Schema, atomic: bool) -> Field {
    Field { schema, required: false, keeps_zero: true, by_value: false, retain_keys: false, atomic }
}

fn fields(schema: &Structural) -> BTreeMap<Box<str>, Field> {
    schema
        .properties
        .iter()
        .map(|(name, child)| (name.clone(), field(shape(child), child.is_atomic_map)))
        .collect()
}

fn object(
    schema: &Structural,
    name: &str,
    definition: &str,
    fields: BTreeMap<Box<str>, Field>,
) -> Schema {
    let rest = match &schema.additional {
        Some(Additional::Schema(child)) => Some(shape(child)),
        Some(Additional::Any(true)) => Some(Schema::Deduced),
        _ => schema.preserves_unknown.then_some(Schema::Deduced),
    };
    Schema::Object(Arc::new(Object {
        name: name.into(),
        definition: definition.into(),
        fields,
        atomic: schema.is_atomic_map,
        additional: rest,
        times: Vec::new(),
        completions: Vec::new(),
    }))
}

fn shape(schema: &Structural) -> Schema {
    if schema.is_int_or_string {
        return Schema::IntOrString;
    }
    match &*schema.kind {
        "object" if schema.is_embedded => {
            let mut fields = fields(schema);
            add_meta(&mut fields);
            object(schema, "", "", fields)
        }
        "object" if schema.properties.is_empty() => match &schema.additional {
            Some(Additional::Schema(child)) => Schema::Map(Arc::new(shape(child))),
            Some(Additional::Any(true)) => Schema::Map(Arc::new(Schema::Deduced)),
            _ if schema.preserves_unknown => Schema::Deduced,
            _ => object(schema, "", "", BTreeMap::new()),
        },
        "object" => object(schema, "", "", fields(schema)),
        "array" => Schema::List(Arc::new(List {
            item: schema.items.as_deref().map_or(Schema::Deduced, shape),
            kind: schema.list.clone().unwrap_or(ListKind::Atomic),
            merge: None,
        })),
        "string" => Schema::String,
        "integer" => Schema::Int64,
        "number" => Schema::Double,
        "boolean" => Schema::Bool,
        _ => Schema::Deduced,
    }
}
