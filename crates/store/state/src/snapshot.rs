//! All objects at one revision. Cloning only copies a few pointers, and readers and the writer
//! never wait for each other.

mod validate;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use kontiki_base::resources::ResourceId;

use crate::history::Change;
use crate::quota::Usage;
use crate::tree::{Indexed, Path, Tree, lookup};
use crate::{INDEXED_FIELDS, Key, LogIndex, Object, Revision, Term};

/// All objects at one revision.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub(crate) trees: OrdMap<ResourceId, Tree>,
    pub(crate) owners: OrdSet<Indexed<Key>>,
    /// The history, by object and revision.
    pub(crate) changes: OrdMap<(Key, Revision), Arc<Change>>,
    pub(crate) revision: Revision,
    /// Events up to and including this revision were deleted by a `Compact` command. A watch from
    /// before gets a 410.
    pub(crate) compacted: Revision,
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// Wrapping sum of the hashes of all objects and changes. It does not depend on their order,
    /// and every write updates it.
    pub(crate) digest: u64,
    pub(crate) usage: Usage,
    /// `usage`, split by namespace. Cluster-scoped objects count for the namespace with the empty
    /// name.
    pub(crate) usage_by_namespace: OrdMap<Arc<str>, Usage>,
}

impl Snapshot {
    /// The revision of the last write.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The last applied log index.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The term of the last applied entry.
    pub fn term(&self) -> Term {
        self.term
    }

    /// A hash of all objects and of the revision. Replicas that have applied the same entries have
    /// the same hash.
    pub fn hash(&self) -> u64 {
        self.digest ^ self.revision.rotate_left(17) ^ self.compacted.rotate_left(41)
    }

    pub fn get(&self, key: &Key) -> Option<Arc<Object>> {
        self.find(&key.resource, &key.namespace, &key.name)
    }

    /// Like `get`, without allocating a `Key`.
    pub fn find(&self, resource: &ResourceId, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.tree(resource)?.get(namespace, name)
    }

    /// The objects of a resource, sorted by namespace and name: those of one namespace or all,
    /// starting after the given namespace and name.
    pub fn list<'a>(
        &'a self,
        resource: &ResourceId,
        namespace: Option<&'a str>,
        after: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = Arc<Object>> + use<'a> {
        self.tree(resource)
            .into_iter()
            .flat_map(move |tree| tree.range(namespace, after))
            .map(|(path, entry)| entry.object(path))
    }

    /// Number of objects of a resource.
    pub fn count(&self, resource: &ResourceId) -> usize {
        self.tree(resource).map_or(0, |tree| tree.objects.len())
    }

    /// Number of all objects.
    pub fn len(&self) -> usize {
        self.trees.values().map(|tree| tree.objects.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Objects with a given value of a selectable field. Fields of `INDEXED_FIELDS` are looked up;
    /// for others, all objects are read.
    pub fn by_field(&self, resource: &ResourceId, field: &str, value: &str) -> Vec<Arc<Object>> {
        let Some(tree) = self.tree(resource) else {
            return Vec::new();
        };
        if let Some(idx) = INDEXED_FIELDS.iter().position(|indexed| *indexed == field) {
            let found = lookup(&tree.fields[idx], value);
            return found.map(|path| self.resolve(tree, path)).collect();
        }
        let matching = |object: &Arc<Object>| object.header.field(field) == Some(value);
        tree.iter().filter(matching).collect()
    }

    /// Objects that name `uid` among their owners, by resource, namespace and name.
    pub fn by_owner<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = Arc<Object>> {
        lookup(&self.owners, uid).map(|key| self.resolve_dependent(key))
    }

    /// Like `by_owner`, for one resource and namespace. The owner's other dependents are not
    /// visited, so finding a DaemonSet's revisions does not depend on the number of its pods.
    pub fn by_owner_in<'a>(
        &'a self,
        uid: &str,
        resource: &ResourceId,
        namespace: &str,
    ) -> impl Iterator<Item = Arc<Object>> + use<'a> {
        let start = Indexed { value: uid.into(), target: Key::new(resource, namespace, "") };
        let entries = self.owners.range(start.clone()..).take_while(move |entry| {
            entry.value == start.value
                && entry.target.resource == start.target.resource
                && entry.target.namespace == start.target.namespace
        });
        entries.map(|entry| self.resolve_dependent(&entry.target))
    }

    fn resolve_dependent(&self, key: &Key) -> Arc<Object> {
        self.get(key).expect("the owner index only refers to stored objects")
    }

    /// Resources that have objects, in order.
    pub fn resources(&self) -> impl Iterator<Item = &ResourceId> {
        self.trees.iter().filter(|(_, tree)| !tree.objects.is_empty()).map(|(resource, _)| resource)
    }

    /// All objects, by resource, namespace and name. Unlike `list`, this leaves packed objects
    /// unpacked, which doubles their memory. So it is meant for tests and offline tools.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        let entries = self.trees.values().flat_map(|tree| &tree.objects);
        entries.map(|(path, entry)| entry.borrow_object(path))
    }

    /// The objects that have a [`Object::creator`], by resource, namespace and name.
    pub fn with_creator(&self) -> impl Iterator<Item = &Arc<Object>> {
        let entries = self.trees.values().flat_map(|tree| tree.objects.values());
        entries.filter_map(|entry| entry.plain().filter(|object| object.creator.is_some()))
    }

    pub(crate) fn tree(&self, resource: &ResourceId) -> Option<&Tree> {
        self.trees.get(resource)
    }

    fn resolve(&self, tree: &Tree, path: &Path) -> Arc<Object> {
        let object = tree.get(&path.namespace, &path.name);
        object.expect("a field index only refers to stored objects")
    }

    /// Returns a copy in which these objects take the place of those with the same keys. The store
    /// does not change.
    pub fn with_replaced(&self, objects: impl IntoIterator<Item = Arc<Object>>) -> Self {
        let mut copy = self.clone();
        for object in objects {
            let previous = copy.get(&object.key);
            copy.put(&object, previous.as_deref());
        }
        copy
    }

    /// Stores an object, replacing `previous`.
    pub(crate) fn put(&mut self, object: &Arc<Object>, previous: Option<&Object>) {
        let tree = match self.trees.get_mut(&object.key.resource) {
            Some(tree) => tree,
            None => self.trees.entry(object.key.resource.clone()).or_default(),
        };
        tree.put(object, previous);
        let before = previous.map_or(&[][..], |previous| &previous.header.owners);
        if before != object.header.owners {
            self.unindex_owners(before, &object.key);
            for uid in &object.header.owners {
                let value = Arc::clone(uid);
                let target = object.key.clone();
                self.owners.insert(Indexed { value, target });
            }
        }
        let replaced = previous.map_or_else(Usage::default, Usage::of);
        self.replace_usage(&object.key.namespace, replaced, Usage::of(object));
        let removed = previous.map_or(0, Object::digest);
        self.digest = self.digest.wrapping_sub(removed).wrapping_add(object.digest());
    }

    /// Removes an object, which must exist.
    pub(crate) fn remove(&mut self, object: &Object) {
        let tree = self.trees.get_mut(&object.key.resource);
        tree.expect("a stored object's resource has a tree").remove(object);
        self.unindex_owners(&object.header.owners, &object.key);
        self.replace_usage(&object.key.namespace, Usage::of(object), Usage::default());
        self.digest = self.digest.wrapping_sub(object.digest());
    }

    fn replace_usage(&mut self, namespace: &Arc<str>, old: Usage, new: Usage) {
        if old == new {
            return;
        }
        self.usage = self.usage.minus(old).plus(new);
        let used = self.usage_of(namespace).minus(old).plus(new);
        if used == Usage::default() {
            self.usage_by_namespace.remove(namespace);
        } else {
            self.usage_by_namespace.insert(Arc::clone(namespace), used);
        }
    }

    fn unindex_owners(&mut self, owners: &[Arc<str>], key: &Key) {
        for uid in owners {
            self.owners.remove(&Indexed { value: Arc::clone(uid), target: key.clone() });
        }
    }
}

#[cfg(test)]
mod tests;
