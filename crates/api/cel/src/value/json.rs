//! Conversion from and to JSON.

use serde_json::{Number, Value as Json};

use super::{List, Map, Value};
use crate::time::{parse_schema_duration, parse_schema_timestamp};
use crate::types::{Field, Type};

static DYN: Type = Type::Dyn;

impl<'a> Value<'a> {
    /// Borrows JSON that has no schema.
    pub fn from_json(json: &'a Json) -> Self {
        Self::from_typed_json(json, &DYN)
    }

    /// Borrows JSON as a value of the type that its schema declares. JSON that does not match the
    /// type keeps its own.
    pub fn from_typed_json(json: &'a Json, ty: &'a Type) -> Self {
        match (json, ty) {
            (Json::Null, _) => Self::Null,
            (Json::Bool(value), _) => Self::Bool(*value),
            (Json::Number(number), ty) => from_number(number, ty),
            (Json::String(text), ty) => from_string(text, ty),
            (Json::Array(elements), Type::List(ty)) => Self::List(List::Json(elements, Some(ty))),
            (Json::Array(elements), _) => Self::List(List::Json(elements, None)),
            (Json::Object(object), Type::Object(ty)) => Self::Map(Map::Object(object, ty)),
            (Json::Object(object), Type::Map(ty)) => Self::Map(Map::Json(object, &ty.1)),
            (Json::Object(object), _) => Self::Map(Map::Json(object, &DYN)),
        }
    }

    /// The value of a field, if it is present. As upstream, a field that is null counts as absent.
    pub(super) fn field(
        object: &'a serde_json::Map<String, Json>,
        field: &'a Field,
    ) -> Option<Self> {
        let value = object.get(&field.json).filter(|value| !value.is_null())?;
        Some(Self::from_typed_json(value, &field.value))
    }

    /// Converts to JSON. Returns `None` for values that JSON cannot represent.
    pub fn to_json(&self) -> Option<Json> {
        Some(match self {
            Self::Null => Json::Null,
            Self::Bool(value) => Json::Bool(*value),
            Self::Int(value) => Json::from(*value),
            Self::Uint(value) => Json::from(*value),
            Self::Double(value) => Json::Number(Number::from_f64(*value)?),
            Self::String(text) => Json::from(text.as_str()),
            Self::List(list) => {
                let elements: Option<Vec<Json>> =
                    list.iter().map(|value| value.to_json()).collect();
                Json::Array(elements?)
            }
            Self::Map(map) => {
                let mut object = serde_json::Map::new();
                for (key, value) in map.entries() {
                    let Self::String(key) = key else { return None };
                    object.insert(key.to_string(), value.to_json()?);
                }
                Json::Object(object)
            }
            Self::Optional(Some(value)) => value.to_json()?,
            _ => return None,
        })
    }
}

fn from_number<'a>(number: &Number, ty: &Type) -> Value<'a> {
    let double = || Value::Double(number.as_f64().unwrap_or(f64::NAN));
    match (ty, number.as_i64()) {
        (Type::Double, _) | (_, None) => double(),
        (_, Some(value)) => Value::Int(value),
    }
}

fn from_string<'a>(text: &'a str, ty: &Type) -> Value<'a> {
    match ty {
        Type::Timestamp => {
            parse_schema_timestamp(text).map_or_else(|| Value::string(text), Value::Timestamp)
        }
        Type::Duration => {
            parse_schema_duration(text).map_or_else(|| Value::string(text), Value::Duration)
        }
        Type::Bytes => {
            use base64::Engine as _;
            let decoded = crate::formats::BASE64.decode(text);
            decoded.map_or_else(|_| Value::string(text), |bytes| Value::Bytes(bytes.into()))
        }
        _ => Value::string(text),
    }
}
