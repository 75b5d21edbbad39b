//! Structural schemas: a definition's OpenAPI schema in the form that pruning, defaulting and
//! validation use.
//!
//! Follows upstream's `apiextensions-apiserver/pkg/apiserver/schema`. Schemas are validated with
//! their CRD (`kontiki-kinds`), so invalid keywords are ignored here.

use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;

use kontiki_apimachinery::pattern;
use kontiki_apimachinery::schema::{Key, ListKind};
use regex::Regex;
use serde_json::Value;

/// Fields that every object has, whatever its schema says.
pub(crate) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

#[derive(Debug, Clone, Default)]
pub struct Structural {
    /// `object`, `array`, `string`, ...; empty for int-or-string and for values that preserve
    /// unknown fields.
    pub(crate) kind: Box<str>,
    pub(crate) nullable: bool,
    pub(crate) default: Option<Value>,
    pub(crate) properties: BTreeMap<Box<str>, Structural>,
    /// Names of the properties that have a default, so that defaulting does not visit the others.
    pub(crate) defaulted: Vec<Box<str>>,
    /// Whether this schema or one below it has a default.
    pub(crate) has_defaults: bool,
    /// Whether this schema or one below it is an embedded resource.
    pub(crate) has_embedded: bool,
    /// Whether this schema or one below it is a set or a keyed list.
    pub(crate) has_unique_items: bool,
    pub(crate) additional: Option<Additional>,
    pub(crate) items: Option<Box<Structural>>,
    pub(crate) preserves_unknown: bool,
    pub(crate) is_embedded: bool,
    pub(crate) is_int_or_string: bool,
    /// The type of a list with identifiable items; `None` for an atomic list.
    pub(crate) list: Option<ListKind>,
    pub(crate) is_atomic_map: bool,
    pub(crate) validation: Option<Box<ValueValidation>>,
    /// `x-kubernetes-validations`, as they are written.
    pub(crate) rules: Option<Box<Value>>,
}

#[derive(Debug, Clone)]
pub(crate) enum Additional {
    /// `true` or `false`.
    Any(bool),
    Schema(Box<Structural>),
}

/// The keywords that constrain a value but not its structure (upstream's `ValueValidation`).
#[derive(Debug, Clone, Default)]
pub(crate) struct ValueValidation {
    pub(crate) format: Option<Box<str>>,
    pub(crate) maximum: Option<f64>,
    pub(crate) exclusive_maximum: bool,
    pub(crate) minimum: Option<f64>,
    pub(crate) exclusive_minimum: bool,
    pub(crate) multiple_of: Option<f64>,
    pub(crate) max_length: Option<u64>,
    pub(crate) min_length: Option<u64>,
    pub(crate) pattern: Option<Pattern>,
    pub(crate) max_items: Option<u64>,
    pub(crate) min_items: Option<u64>,
    pub(crate) max_properties: Option<u64>,
    pub(crate) min_properties: Option<u64>,
    pub(crate) required: Vec<Box<str>>,
    /// The `enum`, in the order of the schema.
    pub(crate) enum_values: Vec<Value>,
    /// The same for lookups, with numbers as floats.
    enum_index: HashSet<Value>,
    pub(crate) all_of: Vec<Structural>,
    pub(crate) any_of: Vec<Structural>,
    pub(crate) one_of: Vec<Structural>,
    pub(crate) not: Option<Box<Structural>>,
}

/// A `pattern`, which is compiled at its first use: a large schema has thousands.
#[derive(Debug, Clone)]
pub(crate) struct Pattern {
    pub(crate) source: Box<str>,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    /// Whether a string matches. An invalid pattern allows everything.
    pub(crate) fn allows(&self, text: &str) -> bool {
        let compile = || pattern::compile_stored(&self.source).ok();
        self.compiled.get_or_init(compile).as_ref().is_none_or(|regex| regex.is_match(text))
    }
}

/// A number as a float, so that 1 equals 1.0; `None` for other values.
fn as_float(value: &Value) -> Option<Value> {
    value.as_f64().map(Value::from)
}

impl Structural {
    /// Reads an `openAPIV3Schema`, or a part of one.
    pub fn from_json(schema: &Value) -> Self {
        let flag = |name: &str| schema[name].as_bool().unwrap_or_default();
        let properties = schema["properties"].as_object().into_iter().flatten();
        let additional = match &schema["additionalProperties"] {
            Value::Bool(allowed) => Some(Additional::Any(*allowed)),
            child @ Value::Object(_) => Some(Additional::Schema(Box::new(Self::from_json(child)))),
            _ => None,
        };
        let items = &schema["items"];
        let mut structural = Self {
            kind: schema["type"].as_str().unwrap_or_default().into(),
            nullable: flag("nullable"),
            default: schema.get("default").filter(|value| !value.is_null()).cloned(),
            properties: properties
                .map(|(name, child)| (name.as_str().into(), Self::from_json(child)))
                .collect(),
            defaulted: Vec::new(),
            has_defaults: false,
            has_embedded: false,
            has_unique_items: false,
            additional,
            items: items.is_object().then(|| Box::new(Self::from_json(items))),
            preserves_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            is_embedded: flag("x-kubernetes-embedded-resource"),
            is_int_or_string: flag("x-kubernetes-int-or-string"),
            list: list_kind(schema),
            is_atomic_map: schema["x-kubernetes-map-type"] == "atomic",
            validation: ValueValidation::from_json(schema).map(Box::new),
            rules: schema
                .get("x-kubernetes-validations")
                .filter(|rules| rules.as_array().is_some_and(|rules| !rules.is_empty()))
                .map(|rules| Box::new(rules.clone())),
        };
        structural.summarize();
        structural
    }

    /// Records what the schema contains, so that the steps of a write can skip parts of an object.
    fn summarize(&mut self) {
        self.defaulted = (self.properties.iter())
            .filter(|(_, child)| child.default.is_some())
            .map(|(name, _)| name.clone())
            .collect();
        self.has_defaults = self.default.is_some() || self.children().any(|it| it.has_defaults);
        self.has_embedded = self.is_embedded || self.children().any(|it| it.has_embedded);
        self.has_unique_items =
            self.list.is_some() || self.children().any(|it| it.has_unique_items);
    }

    /// The schemas of the properties, of the entries of a map and of the items of a list.
    fn children(&self) -> impl Iterator<Item = &Self> {
        self.properties.values().chain(self.additional_schema()).chain(self.items.as_deref())
    }

    /// Only parses the type and the constraints of the value itself, for callers that don't need
    /// nested schemas.
    pub fn from_json_shallow(schema: &Value) -> Self {
        let count = |name: &str| schema[name].as_u64();
        let values = ValueValidation {
            max_items: count("maxItems"),
            max_properties: count("maxProperties"),
            ..ValueValidation::default()
        };
        Self {
            kind: schema["type"].as_str().unwrap_or_default().into(),
            validation: Some(Box::new(values)),
            ..Self::default()
        }
    }

    /// The schema in `additionalProperties`, if there is one.
    pub(crate) fn additional_schema(&self) -> Option<&Self> {
        match &self.additional {
            Some(Additional::Schema(child)) => Some(child),
            _ => None,
        }
    }

    /// The schema of a field, or of an entry of a map.
    pub(crate) fn field(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or_else(|| self.additional_schema())
    }

    /// The schema's `format`.
    pub(crate) fn format(&self) -> Option<&str> {
        self.validation.as_ref()?.format.as_deref()
    }

    /// Whether `has` is true for this schema or any schema nested in it.
    pub(crate) fn any(&self, has: &impl Fn(&Self) -> bool) -> bool {
        has(self) || self.children().any(|child| child.any(has))
    }
}

fn list_kind(schema: &Value) -> Option<ListKind> {
    match schema["x-kubernetes-list-type"].as_str()? {
        "set" => Some(ListKind::Set),
        "map" => {
            let names = schema["x-kubernetes-list-map-keys"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            let key = |name: &str| Key {
                name: name.into(),
                default: schema["items"]["properties"][name].get("default").cloned(),
            };
            Some(ListKind::Map(names.map(key).collect()))
        }
        _ => Some(ListKind::Atomic),
    }
}

impl ValueValidation {
    pub(crate) fn is_in_enum(&self, value: &Value) -> bool {
        self.enum_index.contains(as_float(value).as_ref().unwrap_or(value))
    }

    fn from_json(schema: &Value) -> Option<Self> {
        let number = |name: &str| schema[name].as_f64();
        let count = |name: &str| schema[name].as_u64();
        let flag = |name: &str| schema[name].as_bool().unwrap_or_default();
        let all = |name: &str| schema[name].as_array().map_or(&[][..], Vec::as_slice);
        let schemas = |name: &str| all(name).iter().map(Structural::from_json).collect();
        let text = |name: &str| schema[name].as_str().filter(|text| !text.is_empty());
        let required = all("required").iter().filter_map(Value::as_str);
        let values = Self {
            format: text("format").map(Into::into),
            maximum: number("maximum"),
            exclusive_maximum: flag("exclusiveMaximum"),
            minimum: number("minimum"),
            exclusive_minimum: flag("exclusiveMinimum"),
            multiple_of: number("multipleOf"),
            max_length: count("maxLength"),
            min_length: count("minLength"),
            pattern: text("pattern")
                .map(|source| Pattern { source: source.into(), compiled: OnceLock::new() }),
            max_items: count("maxItems"),
            min_items: count("minItems"),
            max_properties: count("maxProperties"),
            min_properties: count("minProperties"),
            required: required.map(Into::into).collect(),
            enum_values: all("enum").to_vec(),
            enum_index: (all("enum").iter())
                .map(|value| as_float(value).unwrap_or_else(|| value.clone()))
                .collect(),
            all_of: schemas("allOf"),
            any_of: schemas("anyOf"),
            one_of: schemas("oneOf"),
            not: schema
                .get("not")
                .filter(|not| not.is_object())
                .map(|not| Box::new(Structural::from_json(not))),
        };
        (!values.is_empty()).then_some(values)
    }

    fn is_empty(&self) -> bool {
        let numbers = [self.maximum, self.minimum, self.multiple_of];
        let counts = [
            self.max_length,
            self.min_length,
            self.max_items,
            self.min_items,
            self.max_properties,
            self.min_properties,
        ];
        self.format.is_none()
            && self.pattern.is_none()
            && numbers.iter().all(Option::is_none)
            && counts.iter().all(Option::is_none)
            && self.required.is_empty()
            && self.enum_values.is_empty()
            && self.not.is_none()
            && [&self.all_of, &self.any_of, &self.one_of].iter().all(|list| list.is_empty())
    }
}
