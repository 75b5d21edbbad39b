//! Recent states of the store, for lists that are continued with a token: snapshots that are kept
//! for a while, and states that are reconstructed from the watch ring.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_state::{Hold, Object, Revision, Snapshot, Store};
use parking_lot::Mutex;

/// Maximum number of retained views. Each one pins old versions of objects in memory.
const VIEWS: usize = 64;

/// The views of lists that are read in pages, least recently used first.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<RetainedView>>);

#[derive(Debug)]
struct RetainedView {
    /// The namespace that is listed, or the user for a list across namespaces. Each owner has its
    /// own entries, so that one owner cannot finish or evict the view of another.
    owner: Box<str>,
    resource: ResourceId,
    view: View,
    used_unix_ms: u64,
    /// Holds the events since the view for the watch that follows the list. `None` after the last
    /// page.
    hold: Option<Hold>,
}

impl RetainedView {
    fn is_of(&self, resource: &ResourceId, revision: Revision) -> bool {
        self.view.revision == revision && self.resource == *resource
    }
}

impl History {
    /// Keeps a view, and the events after its revision, until its continue tokens expire.
    pub(crate) fn keep(
        &self,
        store: &Store,
        owner: &str,
        resource: &ResourceId,
        view: View,
        now_unix_ms: u64,
    ) {
        let revision = view.revision;
        let new = RetainedView {
            owner: owner.into(),
            resource: resource.clone(),
            view,
            used_unix_ms: now_unix_ms,
            hold: Some(store.hold(resource, revision)),
        };
        let mut kept = self.0.lock();
        let mut replaced =
            kept.iter().position(|it| *it.owner == *owner && it.is_of(resource, revision));
        if replaced.is_none() && kept.len() >= VIEWS {
            replaced = least_needed(&kept);
        }
        let replaced = replaced.and_then(|idx| kept.remove(idx));
        kept.push_back(new);
        // Freeing a snapshot takes time, so release the lock first.
        drop(kept);
        drop(replaced);
    }

    /// Notes that a list has reached its last page. Its view stays, for a repeated request or
    /// another list of that revision.
    pub(crate) fn finish(&self, owner: &str, resource: &ResourceId, revision: Revision) {
        let mut kept = self.0.lock();
        let mut own = kept.iter_mut().filter(|it| *it.owner == *owner);
        if let Some(found) = own.find(|it| it.is_of(resource, revision)) {
            found.hold = None;
        }
    }

    pub(crate) fn find(&self, resource: &ResourceId, revision: Revision) -> Option<View> {
        self.0.lock().iter().find(|it| it.is_of(resource, revision)).map(|it| it.view.clone())
    }

    /// Drops the views whose continue tokens have expired.
    pub(crate) fn expire(&self, now_unix_ms: u64) {
        let ttl_ms = limits::CONTINUE_TTL.as_millis() as u64;
        let is_live = |it: &RetainedView| now_unix_ms.saturating_sub(it.used_unix_ms) < ttl_ms;
        let mut kept = self.0.lock();
        let (live, expired): (VecDeque<_>, VecDeque<_>) = kept.drain(..).partition(is_live);
        *kept = live;
        drop(kept);
        drop(expired);
    }
}

/// Chooses the view to evict. The view of a finished list goes first. Otherwise it is the oldest
/// view of the owner that has the most views.
fn least_needed(kept: &VecDeque<RetainedView>) -> Option<usize> {
    kept.iter().position(|it| it.hold.is_none()).or_else(|| {
        let n_of_owner = |idx: usize| kept.iter().filter(|it| it.owner == kept[idx].owner).count();
        (0..kept.len()).min_by_key(|idx| Reverse(n_of_owner(*idx)))
    })
}

type ObjectKey = (Arc<str>, Arc<str>);

/// One resource at one revision: a snapshot in which later changes are reverted.
#[derive(Debug, Clone)]
pub(crate) struct View {
    snapshot: Snapshot,
    revision: Revision,
    /// The state at `revision` of each object that changed since; `None` if it did not exist.
    reverted: Arc<BTreeMap<ObjectKey, Option<Arc<Object>>>>,
}

impl View {
    pub(crate) fn now(snapshot: Snapshot) -> Self {
        Self { revision: snapshot.revision(), snapshot, reverted: Arc::default() }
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
        let mut reverted = BTreeMap::new();
        let mut cursor = revision;
        while cursor < snapshot.revision() {
            // Read in batches, because reading events delays the application of log entries.
            let events = store.events_since(resource, cursor, limits::WATCH_BATCH).ok()?;
            cursor = events.last().map_or(Revision::MAX, |last| last.revision);
            // Only the first event of an object after `revision` has its state at that revision.
            for event in events.iter().filter(|event| event.revision <= snapshot.revision()) {
                let key = &event.object.key;
                let object_key = (Arc::clone(&key.namespace), Arc::clone(&key.name));
                reverted.entry(object_key).or_insert_with(|| event.previous.clone());
            }
        }
        Some(Self { snapshot, revision, reverted: Arc::new(reverted) })
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn count(&self, resource: &ResourceId) -> u64 {
        if self.reverted.is_empty() {
            return self.snapshot.count(resource) as u64;
        }
        self.list(resource, None, None).count() as u64
    }

    /// The objects whose indexed field has a value, in order. `None` if the index belongs to
    /// another revision.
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
