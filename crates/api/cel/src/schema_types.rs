//! Derives the CEL type of a built-in kind from its schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_apimachinery::schema::{Object, Schema};

use super::types::{Field, ObjectType, Type, escape_property};

/// Maximum nesting of structs. Anything deeper, as in a recursive kind, is `dyn`.
const MAX_DEPTH: usize = 16;

/// The CEL type of values with this schema.
pub fn type_of_schema(schema: &Schema) -> Type {
    TypeCache::default().convert(schema, 0)
}

/// The types of the structs seen so far, so that each is built once.
#[derive(Default)]
struct TypeCache(BTreeMap<Box<str>, Type>);

impl TypeCache {
    fn convert(&mut self, schema: &Schema, depth: usize) -> Type {
        match schema {
            Schema::Object(object) => self.object(object, depth),
            Schema::Map(value) => Type::map(Type::String, self.convert(value, depth)),
            Schema::List(list) => Type::list(self.convert(&list.item, depth)),
            Schema::String | Schema::Quantity => Type::String,
            Schema::Bool => Type::Bool,
            Schema::Int32 | Schema::Int64 => Type::Int,
            Schema::Double => Type::Double,
            Schema::Bytes => Type::Bytes,
            Schema::Time | Schema::MicroTime => Type::Timestamp,
            Schema::IntOrString
            | Schema::Any
            | Schema::Deduced
            | Schema::Recursive(_)
            | Schema::RecursiveOrAny(_) => Type::Dyn,
        }
    }

    fn object(&mut self, object: &Object, depth: usize) -> Type {
        if let Some(cached) = self.0.get(&object.definition) {
            return cached.clone();
        }
        if depth >= MAX_DEPTH {
            return Type::Dyn;
        }
        let fields = object.fields.iter().filter_map(|(json, field)| {
            let value = self.convert(&field.schema, depth + 1);
            let json = json.to_string();
            Some((escape_property(&json)?, Field { json, value }))
        });
        let ty = Type::Object(Arc::new(ObjectType {
            name: object.name.to_string(),
            fields: fields.collect(),
        }));
        self.0.insert(object.definition.clone(), ty.clone());
        ty
    }
}
