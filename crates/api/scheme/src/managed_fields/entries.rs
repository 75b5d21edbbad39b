//! The list of entries during a write, in its stored form: an entry is only decoded if the write affects its fields. A typical
//! status update affects one of three.

use std::collections::BTreeSet;

use serde_json::Value;

use super::fieldset::FieldSet;
use super::managed::{self, MAX_UPDATE_MANAGERS, Managed, ManagerKey};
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
        self.0
            .retain(|entry| version_of(entry).is_none_or(|version| !versions.contains(version)));
    }

    /// Removes the changed fields from all managers of a version, and drops managers that then own nothing.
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
