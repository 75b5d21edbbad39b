//! Computes the patch of an apply from three versions of an object: the last applied manifest
//! (`original`), the new manifest (`modified`), and the stored object (`current`).
//!
//! With the schema of a built-in kind, the result is a strategic merge patch. Without one it is a
//! JSON merge patch, in which lists are single values.

use std::collections::{HashMap, HashSet};

use kontiki_apimachinery::json::lenient::fields;
use kontiki_apimachinery::schema::{List, ListKind, Merge, Schema};
use kontiki_client::json::items;
use serde_json::{Map, Value, json};

type Fields = Map<String, Value>;

/// The patch is empty if `current` needs no change.
pub(super) fn patch(
    original: &Value,
    modified: &Value,
    current: &Value,
    schema: Option<&Schema>,
) -> Fields {
    Versions { originals: vec![original], modified, current }.patch_object(schema, false)
}

/// The values at the same path in the three versions.
struct Versions<'a> {
    /// An item of a list can have been recorded twice, by kubectl and by server-side apply.
    originals: Vec<&'a Value>,
    modified: &'a Value,
    current: &'a Value,
}

impl<'a> Versions<'a> {
    fn field(&self, name: &str) -> Self {
        let modified = self.modified;
        let current = self.current;
        Self {
            originals: self.originals.iter().filter_map(|it| it.get(name)).collect(),
            modified: &modified[name],
            current: &current[name],
        }
    }

    /// With `retains_keys`, the fields are alternatives, like the sources of a volume: those that
    /// the manifest does not name are removed.
    fn patch_object(&self, schema: Option<&Schema>, retains_keys: bool) -> Fields {
        let mut patch = Fields::new();
        for (name, _) in self.originals.iter().copied().flat_map(fields) {
            if self.modified.get(name).is_none() && self.current.get(name).is_some() {
                patch.insert(name.clone(), Value::Null);
            }
        }
        for (name, _) in fields(self.modified) {
            self.field(name).patch_field(name, schema, &mut patch);
        }
        let is_named = |name: &String| self.modified.get(name).is_some();
        if retains_keys
            && (!patch.is_empty() || !fields(self.current).all(|(name, _)| is_named(name)))
        {
            let retained: Vec<&String> = fields(self.modified)
                .filter(|(_, value)| !value.is_null())
                .map(|(name, _)| name)
                .collect();
            if !retained.is_empty() {
                patch.insert("$retainKeys".into(), json!(retained));
            }
        }
        patch
    }

    /// Adds this field's changes to the patch of its object, whose schema is `parent`.
    fn patch_field(&self, name: &str, parent: Option<&Schema>, patch: &mut Fields) {
        let schema = parent.and_then(|it| it.field(name));
        let retains_keys = match parent.map(Schema::resolved) {
            Some(Schema::Object(object)) => {
                object.fields.get(name).is_some_and(|it| it.retain_keys)
            }
            _ => false,
        };
        let value = match (self.modified, self.current, merged_list(schema)) {
            // In a custom resource, a null only removes a value the first time that it is applied.
            (Value::Null, ..) if parent.is_none() && self.originals.contains(&&Value::Null) => None,
            (Value::Object(_), Value::Object(_), _) if !matches!(schema, Some(Schema::Any)) => {
                let below = self.patch_object(schema, retains_keys);
                (!below.is_empty()).then(|| below.into())
            }
            (Value::Array(_), Value::Array(current), Some(list)) if !current.is_empty() => {
                match list.merge {
                    Some(Merge::Key(key)) => self.patch_items(name, list, key, retains_keys, patch),
                    _ => self.patch_set(name, patch),
                }
                return;
            }
            (modified, current, _) => (modified != current).then(|| modified.clone()),
        };
        patch.extend(value.map(|value| (name.to_owned(), value)));
    }

    fn original_items(&self) -> impl Iterator<Item = &'a Value> {
        self.originals.iter().flat_map(|it| items(it))
    }

    /// A list of scalars to which others may add, such as finalizers.
    fn patch_set(&self, name: &str, patch: &mut Fields) {
        if self.modified == self.current {
            return;
        }
        let modified = items(self.modified);
        let current = items(self.current);
        let wanted: HashSet<&Value> = modified.iter().collect();
        let present: HashSet<&Value> = current.iter().collect();
        let added = modified.iter().filter(|it| !present.contains(it));
        let removed = self.original_items().filter(|it| !wanted.contains(it));
        add_list(patch, name.to_owned(), added.cloned().collect());
        add_list(patch, format!("$deleteFromPrimitiveList/{name}"), removed.cloned().collect());
        add_list(patch, format!("$setElementOrder/{name}"), modified.to_vec());
    }

    /// A list of objects that the field `key` identifies.
    fn patch_items(
        &self,
        name: &str,
        list: &List,
        key: &str,
        retains_keys: bool,
        patch: &mut Fields,
    ) {
        let modified = items(self.modified);
        let current = items(self.current);
        let (Some(wanted), Some(present)) = (by_key(modified, key), by_key(current, key)) else {
            add_list(patch, name.to_owned(), self.replace_items(list));
            return;
        };
        let mut originals: HashMap<&Value, Vec<&Value>> = HashMap::new();
        for item in self.original_items() {
            originals.entry(&item[key]).or_default().push(item);
        }
        let mut changes = Vec::new();
        for item in modified {
            let Some(current) = present.get(&item[key]) else {
                changes.push(item.clone());
                continue;
            };
            let versions = Versions {
                originals: originals.get(&item[key]).cloned().unwrap_or_default(),
                modified: item,
                current,
            };
            let mut change = versions.patch_object(Some(&list.item), retains_keys);
            if !change.is_empty() {
                change.insert(key.to_owned(), item[key].clone());
                changes.push(change.into());
            }
        }
        for id in current.iter().map(|item| &item[key]) {
            if originals.contains_key(id) && !wanted.contains_key(id) {
                changes.push(json!({key: id, "$patch": "delete"}));
            }
        }
        let is_in_order = modified.iter().map(|it| &it[key]).eq(current.iter().map(|it| &it[key]));
        if !changes.is_empty() || !is_in_order {
            let order = modified.iter().map(|item| json!({key: item[key]}));
            add_list(patch, format!("$setElementOrder/{name}"), order.collect());
        }
        add_list(patch, name.to_owned(), changes);
    }

    /// Replaces a list whose items share a merge key, such as port 53 for TCP and for UDP. A patch
    /// cannot tell such items apart, and kubectl's patch changes the wrong one. The new list has
    /// the items of the manifest, and the items that other clients have added.
    fn replace_items(&self, list: &List) -> Vec<Value> {
        let modified = items(self.modified);
        let current = items(self.current);
        let mut originals: HashMap<_, Vec<&Value>> = HashMap::new();
        for item in self.original_items() {
            originals.entry(item_key(list, item)).or_default().push(item);
        }
        let wanted: HashSet<_> = modified.iter().map(|it| item_key(list, it)).collect();
        let (own, foreign): (Vec<&Value>, Vec<&Value>) = current.iter().partition(|item| {
            let key = item_key(list, item);
            wanted.contains(&key) || originals.contains_key(&key)
        });
        let is_applied = |(modified, current): (&Value, &&Value)| {
            let key = item_key(list, modified);
            let versions = Versions {
                originals: originals.get(&key).cloned().unwrap_or_default(),
                modified,
                current,
            };
            key == item_key(list, current)
                && versions.patch_object(Some(&list.item), false).is_empty()
        };
        if modified.len() == own.len() && modified.iter().zip(&own).all(is_applied) {
            return Vec::new();
        }
        modified.iter().chain(foreign).cloned().chain([json!({"$patch": "replace"})]).collect()
    }
}

fn add_list(patch: &mut Fields, name: String, list: Vec<Value>) {
    if !list.is_empty() {
        patch.insert(name, list.into());
    }
}

/// `None` unless each item has a key of its own.
fn by_key<'a>(list: &'a [Value], key: &str) -> Option<HashMap<&'a Value, &'a Value>> {
    let keyed = list.iter().filter(|item| !item[key].is_null());
    let found: HashMap<_, _> = keyed.map(|item| (&item[key], item)).collect();
    (found.len() == list.len()).then_some(found)
}

/// The schema of a list whose items a patch merges.
pub(super) fn merged_list(schema: Option<&Schema>) -> Option<&List> {
    schema?.list().filter(|list| list.merge.is_some())
}

/// All fields that identify an item, with their values; `None` if it lacks one.
pub(super) fn item_key<'a>(list: &'a List, item: &'a Value) -> Option<Vec<(&'a str, &'a Value)>> {
    match (&list.kind, list.merge?) {
        (ListKind::Map(keys), _) => {
            keys.iter().map(|key| Some((&*key.name, key.value_in(item)?))).collect()
        }
        (_, Merge::Key(key)) => Some(vec![(key, item.get(key)?)]),
        (_, Merge::Set) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch_of(version: &str, kind: &str, [original, modified, current]: [Value; 3]) -> Value {
        let schema = kontiki_kinds::by_gvk(version, kind).and_then(|kind| kind.built_in_schema());
        patch(&original, &modified, &current, schema).into()
    }

    #[test]
    fn patch_removes_what_left_the_file_and_keeps_what_others_added() {
        let versions = [
            json!({"data": {"kept": "1", "gone": "2", "drifted": "3"}}),
            json!({"data": {"kept": "1", "drifted": "3", "new": "4"}}),
            json!({"data": {"kept": "1", "gone": "2", "drifted": "x", "foreign": "5"}}),
        ];
        let expected = json!({"data": {"gone": null, "drifted": "3", "new": "4"}});
        assert_eq!(patch_of("v1", "ConfigMap", versions.clone()), expected);
        assert_eq!(patch_of("a.io/v1", "Custom", versions), expected);
    }

    #[test]
    fn lists_are_merged_by_key_only_in_built_in_kinds() {
        let pod = |finalizers: Value, containers: Value| json!({"metadata": {"finalizers": finalizers}, "spec": {"containers": containers}});
        let modified = pod(json!(["b"]), json!([{"name": "c"}, {"name": "a"}]));
        let versions = [
            pod(json!(["a"]), json!([{"name": "a", "tty": true}, {"name": "b"}])),
            modified.clone(),
            pod(
                json!(["a", "z"]),
                json!([{"name": "a", "tty": true}, {"name": "b"}, {"name": "z"}]),
            ),
        ];
        assert_eq!(
            patch_of("v1", "Pod", versions.clone()),
            json!({
                "metadata": {"finalizers": ["b"], "$deleteFromPrimitiveList/finalizers": ["a"],
                    "$setElementOrder/finalizers": ["b"]},
                "spec": {"containers": [{"name": "c"}, {"name": "a", "tty": null}, {"name": "b", "$patch": "delete"}],
                    "$setElementOrder/containers": [{"name": "c"}, {"name": "a"}]},
            })
        );
        assert_eq!(patch_of("a.io/v1", "Pod", versions), modified);
    }

    #[test]
    fn alternative_replaces_the_defaults_of_the_other() {
        let strategy = |strategy: Value| json!({"spec": {"strategy": strategy}});
        let current =
            strategy(json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}}));
        assert_eq!(
            patch_of(
                "apps/v1",
                "Deployment",
                [Value::Null, strategy(json!({"type": "Recreate"})), current]
            ),
            strategy(json!({"type": "Recreate", "$retainKeys": ["type"]}))
        );
    }

    #[test]
    fn ports_that_differ_only_in_protocol_are_both_kept() {
        let ports = |ports: Value| json!({"spec": {"ports": ports}});
        let tcp = json!({"port": 53});
        let udp = json!({"port": 53, "protocol": "UDP"});
        let stored = json!({"port": 53, "protocol": "TCP"});
        let foreign = json!({"port": 80});
        let both = ports(json!([tcp, udp]));
        assert_eq!(
            patch_of(
                "v1",
                "Service",
                [ports(json!([tcp])), both.clone(), ports(json!([stored, foreign]))]
            ),
            ports(json!([tcp, udp, foreign, {"$patch": "replace"}]))
        );
        let applied = ports(json!([stored, udp, foreign]));
        assert_eq!(patch_of("v1", "Service", [both.clone(), both, applied]), json!({}));
    }
}
