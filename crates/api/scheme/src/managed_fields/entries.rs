//! The list of entries during a write, in its stored form: an entry is only decoded if the write
//! affects its fields. A typical status update affects one of three.

use std::collections::BTreeSet;

use serde_json::Value;

use super::fieldset::FieldSet;
use super::managed::{self, MAX_UPDATE_MANAGERS, Managed, ManagerKey};
use super::reset::system_metadata;
use super::walk::Comparison;

#[derive(Debug, Default)]
pub(crate) struct Entries(Vec<Value>);

impl Entries {
    /// Entries from the store, which are known to be well-formed.
    pub(crate) fn stored(entries: Vec<Value>) -> Self {
        Self(entries)
    }

    /// Entries from a client, deduplicated by manager. Returns `None` if one is malformed.
    pub(crate) fn sent(entries: Vec<Value>) -> Option<Self> {
        managed::decode(entries).map(|managers| Self(managed::encode(managers)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The API versions that entries use, other than `excluded`.
    pub(crate) fn versions_except(&self, excluded: &str) -> BTreeSet<String> {
        self.0
            .iter()
            .filter_map(version_of)
            .filter(|version| *version != excluded)
            .map(str::to_owned)
            .collect()
    }

    pub(crate) fn forget(&mut self, versions: &BTreeSet<String>) {
        self.0.retain(|entry| version_of(entry).is_none_or(|version| !versions.contains(version)));
    }

    /// Records changes that leave their manager with the same set of fields, as most status updates
    /// do. The manager's entry only gets a new time, and is not decoded. Returns false, and does
    /// nothing, for any other changes.
    pub(crate) fn renew(&mut self, key: &ManagerKey, changes: &Comparison, time: &str) -> bool {
        let Some(idx) = self.0.iter().position(|entry| belongs_to(entry, key)) else {
            return false;
        };
        let tree = &self.0[idx]["fieldsV1"];
        let is_same_set = !changes.changed.is_empty()
            && changes.changed.is_within(tree)
            && !changes.removed.intersects(tree)
            && !system_metadata().intersects(tree);
        if is_same_set {
            let mut entry = self.0.remove(idx);
            entry["time"] = time.into();
            self.release(&key.api_version, changes);
            self.0.push(entry);
        }
        is_same_set
    }

    /// Removes the changed fields from all managers of a version, and drops managers that then own
    /// nothing.
    pub(crate) fn release(&mut self, version: &str, changes: &Comparison) {
        let Comparison { removed, changed } = changes;
        self.0.retain_mut(|entry| {
            if version_of(entry) != Some(version) {
                return true;
            }
            let is_affected = |tree: &Value| removed.intersects(tree) || changed.intersects(tree);
            let Some(tree) = entry.get_mut("fieldsV1").filter(|tree| is_affected(tree)) else {
                return true;
            };
            let Some(mut owned) = FieldSet::from_json(tree.take()) else {
                return false;
            };
            owned.remove_all(removed);
            owned.remove_all(changed);
            let is_kept = !owned.is_empty();
            *tree = owned.into_json();
            is_kept
        });
    }

    /// Adds fields to a manager.
    pub(crate) fn grant(&mut self, key: ManagerKey, mut managed: Managed) {
        let Some(entry) = self.0.iter_mut().find(|entry| belongs_to(entry, &key)) else {
            self.0.push(managed::encode_entry(key, managed));
            return;
        };
        if let Some(before) = FieldSet::from_json(entry["fieldsV1"].take()) {
            managed.fields.add_all(before);
        }
        *entry = managed::encode_entry(key, managed);
    }

    /// The list to store.
    pub(crate) fn finish(self) -> Vec<Value> {
        let updates = self.0.iter().filter(|entry| entry["operation"] == "Update");
        if updates.count() <= MAX_UPDATE_MANAGERS {
            return self.0;
        }
        // Entries that do not decode cannot be merged, so the list stays as it is.
        let Some(mut managers) = managed::decode(self.0.clone()) else {
            return self.0;
        };
        managed::cap(&mut managers);
        managed::encode(managers)
    }
}

fn version_of(entry: &Value) -> Option<&str> {
    entry["apiVersion"].as_str()
}

fn belongs_to(entry: &Value, key: &ManagerKey) -> bool {
    let text = |field: &str| entry[field].as_str().unwrap_or_default();
    let is_apply = text("operation") == "Apply";
    is_apply == key.is_apply
        && text("manager") == key.manager
        && text("subresource") == key.subresource
        && (is_apply || text("apiVersion") == key.api_version)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PATHS: [&[&str]; 4] =
        [&["status"], &["status", "phase"], &["status", "podIP"], &["metadata", "uid"]];

    /// The paths whose bits are set in `mask`.
    fn subset(mask: usize) -> FieldSet {
        let chosen = (0..PATHS.len()).filter(|idx| mask & (1 << idx) != 0);
        FieldSet::from_paths(&chosen.map(|idx| PATHS[idx]).collect::<Vec<_>>())
    }

    fn key(manager: &str) -> ManagerKey {
        ManagerKey {
            manager: manager.to_owned(),
            is_apply: false,
            api_version: "v1".to_owned(),
            subresource: "status".to_owned(),
        }
    }

    fn managed(fields: FieldSet, time: &str) -> Managed {
        Managed { fields, api_version: "v1".to_owned(), time: Some(time.to_owned()) }
    }

    fn sorted(entries: Entries) -> Value {
        let mut entries = entries.finish();
        managed::sort(&mut entries);
        json!(entries)
    }

    #[test]
    fn renewing_an_entry_equals_releasing_and_granting_its_fields() {
        let mut n_renewed = 0;
        for bits in 0..1 << 12 {
            let own = bits & 15;
            let changed = (bits >> 4) & 15;
            let removed = bits >> 8;
            let stored = || {
                Entries::stored(vec![
                    managed::encode_entry(key("kubelet"), managed(subset(own), "t1")),
                    managed::encode_entry(key("other"), managed(subset(0b0110), "t2")),
                ])
            };
            let changes = Comparison { removed: subset(removed), changed: subset(changed) };
            let mut renewed = stored();
            let mut expected = stored();
            if renewed.renew(&key("kubelet"), &changes, "t3") {
                n_renewed += 1;
                expected.release("v1", &changes);
                let owned = changes.changed.difference(system_metadata());
                expected.grant(key("kubelet"), managed(owned, "t3"));
            }
            assert_eq!(sorted(renewed), sorted(expected), "{bits:012b}");
        }
        assert!(n_renewed > 0);
    }
}
