//! A decoded request body: a JSON tree, and the fields that occurred twice.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};

use kontiki_apimachinery::size::MAX_OBJECTS;
use kontiki_base::limits;
use kontiki_base::status::{Reason, Status};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Number, Value};

/// Maximum number of reported duplicate fields, as in upstream's decoder.
const MAX_DUPLICATES: usize = 100;
/// Maximum length of a reported path, so that the response is not larger than the request.
const DUPLICATE_BYTES: usize = 1024;

/// The prefix of YAML decoding errors.
pub(crate) const YAML_ERRORS: &str = "yaml: unmarshal errors:";

/// A decoded request body.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Body {
    pub value: Value,
    /// Paths of duplicate JSON fields. The last value wins.
    pub duplicates: Vec<String>,
    /// Duplicate keys in YAML, as its parser reports them: `line 9: key "foo" already set in map`.
    pub repeated_keys: Vec<String>,
}

impl Body {
    pub fn from_json(bytes: &[u8]) -> Result<Self, Status> {
        if bytes.len() > limits::REQUEST_BYTES {
            return Err(Status::new(
                Reason::RequestEntityTooLarge,
                format!("Request entity too large: limit is {}", limits::REQUEST_BYTES),
            ));
        }
        let duplicates = RefCell::new(Vec::new());
        let n_objects = Cell::new(0);
        let tree = ValueSeed {
            field_path: None,
            depth: 0,
            duplicates: &duplicates,
            n_objects: &n_objects,
        };
        // Validating the whole text as UTF-8 once is faster than validating each string, but only
        // the decoder reports the position of an error.
        let value = match str::from_utf8(bytes) {
            Ok(text) => tree.read_all(serde_json::Deserializer::from_str(text)),
            Err(_) => tree.read_all(serde_json::Deserializer::from_slice(bytes)),
        };
        let value = value.map_err(|error| {
            Status::bad_request(format!("the object provided is unrecognized: {error}"))
        })?;
        Ok(Self { value, duplicates: duplicates.into_inner(), ..Self::default() })
    }

    /// Strict decoding errors for duplicate fields: one per field for JSON, a single one for YAML.
    pub(crate) fn duplicate_errors(&self) -> Vec<String> {
        if self.repeated_keys.is_empty() {
            let paths = self.duplicates.iter();
            return paths.map(|path| format!("duplicate field \"{path}\"")).collect();
        }
        let lines: String = self.repeated_keys.iter().map(|line| format!("\n  {line}")).collect();
        vec![format!("{YAML_ERRORS}{lines}")]
    }
}

impl From<Value> for Body {
    fn from(value: Value) -> Self {
        Self { value, ..Self::default() }
    }
}

/// The position of a value in the document, as a linked list. It is only turned into text for
/// duplicate fields.
#[derive(Clone, Copy)]
struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    Index(usize),
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            Step::Index(idx) => write!(f, "[{idx}]"),
            Step::Field(name) if self.parent.is_some() => write!(f, ".{name}"),
            Step::Field(name) => f.write_str(name),
        }
    }
}

impl FieldPath<'_> {
    /// Records this path as a duplicate, once and within the limits.
    fn report(&self, duplicates: &mut Vec<String>) {
        if duplicates.len() >= MAX_DUPLICATES {
            return;
        }
        let mut path = Truncated(String::new());
        // An error only means that the path was truncated.
        let _ = write!(path, "{self}");
        if !duplicates.contains(&path.0) {
            duplicates.push(path.0);
        }
    }
}

/// A string that is truncated at `DUPLICATE_BYTES`.
struct Truncated(String);

impl fmt::Write for Truncated {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = DUPLICATE_BYTES.saturating_sub(self.0.len());
        let kept = text.floor_char_boundary(room);
        self.0.push_str(&text[..kept]);
        if kept < text.len() {
            self.0.push_str("...");
            return Err(fmt::Error);
        }
        Ok(())
    }
}

/// Deserializes one value, and tracks its position in the document.
struct ValueSeed<'a> {
    field_path: Option<&'a FieldPath<'a>>,
    depth: usize,
    duplicates: &'a RefCell<Vec<String>>,
    /// Non-empty objects so far.
    n_objects: &'a Cell<usize>,
}

impl ValueSeed<'_> {
    fn read_all<'de, R: serde_json::de::Read<'de>>(
        self,
        mut reader: serde_json::Deserializer<R>,
    ) -> serde_json::Result<Value> {
        let value = self.deserialize(&mut reader)?;
        reader.end().map(|()| value)
    }

    fn count_object<E: Error>(&self) -> Result<(), E> {
        self.n_objects.set(self.n_objects.get() + 1);
        if self.n_objects.get() > MAX_OBJECTS {
            return Err(E::custom(format!("more than {MAX_OBJECTS} JSON objects")));
        }
        Ok(())
    }

    fn depth_below<E: Error>(&self) -> Result<usize, E> {
        if self.depth >= limits::NESTING_DEPTH {
            return Err(E::custom(format!("nested deeper than {}", limits::NESTING_DEPTH)));
        }
        Ok(self.depth + 1)
    }
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let depth = self.depth_below()?;
        let mut items = Vec::new();
        loop {
            let field_path = FieldPath { parent: self.field_path, step: Step::Index(items.len()) };
            let item = access.next_element_seed(ValueSeed {
                field_path: Some(&field_path),
                depth,
                ..self
            })?;
            match item {
                Some(item) => items.push(item),
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = access.next_key::<String>()? {
            let depth = self.depth_below()?;
            if fields.is_empty() {
                self.count_object()?;
            }
            let field_path = FieldPath { parent: self.field_path, step: Step::Field(&name) };
            let value = access.next_value_seed(ValueSeed {
                field_path: Some(&field_path),
                depth,
                ..self
            })?;
            match fields.entry(name) {
                Entry::Vacant(entry) => {
                    entry.insert(value);
                }
                Entry::Occupied(mut entry) => {
                    let field_path =
                        FieldPath { parent: self.field_path, step: Step::Field(entry.key()) };
                    field_path.report(&mut self.duplicates.borrow_mut());
                    entry.insert(value);
                }
            }
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn last_duplicate_field_wins_and_is_reported() {
        let body = br#"{"spec":{"c":[{"a":1,"a":2}],"r":1,"r":2},"x":1.5,"n":null}"#;
        let body = Body::from_json(body).unwrap();
        let expected = json!({"spec": {"c": [{"a": 2}], "r": 2}, "x": 1.5, "n": null});
        assert_eq!(body.value, expected);
        assert_eq!(body.duplicates, ["spec.c[0].a", "spec.r"]);
    }

    #[test]
    fn duplicate_reports_are_bounded() {
        let many = format!("{{{}\"a\":1}}", "\"a\":1,".repeat(1000));
        assert_eq!(Body::from_json(many.as_bytes()).unwrap().duplicates, ["a"]);
        let fields: String = (0..1000).map(|n| format!("\"f{n}\":1,\"f{n}\":2,")).collect();
        let body = Body::from_json(format!("{{{fields}\"a\":1}}").as_bytes()).unwrap();
        assert_eq!(body.duplicates.len(), MAX_DUPLICATES);
        let parent = "p".repeat(1 << 20);
        let long = format!("{{\"{parent}\":{{\"a\":1,\"a\":2}}}}");
        let body = Body::from_json(long.as_bytes()).unwrap();
        assert_eq!(body.duplicates, [format!("{}...", &parent[..DUPLICATE_BYTES])]);
    }

    #[test]
    fn rejects_malformed_deep_and_large_bodies() {
        let deep = format!("{}{}", "[".repeat(101), "]".repeat(101));
        for bad in ["", "{", "{} {}", deep.as_str()] {
            assert_eq!(Body::from_json(bad.as_bytes()).unwrap_err().reason, Reason::BadRequest);
        }
        let large = vec![b' '; limits::REQUEST_BYTES + 1];
        let status = Body::from_json(&large).unwrap_err();
        assert_eq!(status.reason, Reason::RequestEntityTooLarge);
    }
}
