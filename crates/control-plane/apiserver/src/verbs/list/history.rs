//! Keeps the views of lists that may be continued with a token.
//!
//! A view keeps the old state of each object of its resource that changes afterwards. The watch
//! history keeps the same states, so they cost nothing while the history reaches back to the view.
//! Whatever the views keep beyond the history has a budget.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_state::{Hold, IndexedCollection, Revision, Store, Superseded};
use parking_lot::Mutex;

use crate::verbs::list::view::View;

/// Maximum number of retained views.
const VIEWS: usize = 64;
/// The budget of all views is that of the watch history, divided by this.
const BUDGET_DIVISOR: usize = 4;
/// An estimate of the tree nodes that the store copies for one change.
const TREE_BYTES_PER_CHANGE: usize = 1024;
/// An estimate of an object's share of the tree and its indexes.
const TREE_BYTES_PER_OBJECT: usize = 128;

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
    footprint: Footprint,
    /// The memory that counted against the budget at the last trim.
    size_bytes: usize,
}

impl RetainedView {
    fn is_of(&self, resource: &ResourceId, revision: Revision) -> bool {
        self.view.revision() == revision && self.resource == *resource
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
        let revision = view.revision();
        let hold = Some(store.hold(resource, revision));
        let mut kept = self.0.lock();
        let own = kept.iter().position(|it| *it.owner == *owner && it.is_of(resource, revision));
        if let Some(earlier) = own.and_then(|idx| kept.remove(idx)) {
            kept.push_back(RetainedView { used_unix_ms: now_unix_ms, hold, ..earlier });
            return;
        }
        let evicted = if kept.len() >= VIEWS { least_needed(&kept) } else { None };
        let evicted = evicted.and_then(|idx| kept.remove(idx));
        kept.push_back(RetainedView {
            owner: owner.into(),
            resource: resource.clone(),
            footprint: Footprint::new(&view),
            view,
            used_unix_ms: now_unix_ms,
            hold,
            size_bytes: 0,
        });
        // Freeing a view takes time, so release the lock first.
        drop(kept);
        drop(evicted);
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

    /// Drops the views whose continue tokens have expired, and those that exceed the budget.
    pub(crate) fn trim(&self, store: &Store, now_unix_ms: u64) {
        let ttl_ms = limits::CONTINUE_TTL.as_millis() as u64;
        let is_live = |it: &RetainedView| now_unix_ms.saturating_sub(it.used_unix_ms) < ttl_ms;
        let mut kept = self.0.lock();
        let (live, expired): (VecDeque<_>, VecDeque<_>) = kept.drain(..).partition(is_live);
        *kept = live;
        measure(&mut kept, store);
        let evicted = evict_to_budget(&mut kept, store.event_budget() / BUDGET_DIVISOR);
        drop(kept);
        drop((expired, evicted));
    }
}

/// Updates the sizes of all views. The cost follows the number of changes since the last call.
fn measure(kept: &mut VecDeque<RetainedView>, store: &Store) {
    let snapshot = store.snapshot();
    // Views of one resource that were last measured together see the same changes.
    let mut changes = BTreeMap::new();
    for RetainedView { resource, view, footprint, size_bytes, .. } in kept {
        let current = snapshot.indexed(resource);
        let since_counted = changes
            .entry((resource.clone(), footprint.counted.revision()))
            .or_insert_with(|| footprint.counted.superseded_in(&current));
        for change in since_counted {
            footprint.add(view, *change);
        }
        footprint.counted = current;
        *size_bytes = footprint.tree_bytes(view);
        if store.events_since(resource, view.revision(), 1).is_err() {
            *size_bytes += footprint.object_bytes;
        }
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

/// Removes views until the others take at most `budget_bytes`, and returns them. The views of
/// finished lists go first, and larger ones before smaller ones.
fn evict_to_budget(kept: &mut VecDeque<RetainedView>, budget_bytes: usize) -> Vec<RetainedView> {
    let mut evicted = Vec::new();
    while kept.iter().map(|it| it.size_bytes).sum::<usize>() > budget_bytes {
        let costly = (0..kept.len()).filter(|idx| kept[*idx].size_bytes > 0);
        let next = costly.max_by_key(|idx| (kept[*idx].hold.is_none(), kept[*idx].size_bytes));
        evicted.extend(next.and_then(|idx| kept.remove(idx)));
    }
    evicted
}

/// Counts what a view keeps in memory although the store has replaced it.
#[derive(Debug)]
struct Footprint {
    /// The state of the resource up to which its changes have been counted.
    counted: IndexedCollection,
    n_changes: usize,
    object_bytes: usize,
}

impl Footprint {
    fn new(view: &View) -> Self {
        let counted = view.collection().clone();
        Self { counted, n_changes: 0, object_bytes: view.reverted_bytes() }
    }

    /// Counts a change that was made after `counted`.
    fn add(&mut self, view: &View, change: Superseded) {
        match change {
            Superseded::Added => self.n_changes += 1,
            Superseded::Replaced { revision, memory_bytes } => {
                // A later state of the object was never part of the view.
                if revision <= view.collection().revision() {
                    self.n_changes += 1;
                    self.object_bytes += memory_bytes;
                }
            }
        }
    }

    /// The memory of the tree nodes that the view no longer shares with the store.
    fn tree_bytes(&self, view: &View) -> usize {
        let whole_tree = view.collection().count(None, None) * TREE_BYTES_PER_OBJECT;
        whole_tree.min(self.n_changes * TREE_BYTES_PER_CHANGE)
    }
}
