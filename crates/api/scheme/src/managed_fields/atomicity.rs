//! Adapts the managed fields of a custom object after a map or a list in its schema has become
//! atomic. A manager that owned a part of the value now owns all of it (upstream's
//! `ReconcileFieldSetWithSchema`). Otherwise an applier could remove what another manager has set.

use serde_json::{Value, json};

use super::shape::Shape;
use crate::kind::Kind;

pub(super) fn reconcile(kind: &Kind, mut entries: Vec<Value>) -> Vec<Value> {
    if kind.definition().is_some() {
        for entry in &mut entries {
            if let Some(kind) = entry["apiVersion"].as_str().and_then(|it| kind.in_version(it))
                && let Some(fields) = entry.get_mut("fieldsV1")
            {
                collapse_children(kind.schema().shape(), fields);
            }
        }
    }
    entries
}

fn collapse_children(shape: Shape<'_>, fields: &mut Value) {
    for (key, child) in fields.as_object_mut().into_iter().flatten() {
        let Some(part) = child.as_object().and_then(|parts| parts.keys().find(|it| *it != "."))
        else {
            continue;
        };
        let shape = key.strip_prefix("f:").map_or_else(|| shape.item(), |name| shape.field(name));
        let container = if part.starts_with("f:") { json!({}) } else { json!([]) };
        if shape.is_leaf_for(&container) {
            *child = json!({});
        } else {
            collapse_children(shape, child);
        }
    }
}
