//! Adds changes to the history, and decides which ones to evict.
//!
//! If the history exceeds its budget, changes are evicted from the namespace that uses the most
//! space. Within that namespace, the pair of user and resource that uses the most space loses its
//! oldest changes. So a flood of changes only displaces its own changes, and a namespace loses
//! nothing as long as it uses less than an equal share.
//!
//! The ledger is derived from the changes alone, so a replica that has loaded them evicts the same
//! changes as one that has applied the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_base::limits::CHANGE_HISTORY_BYTES;
use kontiki_base::resources::ResourceId;

use super::{Attribution, CONTENTS_BYTES, Change, ChangeKind};
use crate::{Event, EventKind, Key, Object, Revision, Snapshot};

/// A resource and a user.
type Account = (ResourceId, Arc<str>);

/// The sizes of the changes in a state's snapshot.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    size_bytes: usize,
    sizes: Sizes<Arc<str>>,
    namespaces: BTreeMap<Arc<str>, Namespace>,
    /// The records that storage has yet to store, or to delete if they are `None`.
    unsaved: BTreeMap<Key, Option<Arc<Object>>>,
}

#[derive(Debug, Default)]
struct Namespace {
    sizes: Sizes<Account>,
    /// The account, revision and object name of each change.
    changes: BTreeSet<(Account, Revision, Arc<str>)>,
}

/// Byte counts by key, with a fast lookup of the largest.
#[derive(Debug)]
struct Sizes<K> {
    by_key: BTreeMap<K, usize>,
    by_size: BTreeSet<(usize, K)>,
}

impl<K> Default for Sizes<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_size: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Sizes<K> {
    fn update(&mut self, key: &K, update: impl FnOnce(usize) -> usize) {
        let before = self.by_key.remove(key).unwrap_or(0);
        self.by_size.remove(&(before, key.clone()));
        let after = update(before);
        if after > 0 {
            self.by_key.insert(key.clone(), after);
            self.by_size.insert((after, key.clone()));
        }
    }

    fn largest(&self) -> Option<&K> {
        self.by_size.last().map(|(_, key)| key)
    }
}

impl Ledger {
    /// Records an event that `snapshot` already contains. Nothing is recorded once an object is
    /// marked for deletion.
    pub(crate) fn record(&mut self, snapshot: &mut Snapshot, by: &Attribution, event: &Event) {
        let Some(before) = event.previous.as_ref().filter(|it| !it.header.deleting) else {
            return;
        };
        let is_deleted = event.kind == EventKind::Deleted || event.object.header.deleting;
        let (kind, after) = if is_deleted {
            let n_contents = self.record_contents(snapshot, by, event.revision);
            (ChangeKind::Deleted { n_contents }, None)
        } else {
            (ChangeKind::Updated, Some(&*event.object))
        };
        self.add(snapshot, Change::new(by, event.revision, kind, before, after));
        while self.size_bytes > CHANGE_HISTORY_BYTES {
            let id = self.next_to_evict().expect("all bytes belong to changes");
            self.remove(snapshot, &id);
        }
    }

    /// Records the objects in a deleted namespace or CustomResourceDefinition, up to the size
    /// limit. Returns their total number.
    fn record_contents(
        &mut self,
        snapshot: &mut Snapshot,
        by: &Attribution,
        revision: Revision,
    ) -> u64 {
        let mut n_contents = 0;
        let mut size_bytes = 0;
        let mut changes = Vec::new();
        for scope in &by.contents {
            let objects = snapshot.list(&scope.resource, scope.namespace.as_deref(), None);
            let is_included = |it: &Arc<Object>| {
                !it.header.deleting && (scope.includes_owned || it.header.owners.is_empty())
            };
            for object in objects.filter(is_included) {
                n_contents += 1;
                if size_bytes < CONTENTS_BYTES {
                    let kind = ChangeKind::DeletedWithContainer;
                    let change = Change::new(by, revision, kind, &object, None);
                    size_bytes += change.size_bytes();
                    changes.push(change);
                }
            }
        }
        for change in changes {
            self.add(snapshot, change);
        }
        n_contents
    }

    /// Removes the changes from before a time.
    pub(crate) fn expire(&mut self, snapshot: &mut Snapshot, before_unix_ms: u64) {
        let expired = snapshot.changes().filter(|it| it.unix_ms < before_unix_ms);
        let ids: Vec<_> = expired.map(|it| (it.key.clone(), it.revision)).collect();
        for id in ids {
            self.remove(snapshot, &id);
        }
    }

    /// Takes the records that were added (`Some`) or removed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> BTreeMap<Key, Option<Arc<Object>>> {
        std::mem::take(&mut self.unsaved)
    }

    fn add(&mut self, snapshot: &mut Snapshot, change: Change) {
        let record = Arc::clone(change.record());
        if self.insert(snapshot, change) {
            self.unsaved.insert(record.key.clone(), Some(record));
        }
    }

    /// Inserts a change, unless its object already has one of this revision.
    pub(crate) fn insert(&mut self, snapshot: &mut Snapshot, change: Change) -> bool {
        let id = (change.key.clone(), change.revision);
        if snapshot.changes.contains_key(&id) {
            return false;
        }
        let entry = entry(&change);
        let size_bytes = change.size_bytes();
        let name = &change.key.namespace;
        self.size_bytes += size_bytes;
        self.sizes.update(name, |sum| sum + size_bytes);
        let namespace = self.namespaces.entry(Arc::clone(name)).or_default();
        namespace.sizes.update(&entry.0, |sum| sum + size_bytes);
        namespace.changes.insert(entry);
        snapshot.digest = snapshot.digest.wrapping_add(change.record().digest());
        snapshot.changes.insert(id, Arc::new(change));
        true
    }

    fn remove(&mut self, snapshot: &mut Snapshot, id: &(Key, Revision)) {
        let change =
            snapshot.changes.remove(id).expect("the ledger only refers to recorded changes");
        let entry = entry(&change);
        let size_bytes = change.size_bytes();
        let name = &change.key.namespace;
        self.size_bytes -= size_bytes;
        self.sizes.update(name, |sum| sum - size_bytes);
        let namespace =
            self.namespaces.get_mut(name).expect("the ledger has each change's namespace");
        namespace.sizes.update(&entry.0, |sum| sum - size_bytes);
        namespace.changes.remove(&entry);
        if namespace.changes.is_empty() {
            self.namespaces.remove(name);
        }
        snapshot.digest = snapshot.digest.wrapping_sub(change.record().digest());
        self.unsaved.insert(change.record().key.clone(), None);
    }

    fn next_to_evict(&self) -> Option<(Key, Revision)> {
        let name = self.sizes.largest()?;
        let namespace = self.namespaces.get(name)?;
        let first = (namespace.sizes.largest()?.clone(), 0, Arc::from(""));
        let ((resource, _), revision, object_name) = namespace.changes.range(first..).next()?;
        let key = Key::new(resource, Arc::clone(name), Arc::clone(object_name));
        Some((key, *revision))
    }
}

fn entry(change: &Change) -> (Account, Revision, Arc<str>) {
    let account = (change.key.resource.clone(), Arc::clone(&change.user));
    (account, change.revision, Arc::clone(&change.key.name))
}
