//! Lists and maps that an expression has created, with their nesting depth.

use std::ops::Deref;

use super::{List, Map, Value};

/// Elements, or entries, and the levels of made values that they are nested in.
#[derive(Debug)]
pub struct Made<T> {
    elements: Vec<T>,
    depth: usize,
}

impl<T> Made<T> {
    /// Over elements, the deepest of which has `below` levels.
    pub(super) fn new(elements: Vec<T>, below: Option<usize>) -> Self {
        let depth = below.unwrap_or(0) + 1;
        Self { elements, depth }
    }
}

impl<T> Deref for Made<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.elements
    }
}

impl Value<'_> {
    /// Levels of lists, maps and optionals that the expression made. Data counts as none: its depth is bounded already.
    pub(crate) fn depth(&self) -> usize {
        let (mut value, mut levels) = (self, 0);
        while let Value::Optional(Some(held)) = value {
            value = held;
            levels += 1;
        }
        levels
            + match value {
                Value::List(List::Made(made)) => made.depth,
                Value::Map(Map::Made(made)) => made.depth,
                _ => 0,
            }
    }
}
