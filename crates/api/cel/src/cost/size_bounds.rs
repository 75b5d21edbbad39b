//! Size bounds of the values in a schema, and the position of an expression's value within that
//! schema.

use std::collections::BTreeMap;

/// The maximum size of a value and of the values inside it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SizeBounds {
    /// Bytes of a string, elements of a list, or entries of a map; 0 for values without a size.
    pub max: u64,
    pub children: ChildBounds,
}

/// The size bounds of the values inside a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ChildBounds {
    /// The value has no accessible children.
    #[default]
    Nothing,
    Items(Box<SizeBounds>),
    Values(Box<SizeBounds>),
    /// Fields of an object, by the names that expressions use.
    Fields(BTreeMap<String, SizeBounds>),
}

impl SizeBounds {
    pub(super) fn child(&self) -> Option<&Self> {
        match &self.children {
            ChildBounds::Items(inner) | ChildBounds::Values(inner) => Some(inner),
            _ => None,
        }
    }

    /// The bounds of a map's keys, which upstream takes to be empty strings.
    pub(super) fn key(&self) -> Option<&Self> {
        static EMPTY: SizeBounds = SizeBounds { max: 0, children: ChildBounds::Nothing };
        matches!(self.children, ChildBounds::Values(_)).then_some(&EMPTY)
    }

    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        match &self.children {
            ChildBounds::Fields(fields) => fields.get(name),
            _ => None,
        }
    }
}

/// The position of an expression's value in the schema.
#[derive(Debug, Clone, Copy)]
pub(super) enum SchemaPosition<'e> {
    /// The expression computes the value, such as the result of a call or a list literal.
    Computed,
    At(&'e SizeBounds),
    /// The schema has no information about the value.
    Unknown,
}

impl<'e> SchemaPosition<'e> {
    /// The position of a child. Upstream treats a child of a computed value like the first variable
    /// itself, so an element of `self.split('/')` is as long as `self`.
    pub(super) fn step(
        self,
        root: Option<&'e SizeBounds>,
        next: impl Fn(&'e SizeBounds) -> Option<&'e SizeBounds>,
    ) -> Self {
        let found = match self {
            Self::Computed => root,
            Self::At(extent) => next(extent),
            Self::Unknown => None,
        };
        found.map_or(Self::Unknown, Self::At)
    }
}
