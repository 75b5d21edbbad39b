//! The schema of each kind, compiled once from k8s-openapi's generated JSON schemas and upstream's
//! list and merge rules.
//!
//! Used by strict decoding (`check`), strategic merge patches, server-side apply and OpenAPI. Every
//! replica keeps the schemas in memory, so they are compact: no descriptions, shared definitions,
//! and no schemars tree.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde_json::{Map, Value};

mod check;
pub mod compile;
mod rules;
mod written;

pub use check::{Checked, Error, check, check_applied};
pub use compile::compile;
pub use rules::{DROPPED_IF_EMPTY, ListRule, is_atomic, rule};
pub use written::{Completion, complete};

#[derive(Debug, Clone)]
pub enum Schema {
    /// A struct with known fields.
    Object(Arc<Object>),
    /// A map with string keys.
    Map(Arc<Schema>),
    List(Arc<List>),
    String,
    Bool,
    Int32,
    Int64,
    Double,
    /// A base64 string.
    Bytes,
    IntOrString,
    Quantity,
    /// RFC 3339, seconds.
    Time,
    /// RFC 3339, microseconds.
    MicroTime,
    /// Anything (raw extension, fieldsV1).
    Any,
    /// Any value, where objects are treated as maps: the parts of a custom resource that its schema
    /// does not specify.
    Deduced,
    /// A reference to a struct that contains itself (`JSONSchemaProps`).
    Recursive(Recursive),
    /// Such a reference, or any value that is not an object.
    RecursiveOrAny(Recursive),
}

/// A reference to a recursive schema, which is set once that schema is compiled.
#[derive(Clone, Default)]
pub struct Recursive(Arc<OnceLock<Schema>>);

impl Recursive {
    fn get(&self) -> &Schema {
        self.0.get().unwrap_or(&Schema::Any)
    }
}

// A derived implementation would recurse forever.
impl fmt::Debug for Recursive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Later")
    }
}

#[derive(Debug)]
pub struct Object {
    /// Go type name, such as `DeploymentSpec`.
    pub name: Box<str>,
    /// Full definition name, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub definition: Box<str>,
    pub fields: BTreeMap<Box<str>, Field>,
    /// Whether server-side apply treats it as a single value (`x-kubernetes-map-type: atomic`).
    pub atomic: bool,
    /// The schema of fields that are not in `fields`; `None` if there can be no others.
    pub additional: Option<Schema>,
    /// Time fields that Go writes even if they are unset. Typed clients reject an object that lacks
    /// one.
    pub times: Vec<(Box<str>, Schema)>,
    /// The fields that [`complete`] may change, directly or in nested values, sorted by name.
    pub completions: Vec<Completion>,
}

#[derive(Debug, Clone)]
pub struct Field {
    pub schema: Schema,
    /// Whether OpenAPI lists the field as required.
    pub required: bool,
    /// Whether a zero value (false, 0, an empty string, list or map) differs from an absent field.
    pub keeps_zero: bool,
    /// Whether the JSON of the enclosing struct's zero value contains the field, because Go stores
    /// the field by value or it has no `omitempty`.
    pub by_value: bool,
    /// Strategic merge: `retainKeys` among the field's patch strategies.
    pub retain_keys: bool,
    /// Whether server-side apply treats a map or struct in this field as a single value.
    pub atomic: bool,
}

#[derive(Debug)]
pub struct List {
    pub item: Schema,
    /// How server-side apply identifies items.
    pub kind: ListKind,
    /// Strategic merge: `None` replaces the list.
    pub merge: Option<Merge>,
}

/// How server-side apply identifies items (`x-kubernetes-list-type`).
#[derive(Debug, Clone, PartialEq)]
pub enum ListKind {
    /// The list is a single value.
    Atomic,
    /// A set of scalars.
    Set,
    /// Objects with these key fields.
    Map(Arc<[Key]>),
}

/// A key field of a list's items.
#[derive(Debug, Clone, PartialEq)]
pub struct Key {
    pub name: Box<str>,
    /// The value to assume if an item omits the field.
    pub default: Option<Value>,
}

impl Key {
    /// The value of this key field in an item, or its default.
    pub fn value_in<'a>(&'a self, item: &'a Value) -> Option<&'a Value> {
        item.get(&*self.name).filter(|value| !value.is_null()).or(self.default.as_ref())
    }
}

/// How strategic merge joins lists (`patchStrategy: merge`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// Scalar items are matched by value.
    Set,
    /// Items are matched by this key field.
    Key(&'static str),
}

impl Schema {
    /// Follows a recursive reference; any other schema resolves to itself.
    pub fn resolved(&self) -> &Self {
        match self {
            Self::Recursive(reference) | Self::RecursiveOrAny(reference) => reference.get(),
            other => other,
        }
    }

    /// The field of a struct, or the value of a map.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        match self.resolved() {
            Self::Object(object) => {
                (object.fields.get(name)).map(|field| &field.schema).or(object.additional.as_ref())
            }
            Self::Map(value) => Some(value),
            Self::Deduced => Some(self),
            _ => None,
        }
    }

    /// The schema at a path of field names, in which `[]` selects the items of a list.
    pub fn at_path(&self, path: &[&str]) -> Option<&Schema> {
        path.iter().try_fold(self, |schema, step| match (schema, *step) {
            (Self::List(list), "[]") => Some(&list.item),
            (schema, step) => schema.field(step),
        })
    }

    /// The zero value of a struct, as Go writes it.
    pub fn zero_value(&self) -> Value {
        let mut zero = Value::Object(Map::new());
        complete(self, &mut zero);
        zero
    }

    pub fn list(&self) -> Option<&List> {
        if let Self::List(list) = self { Some(list) } else { None }
    }
}

/// The schema of a built-in kind. This crate's tests cannot use `Kind::schema`, whose result is a
/// type of the copy of this crate that `kontiki-kinds` links.
#[cfg(test)]
pub(crate) fn for_test(kind: &kontiki_scheme::kind::Kind) -> &'static Schema {
    let kontiki_scheme::kind::Kind::BuiltIn(kind) = kind else {
        panic!("{kind:?} is not built in")
    };
    Box::leak(Box::new(compile(kind.definition)))
}
