//! The objects of one resource at one revision, and the difference between two revisions of them.
//!
//! A consumer that derives state from many objects keeps the collection that it last processed, and
//! later only processes the difference. Unlike a reader of events, it can never fall too far
//! behind.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use kontiki_base::resources::ResourceId;

use crate::object::Entry;
use crate::tree::{Path, PathRef};
use crate::{Object, Snapshot};

/// The objects of one resource at one revision. Unlike a snapshot, it keeps no objects of other
/// resources in memory.
///
/// Borrowing an Event from a collection keeps the Event unpacked, which takes more memory. The
/// methods that clone avoid that.
#[derive(Debug, Clone, Default)]
pub struct Collection(OrdMap<Path, Entry>);

/// The two states of an object that differs between two collections. At least one of them exists.
#[derive(Debug, Clone, Copy)]
pub struct Difference<'a> {
    pub old: Option<&'a Arc<Object>>,
    pub new: Option<&'a Arc<Object>>,
}

impl Snapshot {
    /// The objects of a resource; cheap.
    pub fn collection(&self, resource: &ResourceId) -> Collection {
        let objects = self.tree(resource).map(|tree| tree.objects.clone());
        Collection(objects.unwrap_or_default())
    }
}

impl Collection {
    pub fn find(&self, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        let (path, entry) = self.0.get_key_value(&PathRef(namespace, name))?;
        Some(entry.borrow_object(path))
    }

    pub fn find_cloned(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let (path, entry) = self.0.get_key_value(&PathRef(namespace, name))?;
        Some(entry.object(path))
    }

    /// The objects that differ in `new`, by namespace and name. Collections of one store share all
    /// other nodes of their trees, which are skipped, so the cost follows the number of
    /// differences.
    pub fn diff<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = Difference<'a>> {
        self.0.diff(&new.0).map(|item| {
            let (old, new) = old_and_new(item, Entry::borrow_object);
            Difference { old, new }
        })
    }

    /// Like `diff`, with the old and the new state of each object.
    pub fn diff_cloned<'a>(
        &'a self,
        new: &'a Self,
    ) -> impl Iterator<Item = (Option<Arc<Object>>, Option<Arc<Object>>)> {
        let items = self.0.diff(&new.0);
        items.map(|item| old_and_new(item, Entry::object))
    }
}

fn old_and_new<'a, T>(
    item: DiffItem<'a, 'a, Path, Entry>,
    read: impl Fn(&'a Entry, &'a Path) -> T,
) -> (Option<T>, Option<T>) {
    match item {
        DiffItem::Add(path, new) => (None, Some(read(new, path))),
        DiffItem::Update { old, new } => (Some(read(old.1, old.0)), Some(read(new.1, new.0))),
        DiffItem::Remove(path, old) => (Some(read(old, path)), None),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kontiki_base::random::{Random as _, SeededRandom};
    use kontiki_base::resources::PODS;

    use super::*;
    use crate::{Header, Key};

    #[test]
    fn differences_turn_the_old_objects_into_the_new_ones() {
        let random = SeededRandom::new(1);
        let mut snapshot = Snapshot::default();
        let mut seen = Collection::default();
        let mut copy = BTreeMap::new();
        for revision in 1..=5000 {
            let key = Key::new(PODS, "default", random.below(1000).to_string());
            match snapshot.get(&key) {
                Some(old) if random.below(3) == 0 => snapshot.remove(&old),
                old => {
                    let object = Object::new(key, revision, 1, Header::default(), "{}".into());
                    snapshot.put(&Arc::new(object), old.as_deref());
                }
            }
            if random.below(20) != 0 {
                continue;
            }
            let current = snapshot.collection(PODS);
            for Difference { old, new } in seen.diff(&current) {
                assert_ne!(old, new);
                let key = &old.or(new).unwrap().key;
                assert_eq!(copy.remove(key).as_ref(), old);
                copy.extend(new.map(|new| (key.clone(), Arc::clone(new))));
            }
            assert!(copy.values().eq(snapshot.objects()), "at {revision}");
            seen = current;
        }
    }
}
