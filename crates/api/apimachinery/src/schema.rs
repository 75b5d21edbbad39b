//! The schema of each kind, compiled once from k8s-openapi's generated JSON schemas and upstream's list and merge rules.
//!
//! Read by: strict decoding (`check`), strategic merge and server-side apply (apiserver), OpenAPI. Kept small, since
//! every replica holds it: no descriptions, shared definitions, no schemars tree.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde_json::{Map, Value};

mod check;
pub mod compile;
mod rules;

pub use check::{Checked, Error, check, check_applied};
pub use compile::compile;
pub use rules::{ListRule, is_atomic, rule};

/// The shape of one value.
#[derive(Debug, Clone)]
pub enum Schema {
    /// A struct with known fields.
    Object(Arc<Object>),
    /// A map from any string.
    Map(Arc<Schema>),
    /// A list.
    List(Arc<List>),
    /// Text.
    String,
    /// True or false.
    Bool,
    /// 32-bit integer.
    Int32,
    /// 64-bit integer.
    Int64,
    /// Floating point.
    Double,
    /// Base64 text.
    Bytes,
    /// Integer or text.
    IntOrString,
    /// A `resource.Quantity`.
    Quantity,
    /// RFC 3339, seconds.
    Time,
    /// RFC 3339, microseconds.
    MicroTime,
    /// Anything (raw extension, fieldsV1).
    Any,
    /// Anything, a map being one of anything: what no schema names of a custom object.
    Deduced,
    /// A struct that contains itself (`JSONSchemaProps`).
    Later(Later),
    /// That struct, or anything that is no object.
    Either(Later),
}

/// A schema that is known once the one that holds it is.
#[derive(Clone, Default)]
pub struct Later(Arc<OnceLock<Schema>>);

impl Later {
    fn get(&self) -> &Schema {
        self.0.get().unwrap_or(&Schema::Any)
    }
}

// Not derived: it would never end.
impl fmt::Debug for Later {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Later")
    }
}

/// A struct.
#[derive(Debug)]
pub struct Object {
    /// Go type name, such as `DeploymentSpec`.
    pub name: Box<str>,
    /// Full definition name, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub definition: Box<str>,
    /// Fields by JSON name.
    pub fields: BTreeMap<Box<str>, Field>,
    /// Whether it is one value to server-side apply (`x-kubernetes-map-type: atomic`).
    pub atomic: bool,
    /// What fields beyond those may be; none where there are no others.
    pub rest: Option<Schema>,
    /// Times that Go writes although nobody has set them. Without one typed readers refuse the whole object.
    pub times: Vec<(Box<str>, Schema)>,
}

/// A field of a struct.
#[derive(Debug, Clone)]
pub struct Field {
    /// Its shape.
    pub schema: Schema,
    /// Whether Go writes it even when empty.
    pub required: bool,
    /// Whether a zero value (false, 0, an empty string, list or map) differs from an absent field.
    pub keeps_zero: bool,
    /// Whether Go stores this struct by value, so that new objects always contain it.
    pub by_value: bool,
    /// Strategic merge: `retainKeys` among the field's patch strategies.
    pub retain_keys: bool,
    /// Whether a map or struct at this field is one value to server-side apply.
    pub atomic: bool,
}

/// A list.
#[derive(Debug)]
pub struct List {
    /// Shape of its items.
    pub item: Schema,
    /// How server-side apply tells items apart.
    pub kind: ListKind,
    /// Strategic merge: `None` replaces the list.
    pub merge: Option<Merge>,
}

/// How server-side apply tells items apart (`x-kubernetes-list-type`).
#[derive(Debug, Clone, PartialEq)]
pub enum ListKind {
    /// One value.
    Atomic,
    /// A set of scalars.
    Set,
    /// Objects with these key fields.
    Map(Arc<[Key]>),
}

/// A key field of a list's items.
#[derive(Debug, Clone, PartialEq)]
pub struct Key {
    /// Its name.
    pub name: Box<str>,
    /// What it is when it is left out.
    pub default: Option<Value>,
}

impl Key {
    /// The field of an item, or what it is when it is left out.
    pub fn of<'a>(&'a self, item: &'a Value) -> Option<&'a Value> {
        let given = item.get(&*self.name).filter(|value| !value.is_null());
        given.or(self.default.as_ref())
    }
}

/// How strategic merge joins lists (`patchStrategy: merge`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// By value: scalars.
    Set,
    /// By this key field.
    Key(&'static str),
}

impl Schema {
    /// Itself, or what it became known as.
    pub fn known(&self) -> &Self {
        match self {
            Self::Later(later) | Self::Either(later) => later.get(),
            known => known,
        }
    }

    /// The field of a struct, or the value of a map.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        match self.known() {
            Self::Object(object) => (object.fields.get(name))
                .map(|field| &field.schema)
                .or(object.rest.as_ref()),
            Self::Map(value) => Some(value),
            Self::Deduced => Some(self),
            _ => None,
        }
    }

    /// The shape at a path of field names; lists are stepped into with `[]`.
    pub fn at(&self, path: &[&str]) -> Option<&Schema> {
        path.iter()
            .try_fold(self, |schema, step| match (schema, *step) {
                (Self::List(list), "[]") => Some(&list.item),
                (schema, step) => schema.field(step),
            })
    }

    /// A struct that nobody has set, as Go writes it: with the numbers and truth values that it never leaves out.
    pub fn unset(&self) -> Value {
        let Self::Object(object) = self.known() else {
            return Value::Object(Map::new());
        };
        let required = object.fields.iter().filter(|(_, field)| field.required);
        let zeros = required.filter_map(|(name, field)| {
            let zero: Value = match field.schema {
                Self::Bool => false.into(),
                Self::Int32 | Self::Int64 => 0.into(),
                _ => return None,
            };
            Some((name.to_string(), zero))
        });
        zeros.collect()
    }

    /// The list, if it is one.
    pub fn list(&self) -> Option<&List> {
        if let Self::List(list) = self {
            Some(list)
        } else {
            None
        }
    }
}

/// The schema of a built-in kind. `Kind::schema` will not do in this crate's tests: it belongs to the copy of this crate that
/// `kontiki-kinds` links.
#[cfg(test)]
pub(crate) fn for_test(kind: &kontiki_scheme::kind::Kind) -> &'static Schema {
    let kontiki_scheme::kind::Kind::BuiltIn(kind) = kind else {
        panic!("{kind:?} is not built in")
    };
    Box::leak(Box::new(compile(kind.definition)))
}
