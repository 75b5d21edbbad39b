//! Records who has written: all fields that a write changes belong to the writer afterwards, and to nobody else.

use std::collections::BTreeSet;

use serde_json::Value;

use super::entries::Entries;
use super::fieldset::{Element, FieldSet};
use super::managed::{self, Managed, ManagerKey};
use super::reset::{fields_of, fields_of_new, nothing, system_metadata};
use super::shape::Shape;
use super::versions::Convert;
use super::walk::{self, Comparison};
use crate::kind::{Kind, Subresource};

/// Who writes, what and when.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    pub(crate) kind: &'a Kind,
    pub(crate) subresource: Option<Subresource>,
    pub(crate) manager: &'a str,
    pub(crate) time: &'a str,
    pub(crate) converter: Option<&'a dyn Convert>,
}

impl<'a> Writer<'a> {
    /// The field manager `manager`, writing an object at `time` (RFC 3339).
    pub fn new(kind: &'a Kind, manager: &'a str, time: &'a str) -> Self {
        let manager = if manager.is_empty() {
            "unknown"
        } else {
            manager
        };
        Self {
            kind,
            subresource: None,
            manager,
            time,
            converter: None,
        }
    }

    /// The same, with other versions made by `converter`: the kind itself can't.
    pub fn with(self, converter: &'a dyn Convert) -> Self {
        Self {
            converter: Some(converter),
            ..self
        }
    }

    /// The same, writing a part of it.
    pub fn to(self, subresource: Option<Subresource>) -> Self {
        Self {
            subresource,
            ..self
        }
    }

    /// The kind of what is written.
    pub fn kind(&self) -> &'a Kind {
        self.kind
    }

    /// When it is written, RFC 3339.
    pub fn time(&self) -> &'a str {
        self.time
    }

    pub(crate) fn shape(&self) -> Shape<'a> {
        Shape::of(self.kind.schema())
    }

    /// Fields that this type of write resets, and therefore never owns.
    pub(crate) fn reset(&self) -> &'a FieldSet {
        fields_of(self.kind, self.subresource)
    }

    pub(crate) fn key(&self, is_apply: bool) -> ManagerKey {
        let api_version = if is_apply {
            ""
        } else {
            self.kind.api_version()
        };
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

    /// Notes in `new` who owns what after a create (no `live`), an update or a patch.
    pub fn update(&self, live: Option<&Value>, new: &mut Value) {
        let Some(mut entries) = self.entries(live, new) else {
            return;
        };
        if live.is_none() && entries.is_empty() {
            return self.create(new);
        }
        let changes = walk::compare(self.shape(), live, new, self.reset());
        if !changes.is_empty() {
            self.release_elsewhere(live, new, &mut entries);
        }
        self.note(changes, &mut entries);
        managed::put(new, entries.finish());
    }

    /// A new object has a single owner of all its fields, whose entry is written while walking over the object.
    fn create(&self, new: &mut Value) {
        let own = walk::created(self.shape(), new, Some(fields_of_new(self.kind)));
        if !own.is_empty() {
            let (api_version, time) = (self.kind.api_version().to_owned(), self.time.to_owned());
            let entry = managed::entry(self.key(false), api_version, Some(time), own.into());
            managed::put(new, vec![entry]);
        }
    }

    /// Notes a write of more than one part, as if the writer had written the status to its subresource and all else
    /// to the object.
    pub fn update_parts(&self, live: &Value, new: &mut Value) {
        if let Some(mut entries) = self.entries(Some(live), new) {
            let mut changes = walk::compare(self.shape(), Some(live), new, nothing());
            if self.kind.has_status() {
                let status = changes.split_off(&Element::field("status"));
                let writer = self.to(Some(Subresource::Status));
                writer.release_elsewhere(Some(live), new, &mut entries);
                writer.note(status, &mut entries);
            }
            let writer = self.to(None);
            writer.release_elsewhere(Some(live), new, &mut entries);
            writer.note(changes, &mut entries);
            managed::put(new, entries.finish());
        }
    }

    /// Takes the entries to start from out of `new`. None when there is nothing to note: an object that was never
    /// tracked stays so until it is first applied to.
    fn entries(&self, live: Option<&Value>, new: &mut Value) -> Option<Entries> {
        let sent = managed::take(new);
        let stored = live.and_then(managed::entries_of);
        let copied = || Entries::stored(stored.cloned().unwrap_or_default());
        let entries = match sent {
            Some(Value::Array(sent)) if Some(&sent) == stored => Entries::stored(sent),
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

    /// Takes what differs from those who know the object in another version.
    fn release_elsewhere(&self, live: Option<&Value>, new: &Value, entries: &mut Entries) {
        let mut unknown = BTreeSet::new();
        for version in entries.versions_but(self.kind.api_version()) {
            match self.changes_in(&version, live, new) {
                Some(changes) => entries.release(&version, &changes),
                None => _ = unknown.insert(version),
            }
        }
        entries.forget(&unknown);
    }

    /// Gives the writer what differs, and takes it from the others who know the object as he does.
    pub(crate) fn note(&self, changes: Comparison, entries: &mut Entries) {
        entries.release(self.kind.api_version(), &changes);
        let mut own = changes.changed;
        own.remove_all(system_metadata());
        if !own.is_empty() {
            entries.grant(self.key(false), self.managed(own));
        }
    }
}

/// An empty list, or one empty entry, asks for a fresh start.
fn is_reset(entries: &[Value]) -> bool {
    match entries {
        [] => true,
        [only] => only.as_object().is_some_and(serde_json::Map::is_empty),
        _ => false,
    }
}
