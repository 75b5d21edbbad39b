//! Helpers for the tests of kinds: tables of changes to a valid object, each with the first error
//! that it causes.

use std::sync::Arc;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_base::resources::ResourceId;
use kontiki_scheme::admission::{AdmissionContext, ObjectReader, Requester};
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

pub fn texts(errors: &[FieldError]) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

/// `object` after defaulting and `prepare_create`, as validation sees it.
pub fn created(kind: &Kind, object: &Value) -> Value {
    let mut object = object.clone();
    if object["metadata"].is_null() {
        object["metadata"] = json!({});
    }
    let metadata = object["metadata"].as_object_mut().unwrap();
    metadata.entry("name").or_insert_with(|| json!("x"));
    if kind.namespaced() {
        metadata.entry("namespace").or_insert_with(|| json!("default"));
    }
    kind.default(&mut object);
    kind.prepare_create(&mut object);
    object
}

/// `object` with another value at a JSON pointer. Missing parents are created; null removes the
/// field.
pub fn with(object: &Value, pointer: &str, value: &Value) -> Value {
    let mut object = object.clone();
    let (parent, field) = pointer.rsplit_once('/').unwrap();
    let mut current = &mut object;
    for step in parent.split('/').skip(1) {
        let step = step.replace("~1", "/");
        current = match current {
            Value::Array(items) => &mut items[step.parse::<usize>().unwrap()],
            other => &mut other[step],
        };
    }
    match current {
        Value::Array(items) => items[field.parse::<usize>().unwrap()] = value.clone(),
        Value::Object(fields) if value.is_null() => drop(fields.remove(field)),
        other => other[field.replace("~1", "/")] = value.clone(),
    }
    object
}

/// A JSON pointer, its new value, and the first expected error, or `""` for none.
pub type Case<'a> = (&'a str, Value, &'a str);

pub fn first_error(errors: &[FieldError]) -> String {
    errors.first().map(ToString::to_string).unwrap_or_default()
}

/// Asserts that `valid` can be created, and the first error of creating it with each change.
pub fn check_creates(kind: &Kind, valid: &Value, cases: &[Case<'_>]) {
    assert_eq!(texts(&kind.validate(&created(kind, valid), None)), [""; 0]);
    for (pointer, value, expected) in cases {
        let object = created(kind, &with(valid, pointer, value));
        let errors = kind.validate(&object, None);
        assert_eq!(first_error(&errors), *expected, "{pointer} {value}");
    }
}

/// Asserts the first error of updating `old` with each change.
pub fn check_updates(kind: &Kind, old: &Value, cases: &[Case<'_>]) {
    let old = created(kind, old);
    for (pointer, value, expected) in cases {
        let mut new = with(&old, pointer, value);
        kind.default(&mut new);
        kind.prepare_update(&mut new, &old);
        let errors = kind.validate(&new, Some(&old));
        assert_eq!(first_error(&errors), *expected, "{pointer} {value}");
    }
}

/// Asserts the first error of updating the status of `old` with each change.
pub fn check_statuses(kind: &Kind, old: &Value, cases: &[Case<'_>]) {
    let old = created(kind, old);
    for (pointer, value, expected) in cases {
        let mut new = with(&old, pointer, value);
        kind.prepare_status(&mut new, &old);
        let errors = kind.validate_status(&new, &old);
        assert_eq!(first_error(&errors), *expected, "{pointer} {value}");
    }
}

/// Objects for admission hooks to look up.
pub(crate) struct FakeObjects(Vec<(&'static str, Vec<Arc<Value>>)>);

impl FakeObjects {
    pub(crate) fn new(objects: Vec<(&'static str, Vec<Value>)>) -> Self {
        let shared = |objects: Vec<Value>| objects.into_iter().map(Arc::new).collect();
        let all = objects.into_iter();
        Self(all.map(|(resource, list)| (resource, shared(list))).collect())
    }

    pub(crate) fn admission(&self) -> AdmissionContext<'_> {
        AdmissionContext {
            requester: Requester::default(),
            now: "2026-01-01T00:00:00Z",
            subresource: None,
            objects: self,
        }
    }
}

impl ObjectReader for FakeObjects {
    fn get(&self, resource: &ResourceId, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.list(resource).into_iter().find(|object| {
            let meta = kontiki_apimachinery::meta::Meta::new(object);
            meta.name() == name && meta.namespace() == namespace
        })
    }

    fn list(&self, resource: &ResourceId) -> Vec<Arc<Value>> {
        self.0
            .iter()
            .filter(|(candidate, _)| *candidate == resource.as_str())
            .flat_map(|(_, list)| list.clone())
            .collect()
    }
}
