//! The objects of one resource at the revision of a list, which may be in the past.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_state::{IndexedCollection, Object, Query, Revision, Store};

type ObjectKey = (Arc<str>, Arc<str>);

/// One resource at one revision: a collection in which later changes are reverted.
#[derive(Debug, Clone)]
pub(crate) struct View {
    collection: IndexedCollection,
    revision: Revision,
    /// The state at `revision` of each object that changed since; `None` if it did not exist.
    reverted: Arc<BTreeMap<ObjectKey, Option<Arc<Object>>>>,
}

impl View {
    pub(crate) fn now(store: &Store, resource: &ResourceId) -> Self {
        let collection = store.snapshot().indexed(resource);
        Self { revision: collection.revision(), collection, reverted: Arc::default() }
    }

    /// The view at a past revision, or `None` if the watch ring no longer reaches back that far.
    pub(crate) fn rewound(
        store: &Store,
        resource: &ResourceId,
        revision: Revision,
    ) -> Option<Self> {
        let collection = store.snapshot().indexed(resource);
        let mut reverted = BTreeMap::new();
        let mut cursor = revision;
        while cursor < collection.revision() {
            // Read in batches, because reading events delays the application of log entries.
            let events = store.events_since(resource, cursor, limits::WATCH_BATCH).ok()?;
            cursor = events.last().map_or(Revision::MAX, |last| last.revision);
            // Only the first event of an object after `revision` has its state at that revision.
            for event in events.iter().filter(|event| event.revision <= collection.revision()) {
                let key = &event.object.key;
                let object_key = (Arc::clone(&key.namespace), Arc::clone(&key.name));
                reverted.entry(object_key).or_insert_with(|| event.previous.clone());
            }
        }
        Some(Self { collection, revision, reverted: Arc::new(reverted) })
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The collection that the view is based on, in which nothing is reverted.
    pub(super) fn collection(&self) -> &IndexedCollection {
        &self.collection
    }

    /// The memory of the earlier states that the view has in addition to its collection.
    pub(super) fn reverted_bytes(&self) -> usize {
        self.reverted.values().flatten().map(|object| object.memory_bytes()).sum()
    }

    /// The number of objects that `list` returns.
    pub(crate) fn count(&self, namespace: Option<&str>, after: Option<(&str, &str)>) -> usize {
        if self.reverted.is_empty() {
            return self.collection.count(namespace, after);
        }
        self.list(namespace, after).count()
    }

    pub(crate) fn find(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        match self.reverted.get(&(Arc::from(namespace), Arc::from(name))) {
            Some(reverted) => reverted.clone(),
            None => self.collection.find(namespace, name),
        }
    }

    /// Objects in order, as `Snapshot::list`.
    pub(crate) fn list<'a>(
        &'a self,
        namespace: Option<&'a str>,
        after: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = Arc<Object>> + use<'a> {
        self.candidates(&Query { namespace, after, ..Query::default() })
    }

    /// The objects that may match a query, as `IndexedCollection::candidates`. The indexes only
    /// describe the collection, so all reverted objects are candidates.
    pub(crate) fn candidates<'a>(
        &'a self,
        query: &Query<'a>,
    ) -> impl Iterator<Item = Arc<Object>> + use<'a> {
        let Query { namespace, after, .. } = *query;
        let found = self.collection.candidates(query);
        let mut present = found.filter(|object| !self.is_reverted(object)).peekable();
        // No object has an empty name, so the start of a namespace can be excluded like `after`.
        let start: Bound<ObjectKey> = match after.max(namespace.map(|ns| (ns, ""))) {
            Some((ns, name)) if !self.reverted.is_empty() => {
                Bound::Excluded((ns.into(), name.into()))
            }
            _ => Bound::Unbounded,
        };
        let mut past = self
            .reverted
            .range((start, Bound::Unbounded))
            .take_while(move |((ns, _), _)| namespace.is_none_or(|requested| **ns == *requested))
            .filter_map(|(_, object)| object.clone())
            .peekable();
        std::iter::from_fn(move || {
            let past_first = match (past.peek(), present.peek()) {
                (Some(past), Some(present)) => past.key < present.key,
                (past, _) => past.is_some(),
            };
            if past_first { past.next() } else { present.next() }
        })
    }

    fn is_reverted(&self, object: &Object) -> bool {
        !self.reverted.is_empty() && {
            let object_key = (Arc::clone(&object.key.namespace), Arc::clone(&object.key.name));
            self.reverted.contains_key(&object_key)
        }
    }
}
