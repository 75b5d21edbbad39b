//! The objects of one resource at one revision with their indexes, and queries that choose among
//! these indexes. Lists and the initial events of watches read from here.

use std::ops::Bound;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use kontiki_base::resources::ResourceId;

use crate::labels::LabelTerm;
use crate::object::Entry;
use crate::tree::{Indexed, Path, Tree};
use crate::{INDEXED_FIELDS, Object, Revision, Snapshot};

/// Like a [`Collection`](crate::Collection), this keeps no objects of other resources in memory.
#[derive(Debug, Clone, Default)]
pub struct IndexedCollection {
    tree: Tree,
    revision: Revision,
}

/// The conditions of a request that an index can answer. The default asks for all objects.
#[derive(Debug, Clone, Default)]
pub struct Query<'a> {
    pub namespace: Option<&'a str>,
    /// The namespace and name after which the result begins.
    pub after: Option<(&'a str, &'a str)>,
    /// A field and its value. A field that is not in `INDEXED_FIELDS` is ignored.
    pub field: Option<(&'a str, &'a str)>,
    pub labels: Vec<LabelTerm<'a>>,
    /// How many matches the caller is going to read, if not all. This does not limit the result,
    /// but a short page of many matches is found sooner by a scan than by the label index.
    pub page_size: Option<usize>,
}

/// A difference between a collection and a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Superseded {
    /// The later collection has an additional object.
    Added,
    /// An object with this revision and size was changed or deleted.
    Replaced { revision: Revision, memory_bytes: usize },
}

impl Snapshot {
    /// The objects and indexes of a resource; cheap.
    pub fn indexed(&self, resource: &ResourceId) -> IndexedCollection {
        let tree = self.tree(resource).cloned().unwrap_or_default();
        IndexedCollection { tree, revision: self.revision }
    }
}

impl IndexedCollection {
    /// The revision of the snapshot from which the collection was taken.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn find(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.tree.get(namespace, name)
    }

    /// The number of objects of one namespace or of all, after the given namespace and name.
    pub fn count(&self, namespace: Option<&str>, after: Option<(&str, &str)>) -> usize {
        if namespace.is_none() && after.is_none() {
            return self.tree.objects.len();
        }
        self.tree.range(namespace, after).count()
    }

    /// The objects that may match a query, sorted by namespace and name. `namespace` and `after`
    /// are applied exactly. The caller has to check the fields and labels.
    pub fn candidates<'a>(
        &'a self,
        query: &Query<'a>,
    ) -> Box<dyn Iterator<Item = Arc<Object>> + Send + 'a> {
        let tree = &self.tree;
        let Query { namespace, after, .. } = *query;
        if let Some(paths) = self.paths_by_field(query) {
            return Box::new(paths.filter_map(|path| tree.get(&path.namespace, &path.name)));
        }
        match tree.find_by_labels(namespace, &query.labels, query.page_size) {
            Some(paths) => {
                let paths = paths.into_iter().skip_while(move |path| Some(*path) <= after);
                Box::new(paths.filter_map(|(namespace, name)| tree.get(namespace, name)))
            }
            None => Box::new(tree.range(namespace, after).map(|(path, entry)| entry.object(path))),
        }
    }

    /// Returns `None` if the query names no field that has an index.
    fn paths_by_field<'a>(
        &'a self,
        query: &Query<'a>,
    ) -> Option<impl Iterator<Item = &'a Path> + use<'a>> {
        let (field, value) = query.field?;
        let idx = INDEXED_FIELDS.iter().position(|indexed| *indexed == field)?;
        let namespace = query.namespace;
        // No object has an empty name, so the start of a namespace can be excluded like `after`.
        let first = (namespace.unwrap_or_default(), "");
        let start = query.after.unwrap_or(first).max(first);
        let target = Path { namespace: start.0.into(), name: start.1.into() };
        let start = Bound::Excluded(Indexed { value: value.into(), target });
        let paths = self.tree.fields[idx]
            .range((start, Bound::Unbounded))
            .take_while(move |entry| *entry.value == *value)
            .map(|entry| &entry.target)
            .take_while(move |path| namespace.is_none_or(|it| *path.namespace == *it));
        Some(paths)
    }

    /// What has changed in a later collection of the same resource. The cost follows the number of
    /// differences.
    pub fn superseded_in(&self, later: &Self) -> Vec<Superseded> {
        let differences = self.tree.objects.diff(&later.tree.objects);
        let describe = |difference| match difference {
            DiffItem::Add(..) => Superseded::Added,
            DiffItem::Update { old: (path, entry), .. } | DiffItem::Remove(path, entry) => {
                let old = Entry::object(entry, path);
                Superseded::Replaced { revision: old.revision, memory_bytes: old.memory_bytes() }
            }
        };
        differences.map(describe).collect()
    }
}

#[cfg(test)]
mod tests;
