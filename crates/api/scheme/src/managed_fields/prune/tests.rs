//! Checks the shortcuts of an apply against the steps that they skip, on random histories of a
//! custom object.

use k8s_openapi::api::coordination::v1::Lease;
use kontiki_base::random::{Random, SeededRandom};

use super::*;
use crate::custom::kinds_from_crd;
use crate::kind::BuiltIn;
use crate::managed_fields::managed;
use crate::managed_fields::merge::merge;

const HISTORIES: u64 = 300;
const WRITES_PER_HISTORY: usize = 6;

/// The schema of an object with each type of field, nested `depth` times.
fn schema(depth: usize) -> Value {
    let number = json!({"type": "integer"});
    let mut properties = json!({
        "name": number,
        "number": {"type": "integer", "nullable": true},
        "set": {"type": "array", "items": number, "x-kubernetes-list-type": "set"},
        "atomic": {"type": "array", "items": number},
    });
    if let Some(depth) = depth.checked_sub(1) {
        let inner = schema(depth);
        properties["map"] = json!({"type": "object", "additionalProperties": inner});
        properties["keyed"] = json!({
            "type": "array", "items": inner,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        });
        properties["struct"] = inner;
    }
    json!({"type": "object", "properties": properties})
}

fn kind() -> Kind {
    let root = json!({"type": "object", "properties": {"spec": schema(2)}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": root}});
    let definition = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "names": {"plural": "widgets"}, "versions": [version]},
        "status": {"acceptedNames": {"kind": "Widget"},
            "conditions": [{"type": "Established", "status": "True"}]},
    });
    kinds_from_crd(&definition, 1).stored.unwrap()
}

/// Generates values of `schema`. `layout` chooses the fields, and `content` their numbers.
struct Generator<'a> {
    layout: SeededRandom,
    content: &'a SeededRandom,
}

impl Generator<'_> {
    fn object(&self, depth: usize) -> Value {
        let mut object = json!({});
        let n_fields = if depth == 0 { 3 } else { 6 };
        for _ in 0..self.layout.below(4) {
            let (name, value) = match self.layout.below(n_fields) {
                0 if self.layout.below(4) == 0 => ("number", Value::Null),
                0 => ("number", self.content.below(2).into()),
                1 => ("set", self.keys().into()),
                2 => ("atomic", json!([self.content.below(2)])),
                3 if self.layout.below(6) == 0 => ("struct", Value::Null),
                3 => ("struct", self.object(depth - 1)),
                4 => {
                    let entry = |key: u64| (key.to_string(), self.object(depth - 1));
                    ("map", self.keys().into_iter().map(entry).collect())
                }
                _ => {
                    let item = |key: u64| {
                        let mut item = self.object(depth - 1);
                        item["name"] = key.into();
                        item
                    };
                    ("keyed", self.keys().into_iter().map(item).collect())
                }
            };
            object[name] = value;
        }
        object
    }

    /// Up to three different numbers, in varying order.
    fn keys(&self) -> Vec<u64> {
        let first = self.layout.below(3);
        (0..self.layout.below(4)).map(|offset| (first + offset) % 3).collect()
    }
}

fn configuration(layout: u64, content: &SeededRandom) -> Value {
    let generator = Generator { layout: SeededRandom::new(layout), content };
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": generator.object(2)})
}

/// If the apply skips pruning, asserts that neither pruning nor the merge after it would change
/// anything. Returns whether it skips, or `None` for the manager's first apply.
fn check_skipped_steps(writer: FieldManager<'_>, live: &Value, config: &Value) -> Option<bool> {
    let schema = writer.kind.schema();
    let mut live = live.clone();
    let entries = managed::take(&mut live)?.as_array()?.clone();
    let mut managers = managed::decode(entries).unwrap();
    let applied = walk::field_set(schema.shape(), config);
    let last = managers.insert(writer.key(true), writer.managed(applied.clone()))?;
    let merged = merge(schema.shape(), &live, config).unwrap();
    if writer.needs_pruning(&merged, &managers, &applied, &last) {
        return Some(false);
    }
    assert_eq!(writer.prune(merged.clone(), &managers, &last), merged, "{config}");
    assert_eq!(merge(schema.shape(), &merged, config).unwrap(), merged, "{config}");
    Some(true)
}

#[test]
fn pruning_is_only_skipped_if_it_changes_nothing() {
    let kind = kind();
    let mut outcomes = Vec::new();
    for history in 0..HISTORIES {
        let random = SeededRandom::new(history);
        let mut live = json!({});
        let mut layouts = [random.bits(), random.bits()];
        for _ in 0..WRITES_PER_HISTORY {
            // Fields without an owner, like defaults.
            if random.below(3) == 0 {
                let unowned = configuration(random.bits(), &random);
                live = merge(kind.schema().shape(), &live, &unowned).unwrap();
            }
            let index = random.below(2) as usize;
            if random.below(4) == 0 {
                layouts[index] = random.bits();
            }
            let config = configuration(layouts[index], &random);
            let writer = FieldManager::new(&kind, ["a", "b"][index], "t");
            outcomes.extend(check_skipped_steps(writer, &live, &config));
            live = writer.apply(Some(&live), &config, true).unwrap();
        }
    }
    let n_skipped = outcomes.iter().filter(|is_skipped| **is_skipped).count();
    let n_pruned = outcomes.len() - n_skipped;
    assert!(n_skipped > 200 && n_pruned > 200, "{n_skipped} skipped, {n_pruned} pruned");
}

#[test]
fn field_that_is_applied_as_empty_loses_its_unowned_content() {
    static LEASE: Kind = Kind::BuiltIn(&BuiltIn::new::<Lease>());
    let writer = FieldManager::new(&LEASE, "a", "t");
    let config = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {}});
    let mut live = writer.apply(None, &config, false).unwrap();
    live["spec"]["holderIdentity"] = "unowned".into();
    let applied = writer.apply(Some(&live), &config, false).unwrap();
    assert_eq!(applied["spec"]["holderIdentity"], Value::Null);
}
