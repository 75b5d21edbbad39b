//! Measures JSON trees, and limits how much one step of a write may add to them.
//!
//! The limit of a request's bytes is not enough: copies and defaults make a tree many times larger
//! than its request. A step that can do so charges a [`Budget`] before it allocates.

use kontiki_base::limits::{OBJECT_BYTES, REQUEST_BYTES};
use kontiki_base::status::{Reason, Status};
use serde_json::Value;

use crate::schema::Schema;

/// Maximum number of non-empty JSON objects in one tree. Each takes about 700 bytes of memory
/// however short it is, and at least six bytes of JSON (`{"a":}`), so a tree with more cannot be
/// stored.
pub const MAX_OBJECTS: usize = OBJECT_BYTES / 6;

/// Largest [`item_cost`] of an object of a built-in kind: about 36,000 containers, or 75,000
/// addresses of Endpoints.
pub const MAX_ITEM_COST: usize = 1_500_000;

/// Cost of a struct in a list, in addition to one for each field that its type declares.
const ITEM_BASE_COST: usize = 16;

/// A tree would exceed a limit. The text names the limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Request entity too large: {0}")]
pub struct TooLarge(pub String);

impl From<TooLarge> for Status {
    fn from(error: TooLarge) -> Self {
        Self::new(Reason::RequestEntityTooLarge, error.to_string())
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// A lower bound of the length of its JSON: escapes and the digits of numbers are not counted.
    pub bytes: usize,
    /// Objects that have at least one field.
    pub n_objects: usize,
    /// Levels of objects and lists around the innermost value; 0 for a scalar or an empty
    /// container.
    pub depth: usize,
}

impl Size {
    /// Measures a tree. This recurses, so the tree must come from a decoder or a step that limits
    /// its depth.
    pub fn measure(value: &Value) -> Self {
        let mut size = Self::default();
        size.add(value, 0);
        size
    }

    /// A size without objects or nesting, such as that of a string.
    pub const fn flat(bytes: usize) -> Self {
        Self { bytes, n_objects: 0, depth: 0 }
    }

    fn add(&mut self, value: &Value, depth: usize) {
        self.depth = self.depth.max(depth);
        match value {
            Value::Null | Value::Bool(_) => self.bytes += "null".len(),
            Value::Number(_) => self.bytes += 1,
            Value::String(text) => self.bytes += text.len() + 2,
            Value::Array(items) => {
                self.bytes += 1 + items.len().max(1);
                for item in items {
                    self.add(item, depth + 1);
                }
            }
            Value::Object(fields) => {
                self.bytes += 1 + fields.len().max(1);
                self.n_objects += usize::from(!fields.is_empty());
                for (name, field) in fields {
                    self.bytes += name.len() + 3;
                    self.add(field, depth + 1);
                }
            }
        }
    }

    /// Rejects an intermediate result of a write that is larger than a request may be. `what` names
    /// it in the error.
    pub fn check(self, what: &'static str) -> Result<(), TooLarge> {
        Budget::new(what, REQUEST_BYTES, MAX_OBJECTS).charge(self)
    }
}

/// How much a step may still add to a tree.
#[derive(Debug)]
pub struct Budget {
    what: &'static str,
    limit: Size,
    spent: Size,
}

impl Budget {
    /// A budget for `what`, which the error names as its subject.
    pub const fn new(what: &'static str, bytes: usize, n_objects: usize) -> Self {
        let limit = Size { n_objects, ..Size::flat(bytes) };
        Self { what, limit, spent: Size::flat(0) }
    }

    /// The budget of an object's defaults. If they alone exceed it, the object cannot be stored.
    pub const fn for_defaults() -> Self {
        Self::new("the defaults of the object", OBJECT_BYTES, MAX_OBJECTS / 2)
    }

    pub const fn is_exceeded(&self) -> bool {
        self.spent.bytes > self.limit.bytes || self.spent.n_objects > self.limit.n_objects
    }

    /// Accounts for something that is about to be added.
    pub fn charge(&mut self, size: Size) -> Result<(), TooLarge> {
        self.spent.bytes = self.spent.bytes.saturating_add(size.bytes);
        self.spent.n_objects = self.spent.n_objects.saturating_add(size.n_objects);
        let (limit, unit) = if self.spent.bytes > self.limit.bytes {
            (self.limit.bytes, "bytes")
        } else if self.spent.n_objects > self.limit.n_objects {
            (self.limit.n_objects, "JSON objects")
        } else {
            return Ok(());
        };
        let what = self.what;
        Err(TooLarge(format!("{what} would exceed the limit of {limit} {unit}")))
    }
}

/// Estimates the memory that the structs in the lists of a built-in object will take. Three bytes
/// of a request (`{},`) become a container with defaults, and then a Rust struct with room for all
/// of its fields.
pub fn item_cost(schema: &Schema, value: &Value) -> usize {
    match (schema.resolved(), value) {
        (Schema::List(list), Value::Array(items)) => {
            let base_cost = match list.item.resolved() {
                Schema::Object(object) => ITEM_BASE_COST + object.fields.len(),
                _ => 0,
            };
            items.iter().map(|item| base_cost + item_cost(&list.item, item)).sum()
        }
        (schema @ (Schema::Object(_) | Schema::Map(_)), Value::Object(fields)) => fields
            .iter()
            .filter(|(_, field)| field.is_array() || field.is_object())
            .filter_map(|(name, field)| Some(item_cost(schema.field(name)?, field)))
            .sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn size_matches_the_compact_json() {
        for (value, n_objects, depth) in [
            (json!(1), 0, 0),
            (json!({}), 0, 0),
            (json!([[], {}, null, true, "text"]), 0, 1),
            (json!({"a": {"bc": [1, {"d": 2}]}, "e": ""}), 3, 4),
        ] {
            let bytes = value.to_string().len();
            let expected = Size { bytes, n_objects, depth };
            assert_eq!(Size::measure(&value), expected, "{value}");
        }
    }

    #[test]
    fn budget_names_the_limit_that_is_exceeded() {
        let mut budget = Budget::new("the copies", 10, 1);
        assert_eq!(budget.charge(Size::flat(10)), Ok(()));
        let error = budget.charge(Size::flat(1)).unwrap_err();
        assert_eq!(error.0, "the copies would exceed the limit of 10 bytes");

        let nested = Size::measure(&json!({"a": {"b": 1}}));
        let error = Budget::new("it", 100, 1).charge(nested).unwrap_err();
        assert_eq!(error.0, "it would exceed the limit of 1 JSON objects");
    }
}
