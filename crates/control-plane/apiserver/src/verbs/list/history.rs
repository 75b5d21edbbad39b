//! Recent states of the store, for lists that are continued with a token: snapshots that are kept for a while, and states that
//! are reconstructed from the watch ring.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_state::{Object, Revision, Snapshot, Store};
use parking_lot::Mutex;

/// Maximum number of retained snapshots. Each one pins old versions of objects in memory.
const SNAPSHOTS: usize = 64;

/// Snapshots of lists that have further pages.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<(u64, Snapshot)>>);

impl History {
    /// Keeps a snapshot for as long as its continue tokens live.
    pub(crate) fn keep(&self, snapshot: Snapshot, now_unix_ms: u64) {
        let mut kept = self.0.lock();
        let ttl_ms = limits::CONTINUE_TTL.as_millis() as u64;
        kept.retain(|(kept_ms, other)| {
            now_unix_ms.saturating_sub(*kept_ms) < ttl_ms && other.revision() != snapshot.revision()
        });
        if kept.len() >= SNAPSHOTS {
            kept.pop_front();
        }
        kept.push_back((now_unix_ms, snapshot));
    }

    pub(crate) fn find(&self, revision: Revision) -> Option<Snapshot> {
        let kept = self.0.lock();
        kept.iter()
            .find(|(_, kept)| kept.revision() == revision)
            .map(|(_, kept)| kept.clone())
    }
}

type ObjectKey = (Arc<str>, Arc<str>);

/// One resource at one revision: a snapshot in which later changes are reverted.
#[derive(Debug, Clone)]
pub(crate) struct View {
    snapshot: Snapshot,
    revision: Revision,
    /// The state at `revision` of each object that changed since; `None` if it did not exist.
    reverted: BTreeMap<ObjectKey, Option<Arc<Object>>>,
}

impl View {
    pub(crate) fn now(snapshot: Snapshot) -> Self {
        Self {
            revision: snapshot.revision(),
            snapshot,
            reverted: BTreeMap::new(),
        }
    }

    /// The view at a past revision, or `None` if the watch ring no longer reaches back that far.
    pub(crate) fn rewound(
        store: &Store,
        resource: &ResourceId,
        revision: Revision,
    ) -> Option<Self> {
        let snapshot = store.snapshot();
        if snapshot.revision() == revision {
            return Some(Self::now(snapshot));
        }
        let events = store.events_since(resource, revision, usize::MAX).ok()?;
        let mut reverted = BTreeMap::new();
        // Only the first event of an object after `revision` has its state at that revision.
        for event in events
            .iter()
            .filter(|event| event.revision <= snapshot.revision())
        {
            let key = &event.object.key;
            let object_key = (Arc::clone(&key.namespace), Arc::clone(&key.name));
            reverted
                .entry(object_key)
                .or_insert_with(|| event.previous.clone());
        }
        Some(Self {
            snapshot,
            revision,
            reverted,
        })
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The underlying snapshot.
    pub(crate) fn base(&self) -> &Snapshot {
        &self.snapshot
    }

    pub(crate) fn count(&self, resource: &ResourceId) -> u64 {
        if self.reverted.is_empty() {
            return self.snapshot.count(resource) as u64;
        }
        self.list(resource, None, None).count() as u64
    }

    /// The objects whose indexed field has a value, in order. `None` if the index belongs to another revision.
    pub(crate) fn by_index(
        &self,
        resource: &ResourceId,
        (field, value): &(Arc<str>, Arc<str>),
    ) -> Option<Vec<Arc<Object>>> {
        let is_now = self.reverted.is_empty();
        is_now.then(|| self.snapshot.by_field(resource, field, value))
    }

    pub(crate) fn find(
        &self,
        resource: &ResourceId,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<Object>> {
        match self.reverted.get(&(Arc::from(namespace), Arc::from(name))) {
            Some(reverted) => reverted.clone(),
            None => self.snapshot.find(resource, namespace, name),
        }
    }

    /// Objects in order, as `Snapshot::list`.
    pub(crate) fn list<'a>(
        &'a self,
        resource: &ResourceId,
        namespace: Option<&'a str>,
        after: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = Arc<Object>> + use<'a> {
        let mut present = self
            .snapshot
            .list(resource, namespace, after)
            .filter(|object| !self.is_reverted(object))
            .peekable();
        let mut past = self
            .reverted
            .iter()
            .filter(move |((ns, name), _)| {
                namespace.is_none_or(|requested| **ns == *requested)
                    && after.is_none_or(|after| (&**ns, &**name) > after)
            })
            .filter_map(|(_, object)| object.clone())
            .peekable();
        std::iter::from_fn(move || {
            let past_first = match (past.peek(), present.peek()) {
                (Some(past), Some(present)) => past.key < present.key,
                (past, _) => past.is_some(),
            };
            if past_first {
                past.next()
            } else {
                present.next()
            }
        })
    }

    fn is_reverted(&self, object: &Object) -> bool {
        !self.reverted.is_empty() && {
            let object_key = (
                Arc::clone(&object.key.namespace),
                Arc::clone(&object.key.name),
            );
            self.reverted.contains_key(&object_key)
        }
    }
}
