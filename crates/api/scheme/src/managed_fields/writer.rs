//! Records ownership on updates: the fields that a write changes belong to its manager afterwards,
//! and to no other.

use std::collections::BTreeSet;

use serde_json::Value;

use super::atomicity::reconcile;
use super::entries::Entries;
use super::fieldset::{Element, FieldSet};
use super::managed::{self, Managed, ManagerKey};
use super::reset::{empty_set, reset_fields, system_metadata, unowned_on_create};
use super::versions::Converter;
use super::walk::{self, Comparison};
use crate::kind::{Kind, MaybeStatic, Subresource};

/// Tracks field ownership for one write: its kind, subresource, manager and time.
#[derive(Debug, Clone, Copy)]
pub struct FieldManager<'a> {
    pub(crate) kind: &'a Kind,
    pub(crate) subresource: Option<Subresource>,
    pub(crate) manager: &'a str,
    pub(crate) time: &'a str,
    pub(crate) converter: Option<&'a dyn Converter>,
    pub(crate) trusts_entries: bool,
}

impl<'a> FieldManager<'a> {
    /// The field manager `manager`, writing an object at `time` (RFC 3339).
    pub fn new(kind: &'a Kind, manager: &'a str, time: &'a str) -> Self {
        let manager = if manager.is_empty() { "unknown" } else { manager };
        Self { kind, subresource: None, manager, time, converter: None, trusts_entries: false }
    }

    /// Uses `converter` for other versions, for kinds with a conversion webhook.
    pub fn with_converter(self, converter: &'a dyn Converter) -> Self {
        Self { converter: Some(converter), ..self }
    }

    /// Set this if the new object's entries are known to equal the stored ones. The live object's
    /// entries are then not read.
    pub fn trusting_entries(self, trusts_entries: bool) -> Self {
        Self { trusts_entries, ..self }
    }

    /// Sets the subresource that is written.
    pub fn with_subresource(self, subresource: Option<Subresource>) -> Self {
        Self { subresource, ..self }
    }

    pub fn kind(&self) -> &'a Kind {
        self.kind
    }

    /// The time of the write, in RFC 3339.
    pub fn time(&self) -> &'a str {
        self.time
    }

    /// Fields that this type of write resets, and therefore never owns.
    pub(crate) fn reset(&self) -> MaybeStatic<FieldSet> {
        reset_fields(self.kind, self.subresource)
    }

    pub(crate) fn key(&self, is_apply: bool) -> ManagerKey {
        let api_version = if is_apply { "" } else { self.kind.api_version() };
        ManagerKey {
            manager: self.manager.to_owned(),
            is_apply,
            api_version: api_version.to_owned(),
            subresource: self.subresource.map_or("", Subresource::name).to_owned(),
        }
    }

    pub(crate) fn managed(&self, fields: FieldSet) -> Managed {
        Managed {
            fields,
            api_version: self.kind.api_version().to_owned(),
            time: Some(self.time.to_owned()),
        }
    }

    /// Updates the managed fields of `new` for a create (without `live`), an update or a patch.
    pub fn update(&self, live: Option<&Value>, new: &mut Value) {
        let Some(entries) = self.entries(live, new) else {
            return;
        };
        if live.is_none() && entries.is_empty() {
            return self.create(new);
        }
        self.track(live, new, entries);
    }

    /// Like [`Self::update`] for a `new` without entries of its own, but moves the entries out of
    /// `live` instead of copying them.
    pub fn update_consuming(&self, mut live: Value, new: &mut Value) {
        let stored = live
            .get_mut("metadata")
            .and_then(|metadata| metadata.get_mut("managedFields")?.as_array_mut())
            .map(std::mem::take)
            .unwrap_or_default();
        if !stored.is_empty() {
            self.track(Some(&live), new, Entries::stored(stored));
        }
    }

    /// Records the differences between two objects in `entries`, and puts these into `new`.
    fn track(&self, live: Option<&Value>, new: &mut Value, mut entries: Entries) {
        let changes = walk::compare(self.kind.schema().shape(), live, new, &self.reset());
        if !changes.is_empty() {
            self.release_in_other_versions(live, new, &mut entries);
        }
        self.record(changes, &mut entries);
        managed::put(new, entries.finish());
    }

    /// A new object has a single owner of all its fields, whose entry is written while walking over
    /// the object.
    fn create(&self, new: &mut Value) {
        let owned =
            walk::created(self.kind.schema().shape(), new, Some(unowned_on_create(self.kind)));
        if !owned.is_empty() {
            let api_version = self.kind.api_version().to_owned();
            let time = self.time.to_owned();
            let entry = managed::entry(self.key(false), api_version, Some(time), owned.into());
            managed::put(new, vec![entry]);
        }
    }

    /// Records a write that covers both the object and its status, as if they had been written
    /// separately.
    pub fn update_with_status(&self, live: &Value, new: &mut Value) {
        if let Some(mut entries) = self.entries(Some(live), new) {
            let mut changes =
                walk::compare(self.kind.schema().shape(), Some(live), new, empty_set());
            if self.kind.has_status() {
                let status = changes.split_off(&Element::field("status"));
                let writer = self.with_subresource(Some(Subresource::Status));
                writer.release_in_other_versions(Some(live), new, &mut entries);
                writer.record(status, &mut entries);
            }
            let writer = self.with_subresource(None);
            writer.release_in_other_versions(Some(live), new, &mut entries);
            writer.record(changes, &mut entries);
            managed::put(new, entries.finish());
        }
    }

    /// Takes the initial entries out of `new`. Returns `None` for an untracked object, which stays
    /// untracked until its first apply.
    fn entries(&self, live: Option<&Value>, new: &mut Value) -> Option<Entries> {
        let sent = managed::take(new);
        let stored = live.and_then(managed::entries_of);
        let copied = || Entries::stored(reconcile(self.kind, stored.cloned().unwrap_or_default()));
        let entries = match sent {
            Some(Value::Array(sent)) if self.trusts_entries || Some(&sent) == stored => {
                Entries::stored(reconcile(self.kind, sent))
            }
            Some(Value::Array(sent)) if self.subresource.is_none() => {
                if is_reset(&sent) {
                    Entries::default()
                } else {
                    Entries::sent(sent).unwrap_or_else(copied)
                }
            }
            _ => copied(),
        };
        (!entries.is_empty() || live.is_none()).then_some(entries)
    }

    /// Removes the changed fields from the managers that use other API versions.
    fn release_in_other_versions(&self, live: Option<&Value>, new: &Value, entries: &mut Entries) {
        let mut unknown = BTreeSet::new();
        for version in entries.versions_except(self.kind.api_version()) {
            match self.changes_in(&version, live, new) {
                Some(changes) => entries.release(&version, &changes),
                None => _ = unknown.insert(version),
            }
        }
        entries.forget(&unknown);
    }

    /// Gives the changed fields to this manager, and removes them from the others that use the same
    /// API version.
    pub(crate) fn record(&self, changes: Comparison, entries: &mut Entries) {
        let key = self.key(false);
        if entries.renew(&key, &changes, self.time) {
            return;
        }
        entries.release(self.kind.api_version(), &changes);
        let mut owned = changes.changed;
        owned.remove_all(system_metadata());
        if !owned.is_empty() {
            entries.grant(key, self.managed(owned));
        }
    }
}

/// Whether a client asks to reset the managed fields, with an empty list or a single empty entry.
fn is_reset(entries: &[Value]) -> bool {
    match entries {
        [] => true,
        [only] => only.as_object().is_some_and(serde_json::Map::is_empty),
        _ => false,
    }
}
