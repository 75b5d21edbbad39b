//! How large the values of a schema may be, and where in it the value of an expression stands.

use std::collections::BTreeMap;

/// How large the values of a schema may be.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extent {
    /// Bytes of a text, elements of a list, entries of a map; 0 of what has no size.
    pub max: u64,
    /// Of what is in it.
    pub below: Below,
}

/// How large what is in a value may be.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Below {
    /// Nothing that can be reached.
    #[default]
    Nothing,
    /// Elements of a list.
    Items(Box<Extent>),
    /// Values of a map.
    Values(Box<Extent>),
    /// Fields of an object, by the names that expressions use.
    Fields(BTreeMap<String, Extent>),
}

impl Extent {
    pub(super) fn inside(&self) -> Option<&Self> {
        match &self.below {
            Below::Items(inner) | Below::Values(inner) => Some(inner),
            _ => None,
        }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        match &self.below {
            Below::Fields(fields) => fields.get(name),
            _ => None,
        }
    }
}

/// Where the value of an expression stands in the schema.
#[derive(Debug, Clone, Copy)]
pub(super) enum Place<'e> {
    /// It is made by the expression itself: a call's result, a list that is written out.
    Nowhere,
    At(&'e Extent),
    /// The schema doesn't tell.
    Lost,
}

impl<'e> Place<'e> {
    /// One step further. Upstream takes whatever is one step inside of nowhere for the first variable itself: a part of
    /// `self.split('/')` is as long as `self`.
    pub(super) fn step(
        self,
        root: Option<&'e Extent>,
        next: impl Fn(&'e Extent) -> Option<&'e Extent>,
    ) -> Self {
        let found = match self {
            Self::Nowhere => root,
            Self::At(extent) => next(extent),
            Self::Lost => None,
        };
        found.map_or(Self::Lost, Self::At)
    }
}
