//! The fields that Go's JSON contains even if they are unset: those without `omitempty`, and
//! structs that are not behind a pointer. Generated clients reject an object that lacks a required
//! one, and patches and JSONPath expressions rely on these fields.
//!
//! In `written.txt`, each line names a type and its always-written fields. `*` marks a pointer,
//! whose zero value is null.

use std::cmp::Ordering;

use serde_json::{Map, Value};

use super::{Field, Object, Schema};

const TABLE: &str = include_str!("written.txt");

/// What [`complete`] does with one field of a struct.
#[derive(Debug)]
pub struct Completion {
    name: Box<str>,
    schema: Schema,
    /// The value of the field if it is absent.
    zero: Option<Value>,
    /// Whether Go writes an empty value as null, or omits it if there is no `zero`.
    drops_empty: bool,
}

/// The fields of a definition that Go always writes, each with whether it is a pointer.
pub(super) fn fields_of(definition: &str) -> Vec<(&'static str, bool)> {
    let (package, name) = definition.rsplit_once('.').unwrap_or_default();
    let lines = TABLE.lines().skip_while(|line| line.strip_prefix("package ") != Some(package));
    let fields = lines
        .skip(1)
        .take_while(|line| !line.starts_with("package "))
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let words = fields.unwrap_or_default().split_whitespace();
    words.map(|word| (word.trim_end_matches('*'), word.ends_with('*'))).collect()
}

impl Completion {
    /// `None` if [`complete`] never changes the field or anything in it. `is_pointer` is `Some` if
    /// Go always writes the field. `omits_zero` says whether the field's zero value means the same
    /// as no value.
    pub(super) fn new(
        name: &str,
        field: &Field,
        is_pointer: Option<bool>,
        omits_zero: bool,
    ) -> Option<Self> {
        let zero = is_pointer.map(
            |is_pointer| {
                if is_pointer { Value::Null } else { zero_of(&field.schema) }
            },
        );
        let drops_empty = omits_zero
            && match field.schema {
                // The Rust types always write a required string, such as the name of a
                // LocalObjectReference.
                Schema::String => field.required,
                // A required list stays empty, because the Python client rejects null there.
                Schema::List(_) | Schema::Map(_) => zero.is_some() && !field.required,
                _ => false,
            };
        (zero.is_some() || drops_empty || has_completions(&field.schema)).then(|| Self {
            name: name.into(),
            schema: field.schema.clone(),
            zero,
            drops_empty,
        })
    }

    fn is_unset(&self, value: &Value) -> bool {
        match value {
            Value::Null => true,
            Value::String(text) => self.drops_empty && text.is_empty(),
            Value::Array(items) => self.drops_empty && items.is_empty(),
            Value::Object(entries) => self.drops_empty && entries.is_empty(),
            _ => false,
        }
    }
}

/// The recursive schemas of CustomResourceDefinitions are left out: they are large, and have only
/// required fields to add.
fn has_completions(schema: &Schema) -> bool {
    match schema {
        Schema::Object(object) => !object.completions.is_empty(),
        Schema::Map(item) => has_completions(item),
        Schema::List(list) => has_completions(&list.item),
        _ => false,
    }
}

fn zero_of(schema: &Schema) -> Value {
    match schema {
        Schema::Object(_) => Value::Object(Map::new()),
        Schema::String => "".into(),
        Schema::Bool => false.into(),
        Schema::Int32 | Schema::Int64 | Schema::Double | Schema::IntOrString => 0.into(),
        Schema::Quantity => "0".into(),
        _ => Value::Null,
    }
}

/// Adds the fields that Go writes even if they are unset. Values of the wrong type are left alone.
pub fn complete(schema: &Schema, value: &mut Value) {
    match (schema, value) {
        (Schema::Object(object), Value::Object(fields)) => complete_struct(object, fields),
        (Schema::Map(item), Value::Object(entries)) => {
            entries.values_mut().for_each(|value| complete(item, value));
        }
        (Schema::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|item| complete(&list.item, item));
        }
        _ => {}
    }
}

fn complete_struct(object: &Object, fields: &mut Map<String, Value>) {
    // The fields and the completions are both sorted, so one pass matches them. Few fields need a
    // change, so `unset` seldom allocates.
    let mut unset = Vec::new();
    let mut present = fields.iter_mut().peekable();
    for completion in &object.completions {
        let value = loop {
            match present.peek().map(|(key, _)| compare(key, &completion.name)) {
                Some(Ordering::Less) => _ = present.next(),
                Some(Ordering::Equal) => break present.next().map(|(_, value)| value),
                Some(Ordering::Greater) | None => break None,
            }
        };
        match value {
            Some(value) if !completion.is_unset(value) => complete(&completion.schema, value),
            Some(value) if completion.zero == Some(Value::Null) => *value = Value::Null,
            None if completion.zero.is_none() => {}
            _ => unset.push(completion),
        }
    }
    for completion in unset {
        match completion.zero.clone() {
            Some(mut zero) => {
                complete(&completion.schema, &mut zero);
                fields.insert(String::from(&*completion.name), zero);
            }
            None => _ = fields.remove(&*completion.name),
        }
    }
}

/// Like `str::cmp`, but saves the call of `memcmp` if the first bytes differ, as they do for most
/// names.
fn compare(a: &str, b: &str) -> Ordering {
    a.as_bytes().first().cmp(&b.as_bytes().first()).then_with(|| a.cmp(b))
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::ResourceId;
    use kontiki_kinds::{KINDS, by_resource};
    use serde_json::json;

    use super::*;
    use crate::schema::{check, for_test};

    #[test]
    fn unset_fields_are_written_like_go() {
        let probe = |header: Value| json!({"httpGet": {"port": 80, "httpHeaders": [header]}});
        for (resource, mut object, pointer, expected) in [
            ("priorityclasses.scheduling.k8s.io", json!({}), "/value", json!(0)),
            ("leases.coordination.k8s.io", json!({}), "/spec", json!({})),
            ("roles.rbac.authorization.k8s.io", json!({"rules": []}), "/rules", Value::Null),
            (
                "nodes",
                json!({}),
                "/status/daemonEndpoints",
                json!({"kubeletEndpoint": {"Port": 0}}),
            ),
            (
                "nodes",
                json!({"status": {"nodeInfo": {"osImage": "x"}}}),
                "/status/nodeInfo/bootID",
                json!(""),
            ),
            (
                "pods",
                json!({"spec": {"containers": [{"livenessProbe": probe(json!({"name": "A"}))}]}}),
                "/spec/containers/0/livenessProbe",
                probe(json!({"name": "A", "value": ""})),
            ),
            (
                "pods",
                json!({"status": {"conditions": [{"type": "A"}]}}),
                "/status/conditions/0",
                json!({"type": "A", "status": "", "lastProbeTime": null, "lastTransitionTime": null}),
            ),
            (
                "persistentvolumeclaims",
                json!({"spec": {"dataSource": {"name": "a"}}}),
                "/spec/dataSource",
                json!({"apiGroup": null, "kind": "", "name": "a"}),
            ),
            (
                "serviceaccounts",
                json!({"imagePullSecrets": [{"name": ""}]}),
                "/imagePullSecrets",
                json!([{}]),
            ),
        ] {
            let kind = by_resource(&ResourceId::new(resource)).unwrap();
            complete(for_test(kind), &mut object);
            assert_eq!(object.pointer(pointer), Some(&expected), "{resource}");
        }
    }

    #[test]
    fn object_does_not_change_when_a_client_writes_it_back() {
        for kind in KINDS {
            let schema = for_test(kind);
            let mut object = json!({});
            check(schema, &mut object).unwrap();
            complete(schema, &mut object);
            let mut written = object.clone();
            check(schema, &mut written).unwrap();
            complete(schema, &mut written);
            assert_eq!(written, object, "{kind:?}");
        }
    }
}
