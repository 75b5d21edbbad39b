//! Pruning: removes fields that the schema does not specify (upstream's `schema/pruning`).
//!
//! Not here: `apiVersion`, `kind` and `metadata` of a resource, which have a schema of their own.

use std::fmt::Write as _;

use serde_json::Value;

use super::structural::{META_FIELDS, Structural};

/// Maximum number of pruned paths reported for one object. Further fields are pruned silently.
const MAX_REPORTED: usize = 100;
const MAX_PATH_BYTES: usize = 1024;

/// Removes the fields that the schema of a resource does not specify, and returns their sorted
/// paths.
pub fn prune(schema: &Structural, object: &mut Value) -> Vec<String> {
    run(Pruner::default(), schema, object)
}

/// Like [`prune`], for an applied configuration. Server-side apply treats an object without
/// properties as one that allows any field, so its fields are pruned but not reported.
pub(crate) fn prune_applied(schema: &Structural, object: &mut Value) -> Vec<String> {
    let pruner = Pruner { is_applied: true, ..Pruner::default() };
    run(pruner, schema, object)
}

fn run(mut pruner: Pruner, schema: &Structural, object: &mut Value) -> Vec<String> {
    pruner.prune(Some(schema), object, true, false);
    pruner.removed.sort();
    pruner.removed
}

#[derive(Default)]
struct Pruner {
    is_applied: bool,
    path: String,
    removed: Vec<String>,
}

impl Pruner {
    fn descend<T>(&mut self, step: &str, walk: impl FnOnce(&mut Self) -> T) -> T {
        let len = self.path.len();
        if len > 0 && !step.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(step);
        let walked = walk(self);
        self.path.truncate(len);
        walked
    }

    fn descend_to_item(&mut self, index: usize, walk: impl FnOnce(&mut Self)) {
        let len = self.path.len();
        // Writing to a string does not fail.
        let _ = write!(self.path, "[{index}]");
        walk(self);
        self.path.truncate(len);
    }

    fn report(&mut self, name: &str) {
        if self.removed.len() < MAX_REPORTED {
            let mut path = self.descend(name, |this| this.path.clone());
            path.truncate(path.floor_char_boundary(MAX_PATH_BYTES));
            self.removed.push(path);
        }
    }

    /// `is_resource`: the value is an object with `apiVersion`, `kind` and `metadata`. `is_kept`:
    /// it is an item of a list that preserves unknown fields.
    fn prune(
        &mut self,
        schema: Option<&Structural>,
        value: &mut Value,
        is_resource: bool,
        is_kept: bool,
    ) {
        let keeps_all = is_kept || schema.is_some_and(|schema| schema.preserves_unknown);
        match value {
            Value::Object(fields) => {
                let mut unknown = Vec::new();
                for (name, value) in fields.iter_mut() {
                    if is_resource && META_FIELDS.contains(&name.as_str()) {
                        continue;
                    }
                    let child = schema.and_then(|schema| schema.field(name));
                    let is_known =
                        child.is_some() || schema.is_some_and(|schema| schema.additional.is_some());
                    match (is_known, keeps_all) {
                        (true, _) if child.is_none() && keeps_all => {}
                        (true, _) if !value.is_object() && !value.is_array() => {}
                        (true, _) => {
                            let is_resource = child.is_some_and(|child| child.is_embedded);
                            self.descend(name, |this| this.prune(child, value, is_resource, false));
                        }
                        (false, true) => {}
                        (false, false) => unknown.push(name.clone()),
                    }
                }
                let is_schemaless = |schema: &Structural| {
                    schema.properties.is_empty() && schema.additional.is_none()
                };
                let is_reported = !self.is_applied || !schema.is_none_or(is_schemaless);
                for name in unknown {
                    fields.remove(&name);
                    if is_reported {
                        self.report(&name);
                    }
                }
            }
            Value::Array(items) => {
                let child = schema.and_then(|schema| schema.items.as_deref());
                if child.is_none() && keeps_all {
                    return;
                }
                let is_resource = child.is_some_and(|child| child.is_embedded);
                for (idx, item) in items.iter_mut().enumerate() {
                    self.descend_to_item(idx, |this| {
                        this.prune(child, item, is_resource, keeps_all);
                    });
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unspecified_fields_are_pruned() {
        let schema = Structural::from_json(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "properties": {
                "a": {"type": "string"},
                "list": {"type": "array", "items": {"type": "object",
                    "properties": {"x": {"type": "integer"}}}},
                "map": {"type": "object", "additionalProperties": {"type": "object",
                    "properties": {"y": {"type": "string"}}}},
                "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                    "properties": {"known": {"type": "object"}}},
                "many": {"type": "array", "x-kubernetes-preserve-unknown-fields": true,
                    "items": {"type": "object", "properties": {"known": {"type": "object"}}}},
                "raw": {"type": "object", "x-kubernetes-embedded-resource": true,
                    "properties": {"data": {"type": "object"}}},
            }},
        }}));
        let mut object = json!({
            "apiVersion": "g/v1", "kind": "K", "metadata": {"name": "n"}, "extra": 1,
            "spec": {
                "a": "x", "b": 1,
                "list": [{"x": 1}, {"x": 2, "z": 3}],
                "map": {"k": {"y": "1", "n": 2}},
                "any": {"free": {"is": "kept"}, "known": {"but": "empty"}},
                "many": [{"free": {"is": "kept"}, "known": {"but": "empty"}}],
                "raw": {"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"}, "spec": {}},
            },
        });
        let removed = prune(&schema, &mut object);
        assert_eq!(
            removed,
            [
                "extra",
                "spec.any.known.but",
                "spec.b",
                "spec.list[1].z",
                "spec.many[0].known.but",
                "spec.map.k.n",
                "spec.raw.spec",
            ]
        );
        assert_eq!(
            object,
            json!({
                "apiVersion": "g/v1", "kind": "K", "metadata": {"name": "n"},
                "spec": {
                    "a": "x",
                    "list": [{"x": 1}, {"x": 2}],
                    "map": {"k": {"y": "1"}},
                    "any": {"free": {"is": "kept"}, "known": {}},
                    "many": [{"free": {"is": "kept"}, "known": {}}],
                    "raw": {"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"}},
                },
            })
        );
    }
}
