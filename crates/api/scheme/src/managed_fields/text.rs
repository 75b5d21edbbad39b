//! Writes the managed fields of a new object as JSON text. As a tree they take more allocations
//! than the object itself, and most creates would only serialize and free that tree.
//!
//! The text is exactly what serializing the result of `walk::created` gives; a test in
//! `kontiki-registry` compares them.

use kontiki_apimachinery::json::write_string;
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use super::fieldset::FieldSet;
use super::reset::unowned_on_create;
use super::shape::Shape;
use super::walk::{is_leaf, is_zero};
use super::writer::FieldManager;
use crate::kind::Kind;

/// Enough for a typical pod, so that the buffer seldom grows.
const TYPICAL_BYTES: usize = 2048;
/// Validation rejects longer manager names, so their entries must be in the tree, where validation
/// sees them.
const MAX_MANAGER_BYTES: usize = 128;
/// Deeper fields go into the tree, where they count towards the depth that the store allows.
const MAX_DEPTH: usize = 64;

impl FieldManager<'_> {
    /// Like [`Self::update`] for a create, but returns the managed fields as canonical JSON instead
    /// of putting them into `new`. Returns `None`, and does put them there, if a later step needs
    /// them: for custom kinds, converted versions, and entries that the client sent.
    pub fn create_detached(&self, new: &mut Value) -> Option<Vec<u8>> {
        let json = self.json_for(new);
        if json.is_none() {
            self.update(None, new);
        }
        json
    }

    fn json_for(&self, new: &Value) -> Option<Vec<u8>> {
        let is_plain = matches!(self.kind, Kind::BuiltIn(_))
            && self.kind.is_stored()
            && self.subresource.is_none()
            && self.manager.len() <= MAX_MANAGER_BYTES
            && !Meta::new(new).has_managed_fields();
        if !is_plain {
            return None;
        }
        let mut out = Writer { json: Vec::with_capacity(TYPICAL_BYTES), depth: 0, max_depth: 0 };
        out.raw(r#"[{"apiVersion":"#);
        out.string(self.kind.api_version());
        out.raw(r#","fieldsType":"FieldsV1","fieldsV1":"#);
        let owns_fields =
            out.created(self.kind.schema().shape(), new, Some(unowned_on_create(self.kind)));
        out.raw(r#","manager":"#);
        out.string(self.manager);
        out.raw(r#","operation":"Update","time":"#);
        out.string(self.time);
        out.raw("}]");
        (owns_fields && out.max_depth <= MAX_DEPTH).then_some(out.json)
    }
}

/// Writes fieldsV1. Keys come out sorted, because `.` sorts before every element, and a tree's
/// fields are sorted already.
struct Writer {
    json: Vec<u8>,
    depth: usize,
    max_depth: usize,
}

impl Writer {
    /// The counterpart of `walk::created`. Returns whether the set has any element.
    fn created(&mut self, shape: Shape<'_>, new: &Value, ignored: Option<&FieldSet>) -> bool {
        self.open();
        let start = self.json.len();
        for (name, value) in new.as_object().into_iter().flatten() {
            let ignored = ignored.and_then(|set| set.field(name));
            if ignored.is_some_and(|node| node.member) {
                continue;
            }
            let field = shape.field(name);
            let before = self.json.len();
            self.field_key(name);
            match value {
                _ if !field.is_in_zero_value => self.added(field, value, true),
                Value::Object(_) if !field.is_leaf_for(value) => {
                    if !self.created(field, value, ignored.map(|node| &node.below)) {
                        self.json.truncate(before);
                    }
                }
                value if is_zero(value) => self.json.truncate(before),
                value => self.added(field, value, false),
            }
        }
        let has_elements = self.json.len() > start;
        self.close();
        has_elements
    }

    /// The counterpart of `walk::added_fields`. `is_member` says whether the value itself is owned,
    /// besides those below it.
    fn added(&mut self, shape: Shape<'_>, value: &Value, is_member: bool) {
        if is_leaf(shape, None, Some(value)) {
            return self.raw("{}");
        }
        self.open();
        if is_member {
            self.raw(r#"".":{}"#);
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            self.field_key(name);
            self.added(shape.field(name), value, true);
        }
        if let Value::Array(items) = value {
            self.items(shape, items);
        }
        self.close();
    }

    fn items(&mut self, shape: Shape<'_>, items: &[Value]) {
        let mut keyed: Vec<(String, &Value)> =
            items.iter().map(|item| (shape.element(item).into(), item)).collect();
        keyed.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for group in keyed.chunk_by(|a, b| a.0 == b.0) {
            self.separate();
            self.string(&group[0].0);
            self.raw(":");
            match group {
                [(_, only)] => self.added(shape.item(), only, true),
                // Items that share a key are treated as a single value.
                _ => self.raw("{}"),
            }
        }
    }

    /// Writes `"f:NAME":`.
    fn field_key(&mut self, name: &str) {
        self.separate();
        self.raw("\"f");
        // The colon replaces the opening quote of the escaped name.
        let quote = self.json.len();
        self.string(name);
        self.json[quote] = b':';
        self.raw(":");
    }

    /// Writes a comma, unless this is the first member of its object.
    fn separate(&mut self) {
        if self.json.last() != Some(&b'{') {
            self.raw(",");
        }
    }

    fn open(&mut self) {
        self.raw("{");
        self.depth += 1;
        self.max_depth = self.max_depth.max(self.depth);
    }

    fn close(&mut self) {
        self.raw("}");
        self.depth -= 1;
    }

    fn string(&mut self, text: &str) {
        write_string(&mut self.json, text);
    }

    fn raw(&mut self, json: &str) {
        self.json.extend_from_slice(json.as_bytes());
    }
}
