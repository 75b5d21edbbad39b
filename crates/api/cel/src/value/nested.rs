//! Lists and maps that an expression has created, with their nesting depth.

use std::ops::Deref;

use super::{List, Map, Value};

/// The elements of a list or the entries of a map, with their nesting depth.
#[derive(Debug)]
pub struct Nested<T> {
    elements: Vec<T>,
    depth: usize,
}

impl<T> Nested<T> {
    /// `below` is the depth of the deepest element.
    pub(super) fn new(elements: Vec<T>, child_depth: Option<usize>) -> Self {
        let depth = child_depth.unwrap_or(0) + 1;
        Self { elements, depth }
    }
}

impl<T> Deref for Nested<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.elements
    }
}

impl Value<'_> {
    /// The nesting depth of the lists, maps and optionals that the expression has created. Borrowed
    /// JSON counts as 0, because its depth is already limited.
    pub(crate) fn depth(&self) -> usize {
        let mut value = self;
        let mut levels = 0;
        while let Value::Optional(Some(inner)) = value {
            value = inner;
            levels += 1;
        }
        levels
            + match value {
                Value::List(List::Owned(nested, _)) => nested.depth,
                Value::Map(Map::Owned(nested) | Map::Struct(_, nested)) => nested.depth,
                _ => 0,
            }
    }
}
