//! Converts a structural schema to the one that managed fields and server-side apply use.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::schema::{Field, List, ListKind, Object, Schema, compile};

use super::structural::{Additional, Structural};

/// The shape of a resource: its own schema, and the metadata that every object has.
pub(crate) fn of_resource(schema: &Structural, kind: &str, definition: &str) -> Schema {
    let mut fields = fields(schema);
    add_meta(&mut fields);
    object(schema, kind, definition, fields)
}

/// The shape of `metadata`.
pub(crate) fn metadata() -> Schema {
    static METADATA: LazyLock<Schema> =
        LazyLock::new(|| compile(|generator| generator.subschema_for::<ObjectMeta>()));
    METADATA.clone()
}

fn add_meta(fields: &mut BTreeMap<Box<str>, Field>) {
    for (name, schema) in [
        ("apiVersion", Schema::String),
        ("kind", Schema::String),
        ("metadata", metadata()),
    ] {
        let field = Field {
            // An object has metadata before anybody sets any.
            by_value: name == "metadata",
            ..field(schema, false)
        };
        fields.insert(name.into(), field);
    }
}

fn field(schema: Schema, atomic: bool) -> Field {
    Field {
        schema,
        required: false,
        keeps_zero: true,
        by_value: false,
        retain_keys: false,
        atomic,
    }
}

fn fields(schema: &Structural) -> BTreeMap<Box<str>, Field> {
    let fields = schema.properties.iter();
    fields
        .map(|(name, of)| (name.clone(), field(shape(of), of.is_atomic_map)))
        .collect()
}

fn object(
    schema: &Structural,
    name: &str,
    definition: &str,
    fields: BTreeMap<Box<str>, Field>,
) -> Schema {
    let rest = match &schema.additional {
        Some(Additional::Of(of)) => Some(shape(of)),
        Some(Additional::Any(true)) => Some(Schema::Deduced),
        _ => schema.preserves_unknown.then_some(Schema::Deduced),
    };
    Schema::Object(Arc::new(Object {
        name: name.into(),
        definition: definition.into(),
        fields,
        atomic: schema.is_atomic_map,
        rest,
        times: Vec::new(),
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
            Some(Additional::Of(of)) => Schema::Map(Arc::new(shape(of))),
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
