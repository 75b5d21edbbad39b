//! Values during an evaluation. JSON is borrowed and only inspected as far as the expression needs;
//! it is never converted in advance.

use std::net::IpAddr;
use std::sync::Arc;

use chrono::{DateTime, TimeDelta, Utc};
use ipnet::IpNet;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::semver::Version;
use serde_json::Value as Json;

use super::authorizer::Authz;
use super::error::EvalError;
use super::formats::Format;
use super::types::{ListType, ObjectType, Type};
use super::url::Url;

mod compare;
mod json;
mod nested;
mod text;

pub use nested::Nested;
pub use text::Text;

pub(crate) type EvalResult<'a> = Result<Value<'a>, EvalError>;

#[derive(Debug, Clone)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    Timestamp(DateTime<Utc>),
    Duration(TimeDelta),
    List(List<'a>),
    /// A map, or an object.
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, identified by its name.
    Type(Arc<str>),
    Url(Arc<Url>),
    Ip(IpAddr),
    Cidr(IpNet),
    Quantity(Quantity),
    Semver(Arc<Version>),
    Format(&'static Format),
    /// The authorizer, a partial check, or a decision.
    Authz(Authz<'a>),
}

#[derive(Debug, Clone)]
pub enum List<'a> {
    /// Created by the expression. The result of `+` has the type of its left operand.
    Owned(Arc<Nested<Value<'a>>>, Option<&'a ListType>),
    /// Borrowed from the input, with its type if a schema declares one.
    Json(&'a [Json], Option<&'a ListType>),
}

#[derive(Debug, Clone)]
pub enum Map<'a> {
    /// Created by the expression, in insertion order.
    Owned(Arc<Nested<(Value<'a>, Value<'a>)>>),
    /// Created by a struct literal of the named type.
    Struct(Arc<str>, Arc<Nested<(Value<'a>, Value<'a>)>>),
    /// Borrowed from the input, with the type of its values.
    Json(&'a serde_json::Map<String, Json>, &'a Type),
    /// Borrowed from the input, with declared fields.
    Object(&'a serde_json::Map<String, Json>, &'a ObjectType),
}

impl<'a> Value<'a> {
    pub fn string(text: impl Into<Text<'a>>) -> Self {
        Self::String(text.into())
    }

    pub fn list(elements: Vec<Self>) -> Self {
        Self::typed_list(elements, None)
    }

    pub(crate) fn typed_list(elements: Vec<Self>, ty: Option<&'a ListType>) -> Self {
        let child_depth = elements.iter().map(Self::depth).max();
        Self::List(List::Owned(Arc::new(Nested::new(elements, child_depth)), ty))
    }

    pub fn map(entries: Vec<(Self, Self)>) -> Self {
        Self::Map(Map::Owned(Self::nested_entries(entries)))
    }

    pub(super) fn structure(name: Arc<str>, fields: Vec<(Self, Self)>) -> Self {
        Self::Map(Map::Struct(name, Self::nested_entries(fields)))
    }

    fn nested_entries(entries: Vec<(Self, Self)>) -> Arc<Nested<(Self, Self)>> {
        // Keys are scalars.
        let child_depth = entries.iter().map(|(_, value)| value.depth()).max();
        Arc::new(Nested::new(entries, child_depth))
    }

    /// An optional that holds a value.
    pub fn some(value: Self) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    pub fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Arc::new))
    }

    /// The name of the value's type, as `type(x)` returns it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authz(authz) => authz.type_name(),
        }
    }

    /// Whether the value can be passed for a parameter of type `wanted`.
    pub(super) fn matches_type(&self, expected: &Type) -> bool {
        match (expected, self) {
            (Type::Dyn | Type::Param(_), _)
            | (Type::Null, Self::Null)
            | (Type::Bool, Self::Bool(_))
            | (Type::Int, Self::Int(_))
            | (Type::Uint, Self::Uint(_))
            | (Type::Double, Self::Double(_))
            | (Type::String, Self::String(_))
            | (Type::Bytes, Self::Bytes(_))
            | (Type::Timestamp, Self::Timestamp(_))
            | (Type::Duration, Self::Duration(_))
            | (Type::List(_), Self::List(_))
            | (Type::Map(_) | Type::Object(_), Self::Map(_))
            | (Type::Optional(_), Self::Optional(_))
            | (Type::Type, Self::Type(_)) => true,
            (Type::Opaque(name), value) => *name == value.type_name(),
            _ => false,
        }
    }

    /// The size by which operations on the value are charged.
    pub(super) fn weight(&self) -> u64 {
        match self {
            Self::String(text) => text.len() as u64,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::List(list) => list.len() as u64,
            Self::Map(map) => map.len() as u64,
            _ => 1,
        }
    }
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Owned(elements, _) => elements.len(),
            Self::Json(elements, _) => elements.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, i: usize) -> Option<Value<'a>> {
        match self {
            Self::Owned(elements, _) => elements.get(i).cloned(),
            Self::Json(elements, ty) => {
                let ty = ty.map_or(&Type::Dyn, |ty| &ty.element);
                elements.get(i).map(|element| Value::from_typed_json(element, ty))
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Value<'a>> + '_ {
        (0..self.len()).filter_map(|i| self.get(i))
    }

    pub(super) fn schema(&self) -> Option<&'a ListType> {
        match self {
            Self::Owned(_, ty) | Self::Json(_, ty) => *ty,
        }
    }
}

impl<'a> Map<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Owned(entries) | Self::Struct(_, entries) => entries.len(),
            Self::Json(object, _) => object.len(),
            Self::Object(object, ty) => ty
                .fields
                .values()
                .filter(|field| object.get(&field.json).is_some_and(|value| !value.is_null()))
                .count(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn get(
        &self,
        key: &Value<'_>,
        budget: &mut super::Budget,
    ) -> Result<Option<Value<'a>>, EvalError> {
        let name = match (self, key) {
            (Self::Owned(entries) | Self::Struct(_, entries), key) => {
                for (candidate, value) in entries.iter() {
                    if candidate.equals(key, budget)? {
                        return Ok(Some(value.clone()));
                    }
                }
                return Ok(None);
            }
            (_, Value::String(name)) => name,
            _ => return Ok(None),
        };
        Ok(match self {
            Self::Owned(_) | Self::Struct(..) => None,
            Self::Json(object, ty) => {
                object.get(name.as_str()).map(|value| Value::from_typed_json(value, ty))
            }
            Self::Object(object, ty) => {
                ty.fields.get(name.as_str()).and_then(|field| Value::field(object, field))
            }
        })
    }

    pub fn entries(&self) -> Vec<(Value<'a>, Value<'a>)> {
        match self {
            Self::Owned(entries) | Self::Struct(_, entries) => entries.to_vec(),
            Self::Json(object, ty) => object
                .iter()
                .map(|(key, value)| {
                    (Value::string(key.as_str()), Value::from_typed_json(value, ty))
                })
                .collect(),
            Self::Object(object, ty) => ty
                .fields
                .iter()
                .filter_map(|(name, field)| {
                    let value = Value::field(object, field)?;
                    Some((Value::string(name.as_str()), value))
                })
                .collect(),
        }
    }
}
