//! The expressions of a MutatingAdmissionPolicy: the struct types `Object` and `JSONPatch`, and
//! their conversion to JSON.
//!
//! `Object` and the types below it, such as `Object.spec.containers`, accept any field. The schema
//! of the mutated kind is only checked when the result is applied.

use base64::Engine as _;
use kontiki_apimachinery::size::{Budget, MAX_OBJECTS, Size};
use kontiki_base::limits::REQUEST_BYTES;
use serde_json::{Number, Value as Json, json};

use super::error::{CompileError, EvalError};
use super::time::{format_duration, format_timestamp};
use super::value::{Map, Value};
use super::{Environment, Program, Type};

const OBJECT: &str = "Object";
const JSON_PATCH: &str = "JSONPatch";
/// The function that escapes a key for a JSON pointer.
pub(crate) const ESCAPE_KEY: &str = "jsonpatch.escapeKey";

/// The `patchType` of a mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchType {
    ApplyConfiguration,
    JsonPatch,
}

impl PatchType {
    pub const ALL: [Self; 2] = [Self::ApplyConfiguration, Self::JsonPatch];

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|ty| ty.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::ApplyConfiguration => "ApplyConfiguration",
            Self::JsonPatch => JSON_PATCH,
        }
    }

    /// The field of a mutation that holds the expression.
    pub const fn field(self) -> &'static str {
        match self {
            Self::ApplyConfiguration => "applyConfiguration",
            Self::JsonPatch => "jsonPatch",
        }
    }

    /// Compiles the expression of a mutation, given the environment of its policy.
    pub fn compile(self, source: &str, environment: &Environment) -> Result<Program, CompileError> {
        let environment = Environment { has_patch_types: true, ..environment.clone() };
        let result = match self {
            Self::ApplyConfiguration => Type::Struct(OBJECT.into()),
            Self::JsonPatch => Type::list(Type::Struct(JSON_PATCH.into())),
        };
        Program::compile_expecting(source, &environment, &[result])
    }

    /// Converts the result of a mutation's expression to a partial object, or to a list of
    /// operations.
    pub fn to_json(self, result: &Value<'_>) -> Result<Json, EvalError> {
        let mut converter = Converter(Budget::new("the mutation", REQUEST_BYTES, MAX_OBJECTS));
        match (self, result) {
            (Self::ApplyConfiguration, Value::Map(Map::Struct(..))) => {
                converter.value(result, Some(OBJECT))
            }
            (Self::JsonPatch, Value::List(operations)) => {
                (operations.iter()).map(|operation| converter.operation(&operation)).collect()
            }
            _ => Err(EvalError::failed(format!(
                "unsupported return type from {} expression: {}",
                self.name(),
                result.type_name()
            ))),
        }
    }
}

pub(crate) fn is_struct(name: &str) -> bool {
    name == JSON_PATCH || name.split('.').next() == Some(OBJECT)
}

/// The type of a struct's field, or `None` if it has no such field.
pub(crate) fn field_type(name: &str, field: &str) -> Option<Type> {
    match (name, field) {
        (JSON_PATCH, "op" | "path" | "from") => Some(Type::String),
        (JSON_PATCH, field) if field != "value" => None,
        _ => Some(Type::Dyn),
    }
}

/// Converts values within a budget. Values share their parts, so a cheap expression can describe an
/// exponentially large one.
struct Converter(Budget);

impl Converter {
    fn charge(&mut self, size: Size) -> Result<(), EvalError> {
        self.0.charge(size).map_err(|error| EvalError::failed(error.0))
    }

    fn operation(&mut self, operation: &Value<'_>) -> Result<Json, EvalError> {
        let fields = match operation {
            Value::Map(Map::Struct(name, fields)) if &**name == JSON_PATCH => fields,
            other => {
                return Err(EvalError::failed(format!(
                    "type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch, got element of {}",
                    other.type_name()
                )));
            }
        };
        let mut json = json!({"op": "", "path": ""});
        for (name, value) in fields.iter() {
            let name = key(name)?;
            // `value` may be any part of the object, so the type names of nested structs are
            // checked relative to its own type name.
            let root = match value {
                Value::String(_) => None,
                Value::Map(Map::Struct(root, _)) if name == "value" => Some(&**root),
                _ if name == "value" => None,
                other => {
                    return Err(EvalError::failed(format!(
                        "unexpected type {} for JSONPatchType '{name}' field",
                        other.type_name()
                    )));
                }
            };
            json[name] = self.value(value, root)?;
        }
        Ok(json)
    }

    /// `expected` is the type that a struct must have in this position, if that is known.
    fn value(&mut self, value: &Value<'_>, expected: Option<&str>) -> Result<Json, EvalError> {
        let json = match value {
            Value::Map(map) => return self.object(map, expected),
            Value::List(list) => {
                self.charge(Size::flat(2 + list.len()))?;
                let elements = list.iter();
                return elements.map(|item| self.value(&item, expected)).collect();
            }
            Value::Optional(Some(value)) => return self.value(value, expected),
            Value::Optional(None) => Some(Json::Null),
            Value::Bytes(bytes) => {
                Some(base64::engine::general_purpose::STANDARD.encode(bytes).into())
            }
            Value::Timestamp(time) => Some(format_timestamp(time).into()),
            Value::Duration(duration) => Some(format_duration(*duration).into()),
            // Go writes 2.0 as 2, so it also fits an integer field.
            Value::Double(number) if *number == (*number as i64) as f64 => {
                Some(Number::from(*number as i64).into())
            }
            other => other.to_json(),
        };
        let json = json.ok_or_else(|| {
            EvalError::failed(format!(
                "a value of type {} has no JSON form: convert it to a string",
                value.type_name()
            ))
        })?;
        self.charge(Size::measure(&json))?;
        Ok(json)
    }

    fn object(&mut self, map: &Map<'_>, expected: Option<&str>) -> Result<Json, EvalError> {
        if let (Map::Struct(name, _), Some(expected)) = (map, expected)
            && **name != *expected
        {
            return Err(EvalError::failed(format!(
                "type mismatch: unexpected type name {name:?}, expected {expected:?}, which matches field name path from \
                 root Object type"
            )));
        }
        self.charge(Size { n_objects: usize::from(!map.is_empty()), ..Size::flat(2) })?;
        let mut object = serde_json::Map::new();
        for (name, value) in map.entries() {
            let name = key(&name)?;
            self.charge(Size::flat(name.len() + 4))?;
            let value = match (map, expected) {
                (Map::Struct(..), Some(ty)) => self.value(&value, Some(&format!("{ty}.{name}")))?,
                _ => self.value(&value, expected)?,
            };
            object.insert(name.to_owned(), value);
        }
        Ok(object.into())
    }
}

fn key<'v>(key: &'v Value<'_>) -> Result<&'v str, EvalError> {
    match key {
        Value::String(key) => Ok(key.as_str()),
        other => {
            Err(EvalError::failed(format!("map key is of type {}, not string", other.type_name())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Variables;

    /// The JSON of a mutation, or its error as a string.
    fn outcome(ty: PatchType, source: &str) -> Json {
        let environment = Environment::new().with_bind().strict();
        let program = match ty.compile(source, &environment) {
            Ok(program) => program,
            Err(error) => return error.issues[0].message.as_str().into(),
        };
        let result = program.evaluate(&Variables::new(), &mut crate::Budget::default());
        let json = result.and_then(|result| ty.to_json(&result));
        json.unwrap_or_else(|error| error.to_string().into())
    }

    #[test]
    fn apply_configurations() {
        for (source, expected) in [
            ("Object{}", json!({})),
            (
                "Object{spec: Object.spec{namespace: 'a', ?b: optional.none(), c: [Object.spec.c{d: {'e/f': 1}}],}}",
                json!({"spec": {"namespace": "a", "c": [{"d": {"e/f": 1}}]}}),
            ),
            ("{'a': 1}", json!("must evaluate to Object but got map(string, int)")),
            ("Object.spec{}", json!("must evaluate to Object but got Object.spec")),
            ("Pod{}", json!("undeclared reference to 'Pod' (in container '')")),
            (
                "Object{spec: Object.status{}}",
                json!(
                    "type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\", which matches field \
                       name path from root Object type"
                ),
            ),
        ] {
            assert_eq!(outcome(PatchType::ApplyConfiguration, source), expected);
        }
    }

    #[test]
    fn json_patches() {
        for (source, expected) in [
            (
                "false ? [] : [JSONPatch{op: 'add', path: '/' + jsonpatch.escapeKey('a/~'), value: Object.spec{n: 2.0}}]",
                json!([{"op": "add", "path": "/a~1~0", "value": {"n": 2}}]),
            ),
            (
                "[JSONPatch{op: 1}]",
                json!("expected type of field 'op' is 'string' but provided type is 'int'"),
            ),
            ("[JSONPatch{to: 'a'}]", json!("undefined field 'to'")),
            ("JSONPatch{}", json!("must evaluate to list(JSONPatch) but got JSONPatch")),
        ] {
            assert_eq!(outcome(PatchType::JsonPatch, source), expected);
        }
    }

    #[test]
    fn patch_types_are_only_declared_in_mutations() {
        for source in ["Object{}", "jsonpatch.escapeKey('a')"] {
            assert!(Program::compile(source, &Environment::new()).is_err());
        }
    }

    #[test]
    fn exponentially_large_result_is_an_error() {
        let doubling = "cel.bind(a, [a, a], ".repeat(40);
        let ends = ")".repeat(40);
        let text = "x".repeat(1000);
        let source = format!("cel.bind(a, '{text}', {doubling}Object{{a: a}}{ends})");
        let error = outcome(PatchType::ApplyConfiguration, &source);
        assert!(error.as_str().is_some_and(|error| error.contains("the mutation")));
    }
}
