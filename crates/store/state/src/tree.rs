//! Copy-on-write trees: the objects of one resource, and indexes that point into them.
//!
//! Indexes contain keys instead of objects, so a status update only changes one tree.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use equivalent::Comparable;
use imbl::{OrdMap, OrdSet};

use crate::labels::LabelIndex;
use crate::object::Entry;
use crate::{Header, INDEXED_FIELDS, Key, Object, intern};

/// Namespace and name: an object's key within its resource's tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Path {
    pub(crate) namespace: Arc<str>,
    pub(crate) name: Arc<str>,
}

impl Path {
    pub(crate) fn from_key(key: &Key) -> Self {
        Self { namespace: Arc::clone(&key.namespace), name: Arc::clone(&key.name) }
    }
}

impl Ord for Path {
    fn cmp(&self, other: &Self) -> Ordering {
        PathRef(&self.namespace, &self.name).compare(other)
    }
}

impl PartialOrd for Path {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A path to look up without allocating.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PathRef<'a>(pub(crate) &'a str, pub(crate) &'a str);

impl equivalent::Equivalent<Path> for PathRef<'_> {
    fn equivalent(&self, path: &Path) -> bool {
        self.compare(path) == Ordering::Equal
    }
}

impl Comparable<Path> for PathRef<'_> {
    fn compare(&self, path: &Path) -> Ordering {
        // Namespaces are interned, so most steps of a search only need to compare pointers.
        if std::ptr::eq(self.0, &*path.namespace) {
            return self.1.cmp(&path.name);
        }
        self.0.cmp(&path.namespace).then_with(|| self.1.cmp(&path.name))
    }
}

/// An index entry. Entries with the same `value` are adjacent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Indexed<P> {
    pub(crate) value: Arc<str>,
    pub(crate) target: P,
}

/// Sorts before every entry of its value.
#[derive(Debug, Clone, Copy)]
struct ValueStart<'a>(&'a str);

impl<P> equivalent::Equivalent<Indexed<P>> for ValueStart<'_> {
    fn equivalent(&self, _: &Indexed<P>) -> bool {
        false
    }
}

impl<P> Comparable<Indexed<P>> for ValueStart<'_> {
    fn compare(&self, entry: &Indexed<P>) -> Ordering {
        self.0.cmp(&entry.value).then(Ordering::Less)
    }
}

/// The keys of the objects that have `value`, in order.
pub(crate) fn lookup<'a, P: Ord + Clone>(
    index: &'a OrdSet<Indexed<P>>,
    value: &'a str,
) -> impl Iterator<Item = &'a P> {
    index
        .range(ValueStart(value)..)
        .take_while(move |entry| &*entry.value == value)
        .map(|entry| &entry.target)
}

/// The objects of one resource.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tree {
    pub(crate) objects: OrdMap<Path, Entry>,
    /// One index for each of `INDEXED_FIELDS`, in its order.
    pub(crate) fields: [OrdSet<Indexed<Path>>; INDEXED_FIELDS.len()],
    pub(crate) labels: LabelIndex,
}

impl Tree {
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let (path, entry) = self.objects.get_key_value(&PathRef(namespace, name))?;
        Some(entry.object(path))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<Object>> {
        self.objects.iter().map(|(path, entry)| entry.object(path))
    }

    /// The entries of one namespace or of all, starting after the given namespace and name.
    pub(crate) fn range<'a>(
        &'a self,
        namespace: Option<&'a str>,
        after: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = (&'a Path, &'a Entry)> {
        let after = after.map(|(namespace, name)| PathRef(namespace, name));
        let start = match (namespace, after) {
            (Some(namespace), Some(after)) if after.0 < namespace => {
                Bound::Included(PathRef(namespace, ""))
            }
            (_, Some(after)) => Bound::Excluded(after),
            (Some(namespace), None) => Bound::Included(PathRef(namespace, "")),
            (None, None) => Bound::Unbounded,
        };
        self.objects
            .range((start, Bound::Unbounded))
            .take_while(move |(path, _)| namespace.is_none_or(|ns| &*path.namespace == ns))
    }

    /// Stores an object, replacing `previous`.
    pub(crate) fn put(&mut self, object: &Arc<Object>, previous: Option<&Object>) {
        let path = Path::from_key(&object.key);
        for (index, field) in self.fields.iter_mut().zip(INDEXED_FIELDS) {
            let old = previous.and_then(|previous| previous.header.field(field));
            if old != object.header.field(field) {
                if let Some(value) = previous.and_then(|previous| value(&previous.header, field)) {
                    let removed = index.remove(&Indexed { value, target: path.clone() });
                    debug_assert!(removed.is_some(), "{:?} was not indexed by {field}", object.key);
                }
                if let Some(value) = value(&object.header, field) {
                    index.insert(Indexed { value, target: path.clone() });
                }
            }
        }
        self.labels.put(object, previous);
        let replaced = self.objects.insert(path, Entry::new(object));
        assert_eq!(replaced.is_some(), previous.is_some(), "{:?}", object.key);
    }

    /// Removes an object, which must exist.
    pub(crate) fn remove(&mut self, object: &Object) {
        let path = Path::from_key(&object.key);
        for (index, field) in self.fields.iter_mut().zip(INDEXED_FIELDS) {
            if let Some(value) = value(&object.header, field) {
                let removed = index.remove(&Indexed { value, target: path.clone() });
                debug_assert!(removed.is_some(), "{:?} was not indexed by {field}", object.key);
            }
        }
        self.labels.remove(object);
        let removed = self.objects.remove(&path);
        assert!(removed.is_some(), "cannot remove {:?}: it does not exist", object.key);
    }
}

/// The value of a header's field, shared by all index entries that have it.
pub(crate) fn value(header: &Header, field: &str) -> Option<Arc<str>> {
    header.field(field).map(|text| intern::pool().intern(text))
}
