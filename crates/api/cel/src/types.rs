//! The types of expressions, which the checker infers or a schema declares. They are formatted like
//! cel-go's.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::lexer::is_reserved;

#[derive(Debug, Clone, PartialEq)]
pub enum Type {
    /// Only known at run time.
    Dyn,
    /// The element type of `[]`, `{}` and `optional.none()`, which unifies to any type that it is
    /// combined with.
    Unbound,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    List(Arc<ListType>),
    /// The key type and the value type.
    Map(Arc<(Type, Type)>),
    /// An object with declared fields.
    Object(Arc<ObjectType>),
    /// The type of a struct literal, such as `Object.spec` or `JSONPatch`.
    Struct(Arc<str>),
    Optional(Arc<Type>),
    /// The type of types.
    Type,
    /// A type that a library defines, by its full name.
    Opaque(&'static str),
    /// A type parameter in a function signature.
    Param(u8),
}

#[derive(Debug, Clone, PartialEq)]
pub struct ListType {
    pub element: Type,
    pub semantics: ListSemantics,
}

/// How two lists are compared and joined by `==` and `+` (`x-kubernetes-list-type`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ListSemantics {
    /// Elements are compared in order.
    #[default]
    Atomic,
    /// Order is ignored.
    Set,
    /// Order is ignored, and these keys identify an element.
    Map(Vec<String>),
}

/// The type of an object of a schema.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ObjectType {
    /// The name in error messages.
    pub name: String,
    /// Keyed by the escaped names that expressions use.
    pub fields: BTreeMap<String, Field>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The property name in JSON.
    pub json: String,
    pub value: Type,
}

/// Whether a name is a keyword or a reserved word of CEL. Such a property is escaped as `__name__`.
pub fn is_reserved_word(name: &str) -> bool {
    is_reserved(name) || ["true", "false", "null", "in"].contains(&name)
}

/// Escapes a property name as a CEL identifier. Returns `None` if expressions cannot select the
/// property.
pub fn escape_property(property: &str) -> Option<String> {
    if is_reserved_word(property) {
        return Some(format!("__{property}__"));
    }
    let has_valid_start = property.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !has_valid_start && !property.starts_with(['-', '.', '/']) {
        return None;
    }
    let mut name = String::with_capacity(property.len());
    let mut rest = property;
    while let Some(c) = rest.chars().next() {
        let (text, length): (&str, usize) = match c {
            '_' if rest.starts_with("__") => ("__underscores__", 2),
            '.' => ("__dot__", 1),
            '-' => ("__dash__", 1),
            '/' => ("__slash__", 1),
            c if c.is_ascii_alphanumeric() || c == '_' => (&rest[..1], 1),
            _ => return None,
        };
        name.push_str(text);
        rest = &rest[length..];
    }
    Some(name)
}

impl Type {
    /// The nesting depth of lists, maps and optionals. Map keys do not count, because they are
    /// scalars.
    pub(super) fn depth(&self) -> usize {
        let mut ty = self;
        let mut levels = 0;
        loop {
            ty = match ty {
                Self::List(list) => &list.element,
                Self::Map(map) => &map.1,
                Self::Optional(value) => value,
                _ => return levels,
            };
            levels += 1;
        }
    }

    pub fn list(element: Self) -> Self {
        Self::list_with_semantics(element, ListSemantics::Atomic)
    }

    pub fn list_with_semantics(element: Self, semantics: ListSemantics) -> Self {
        Self::List(Arc::new(ListType { element, semantics }))
    }

    pub fn map(key: Self, value: Self) -> Self {
        Self::Map(Arc::new((key, value)))
    }

    pub fn optional(value: Self) -> Self {
        Self::Optional(Arc::new(value))
    }

    /// An object with these (property, type) fields. Properties that expressions cannot select are
    /// omitted.
    pub fn object(
        name: impl Into<String>,
        fields: impl IntoIterator<Item = (String, Self)>,
    ) -> Self {
        let fields = fields
            .into_iter()
            .filter_map(|(json, value)| Some((escape_property(&json)?, Field { json, value })));
        Self::Object(Arc::new(ObjectType { name: name.into(), fields: fields.collect() }))
    }

    /// An object that is not derived from a schema, so its field names are not escaped.
    pub(super) fn native<const N: usize>(name: &str, fields: [(&str, Self); N]) -> Self {
        let fields = fields.map(|(json, value)| {
            let json = json.to_owned();
            (json.clone(), Field { json, value })
        });
        Self::Object(Arc::new(ObjectType { name: name.to_owned(), fields: fields.into() }))
    }

    /// The escaped name of a field that is selected by an unescaped reserved word, which Kubernetes
    /// allows since 1.32.
    pub(super) fn escaped_field(&self, field: &str) -> Option<String> {
        match self {
            Self::Optional(value) => value.escaped_field(field),
            Self::Object(object)
                if is_reserved_word(field) && !object.fields.contains_key(field) =>
            {
                escape_property(field).filter(|name| object.fields.contains_key(name))
            }
            _ => None,
        }
    }

    /// Whether the type is only known at run time.
    pub(super) fn is_dyn(&self) -> bool {
        matches!(self, Self::Dyn | Self::Unbound | Self::Param(_))
    }

    /// Whether a value of type `other` can be passed for a parameter of this type. A type parameter
    /// is bound to the most general of its arguments.
    pub(super) fn accepts(&self, other: &Self, bound: &mut [Self; 2], is_strict: bool) -> bool {
        match (self, other) {
            (Self::Param(i), other) => {
                let bound = &mut bound[usize::from(*i)];
                let unified = bound.unify(other, is_strict);
                unified.map(|unified| *bound = unified).is_some()
            }
            (Self::List(a), Self::List(b)) => a.element.accepts(&b.element, bound, is_strict),
            (Self::Map(a), Self::Map(b)) => {
                a.0.accepts(&b.0, bound, is_strict) && a.1.accepts(&b.1, bound, is_strict)
            }
            (Self::Optional(a), Self::Optional(b)) => a.accepts(b, bound, is_strict),
            // The elements of a `dyn` value are `dyn` too.
            (Self::List(a), Self::Dyn) => a.element.accepts(other, bound, is_strict),
            (Self::Optional(a), Self::Dyn) => a.accepts(other, bound, is_strict),
            (a, b) => a.unify(b, is_strict).is_some(),
        }
    }

    /// The more general of two types, if they may be in the same list or on the two sides of `==`.
    pub(super) fn unify(&self, other: &Self, is_strict: bool) -> Option<Self> {
        Some(match (self, other) {
            (Self::Unbound, other) | (other, Self::Unbound) => other.clone(),
            (a, b) if a.is_dyn() || b.is_dyn() => Self::Dyn,
            (Self::Null, other) | (other, Self::Null) if !is_strict || other.is_nullable() => {
                other.clone()
            }
            (Self::List(a), Self::List(b)) => Self::list(a.element.unify(&b.element, is_strict)?),
            (Self::Map(a), Self::Map(b)) => {
                Self::map(a.0.unify(&b.0, is_strict)?, a.1.unify(&b.1, is_strict)?)
            }
            (Self::Optional(a), Self::Optional(b)) => Self::optional(a.unify(b, is_strict)?),
            (Self::Object(_), Self::Map(map)) | (Self::Map(map), Self::Object(_)) if !is_strict => {
                map.0.unify(&Self::String, is_strict).map(|_| Self::Dyn)?
            }
            (Self::Object(a), Self::Object(b)) if Arc::ptr_eq(a, b) => self.clone(),
            (a, b) => (a == b).then(|| a.clone())?,
        })
    }

    /// Whether cel-go accepts `null` as a value of this type.
    fn is_nullable(&self) -> bool {
        matches!(
            self,
            Self::Null
                | Self::Object(_)
                | Self::Struct(_)
                | Self::Opaque(_)
                | Self::Optional(_)
                | Self::Timestamp
                | Self::Duration
        )
    }

    /// Substitutes the bound types for the type parameters.
    pub(super) fn substitute(&self, bound: &[Self; 2]) -> Self {
        self.map_leaves(&|leaf| match leaf {
            Self::Param(i) => bound[usize::from(*i)].clone(),
            other => other.clone(),
        })
    }

    /// Replaces the types that are still unbound at the end of an expression with `dyn`.
    pub(super) fn resolved(&self) -> Self {
        self.map_leaves(&|leaf| match leaf {
            Self::Unbound => Self::Dyn,
            other => other.clone(),
        })
    }

    fn map_leaves(&self, change: &impl Fn(&Self) -> Self) -> Self {
        match self {
            Self::List(list) => Self::list(list.element.map_leaves(change)),
            Self::Map(map) => Self::map(map.0.map_leaves(change), map.1.map_leaves(change)),
            Self::Optional(value) => Self::optional(value.map_leaves(change)),
            leaf => change(leaf),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn | Self::Unbound => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::Duration => f.write_str("duration"),
            Self::List(list) => write!(f, "list({})", list.element),
            Self::Map(map) => write!(f, "map({}, {})", map.0, map.1),
            Self::Object(object) => f.write_str(&object.name),
            Self::Struct(name) => f.write_str(name),
            Self::Optional(value) => write!(f, "optional_type({value})"),
            Self::Type => f.write_str("type"),
            Self::Opaque(name) => f.write_str(name),
            Self::Param(i) => f.write_str(if *i == 0 { "A" } else { "B" }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_escaped_like_upstream() {
        for (property, name) in [
            ("plain", Some("plain")),
            ("namespace", Some("__namespace__")),
            ("x-prop", Some("x__dash__prop")),
            ("a.b/c", Some("a__dot__b__slash__c")),
            ("redact__d", Some("redact__underscores__d")),
            ("ünicode", None),
            ("1st", None),
        ] {
            assert_eq!(escape_property(property).as_deref(), name, "{property}");
        }
    }
}
