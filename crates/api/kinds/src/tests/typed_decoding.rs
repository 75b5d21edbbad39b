//! Tests that the Rust type of each kind can decode every object that validation accepts, even one with most fields missing.
//!
//! A stored object that cannot be decoded would break every component that lists its kind.

use kontiki_apimachinery::schema::Schema;
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

use crate::built_in::KINDS;

/// Structs, lists and maps, and no value in any of them.
fn bare(schema: &Schema) -> Value {
    match schema {
        Schema::Object(object) => {
            let fields = object.fields.iter();
            let fields = fields.map(|(name, field)| (name.to_string(), bare(&field.schema)));
            Value::Object(fields.collect())
        }
        Schema::List(list) if is_typed(&list.item) => json!([bare(&list.item)]),
        Schema::Map(item) if is_typed(item) => json!({"a": bare(item)}),
        _ => Value::Null,
    }
}

/// Whether the type has a default that decoding uses for null.
fn is_typed(schema: &Schema) -> bool {
    !matches!(
        schema,
        Schema::Any | Schema::Deduced | Schema::Later(_) | Schema::Either(_)
    )
}

#[test]
fn what_a_kind_takes_its_type_reads() {
    // Kinds that are computed when they are read are never sent by clients.
    for kind in KINDS.iter().filter(|kind| !kind.is_observed()) {
        let Kind::BuiltIn(built_in) = kind else {
            panic!("{kind:?}")
        };
        let mut object = bare(kind.schema());
        assert_eq!(kind.check(&mut object), Ok(Vec::new()), "{kind:?}");
        let read = (built_in.read)(&object);
        assert!(read.is_ok(), "{kind:?} as sent: {read:?}");
        kind.default(&mut object);
        let read = (built_in.read)(&object);
        assert!(read.is_ok(), "{kind:?} with defaults: {read:?}");
    }
}
