//! Pruning: removes fields that the schema does not specify (upstream's `schema/pruning`).
//!
//! Not here: `apiVersion`, `kind` and `metadata` of a resource, which have a schema of their own.

use serde_json::Value;

use super::structural::{META_FIELDS, Structural};

/// Removed paths kept for one object; more are dropped silently, as they tell nothing new.
const MAX_TOLD: usize = 100;
/// The maximum size of each reported path.
const PATH_BYTES: usize = 1024;

/// Removes what the schema of a resource doesn't name. Answers the removed paths in order.
pub fn prune(schema: &Structural, object: &mut Value) -> Vec<String> {
    with(Pruner::default(), schema, object)
}

/// The same of an applied configuration, whose fields are looked up in a schema that takes an object without any
/// properties for one with whatever fields: those go as well, but nobody complains.
pub(crate) fn prune_applied(schema: &Structural, object: &mut Value) -> Vec<String> {
    let pruner = Pruner {
        is_applied: true,
        ..Pruner::default()
    };
    with(pruner, schema, object)
}

fn with(mut pruner: Pruner, schema: &Structural, object: &mut Value) -> Vec<String> {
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
    fn at<T>(&mut self, step: &str, walk: impl FnOnce(&mut Self) -> T) -> T {
        let len = self.path.len();
        if len > 0 && !step.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(step);
        let walked = walk(self);
        self.path.truncate(len);
        walked
    }

    fn report(&mut self, name: &str) {
        if self.removed.len() < MAX_TOLD {
            let mut path = self.at(name, |this| this.path.clone());
            path.truncate(path.floor_char_boundary(PATH_BYTES));
            self.removed.push(path);
        }
    }

    /// `is_resource`: the value is an object with `apiVersion`, `kind` and `metadata`. `is_kept`: it is an item of a list that
    /// preserves unknown fields.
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
                    let of = schema.and_then(|schema| schema.field(name));
                    let is_known =
                        of.is_some() || schema.is_some_and(|schema| schema.additional.is_some());
                    match (is_known, keeps_all) {
                        (true, _) if of.is_none() && keeps_all => {}
                        (true, _) => {
                            let is_resource = of.is_some_and(|of| of.is_embedded);
                            self.at(name, |this| this.prune(of, value, is_resource, false));
                        }
                        (false, true) => {}
                        (false, false) => unknown.push(name.clone()),
                    }
                }
                let is_free = |schema: &Structural| {
                    schema.properties.is_empty() && schema.additional.is_none()
                };
                let is_told = !self.is_applied || !schema.is_none_or(is_free);
                for name in unknown {
                    fields.remove(&name);
                    if is_told {
                        self.report(&name);
                    }
                }
            }
            Value::Array(items) => {
                let of = schema.and_then(|schema| schema.items.as_deref());
                if of.is_none() && keeps_all {
                    return;
                }
                let is_resource = of.is_some_and(|of| of.is_embedded);
                for (idx, item) in items.iter_mut().enumerate() {
                    self.at(&format!("[{idx}]"), |this| {
                        this.prune(of, item, is_resource, keeps_all);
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
    fn what_no_schema_names_goes() {
        let schema = Structural::of(&json!({"type": "object", "properties": {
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
