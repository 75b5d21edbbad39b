//! Keeps the summaries of large groups, and records which of their pods have changed.
//!
//! All summaries share one comparison of the store's collections. If each kept the collection that
//! it saw last, an idle summary would hold old versions of all pods in memory.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_base::resources::{NODES, PERSISTENT_VOLUME_CLAIMS, PODS};
use kontiki_queries::SelectorIndex;
use kontiki_state::{Collection, Difference, Object, Revision, Snapshot};

use super::{Group, Summarized, Summary};
use crate::framework::nodes::changes_eligibility;

/// A summary is kept if building it reads at least this many objects. Most workloads are smaller,
/// and cost no memory between their reconciles.
pub(super) const MIN_KEPT_SIZE: usize = 64;

/// The names of the objects that have changed since a summary was last used.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) pods: BTreeSet<Arc<str>>,
    pub(super) nodes: BTreeSet<Arc<str>>,
}

struct Kept {
    summary: Arc<dyn Any + Send + Sync>,
    reads_nodes: bool,
    changes: Changes,
    /// The summary is dropped beyond this number of changes, because it is no longer being used.
    max_changes: usize,
}

/// A group, and its summaries of different types.
struct Tracked {
    group: Group,
    summaries: Vec<Kept>,
}

/// The collections that the recorded changes lead to.
struct Seen {
    revision: Revision,
    pods: Collection,
    nodes: Collection,
    claims: Collection,
}

impl Seen {
    fn of(snapshot: &Snapshot) -> Self {
        Self {
            revision: snapshot.revision(),
            pods: snapshot.collection(PODS),
            nodes: snapshot.collection(NODES),
            claims: snapshot.collection(PERSISTENT_VOLUME_CLAIMS),
        }
    }
}

#[derive(Default)]
pub struct Tracker {
    /// The groups by the UID of their subject.
    groups: BTreeMap<Arc<str>, Tracked>,
    /// The selectors of the groups, under the same UIDs.
    selectors: SelectorIndex,
    /// `None` while no summary is kept.
    seen: Option<Seen>,
    /// The number of snapshots since unused summaries were last dropped.
    n_since_sweep: usize,
}

impl Tracker {
    /// Removes a summary from the tracker, and returns it with the changes that it has missed.
    pub(super) fn take<S: Summary>(
        &mut self,
        snapshot: &Snapshot,
        group: &Group,
    ) -> Option<(Summarized<S>, Changes)> {
        self.catch_up(snapshot);
        let tracked = self.groups.get_mut(&group.uid)?;
        if tracked.group != *group {
            tracked.summaries.clear();
        }
        let idx = tracked.summaries.iter().position(|it| it.summary.is::<Summarized<S>>())?;
        let kept = tracked.summaries.swap_remove(idx);
        let summary = Arc::into_inner(kept.summary.downcast().ok()?)?;
        Some((summary, kept.changes))
    }

    /// Keeps a summary of `snapshot` if it is large. Call `take` with the same snapshot first.
    pub(super) fn keep<S: Summary>(
        &mut self,
        snapshot: &Snapshot,
        group: Group,
        summary: &Arc<Summarized<S>>,
        size: usize,
    ) {
        if size < MIN_KEPT_SIZE {
            return;
        }
        self.seen.get_or_insert_with(|| Seen::of(snapshot));
        let kept = Kept {
            summary: Arc::clone(summary) as Arc<dyn Any + Send + Sync>,
            reads_nodes: S::READS_NODES,
            changes: Changes::default(),
            max_changes: 2 * size,
        };
        if let Some(tracked) = self.groups.get_mut(&group.uid) {
            if tracked.group == group {
                tracked.summaries.push(kept);
                return;
            }
            self.selectors.remove(&tracked.group.namespace, &group.uid);
        }
        self.selectors.insert(&group.namespace, &group.uid, group.selector.clone());
        self.groups.insert(Arc::clone(&group.uid), Tracked { group, summaries: vec![kept] });
    }

    /// Records the differences between the last snapshot and this one.
    pub fn catch_up(&mut self, snapshot: &Snapshot) {
        let Some(old) = self.seen.take_if(|seen| seen.revision != snapshot.revision()) else {
            return;
        };
        let new = Seen::of(snapshot);
        for Difference { old, new } in old.pods.diff(&new.pods) {
            let has_same_groups = old.zip(new).is_some_and(|(old, new)| {
                old.header.labels == new.header.labels && old.header.owners == new.header.owners
            });
            let old = if has_same_groups { None } else { old };
            old.into_iter().chain(new).for_each(|pod| self.record_pod(pod));
        }
        for difference in old.nodes.diff(&new.nodes) {
            self.record_node(snapshot, difference);
        }
        for difference in old.claims.diff(&new.claims) {
            if let Some(claim) = difference.new.or(difference.old) {
                self.record_claim(&new.pods, claim);
            }
        }
        // A sweep reads every group, so there is only one for as many snapshots.
        self.n_since_sweep += 1;
        if self.n_since_sweep >= self.groups.len() {
            self.sweep(snapshot);
        }
        self.seen = (!self.groups.is_empty()).then_some(new);
    }

    fn record_pod(&mut self, pod: &Object) {
        let selecting = self.selectors.matching(&pod.key.namespace, &pod.header.labels);
        for uid in selecting.iter().chain(&pod.header.owners) {
            let summaries = self.groups.get_mut(uid).map(|tracked| &mut tracked.summaries);
            for kept in summaries.into_iter().flatten() {
                kept.changes.pods.insert(Arc::clone(&pod.key.name));
            }
        }
    }

    fn record_node(&mut self, snapshot: &Snapshot, difference: Difference<'_>) {
        let (node, is_relabeled) = match (difference.old, difference.new) {
            (Some(old), Some(new)) if changes_eligibility(old, new) => {
                (new, old.header.labels != new.header.labels)
            }
            (Some(node), None) | (None, Some(node)) => (node, true),
            _ => return,
        };
        for kept in self.groups.values_mut().flat_map(|tracked| &mut tracked.summaries) {
            if kept.reads_nodes {
                kept.changes.nodes.insert(Arc::clone(&node.key.name));
            }
        }
        if is_relabeled {
            for pod in snapshot.by_field(PODS, "spec.nodeName", &node.key.name) {
                self.record_pod(&pod);
            }
        }
    }

    fn record_claim(&mut self, pods: &Collection, claim: &Object) {
        let name = &*claim.key.name;
        for (idx, _) in name.match_indices('-') {
            if let Some(pod) = pods.find(&claim.key.namespace, &name[idx + 1..]) {
                self.record_pod(pod);
            }
        }
    }

    /// Drops the summaries of deleted subjects, and those that are too far behind.
    fn sweep(&mut self, snapshot: &Snapshot) {
        self.n_since_sweep = 0;
        self.groups.retain(|uid, Tracked { group, summaries }| {
            summaries.retain(|it| it.changes.pods.len() + it.changes.nodes.len() <= it.max_changes);
            let exists = snapshot.get(&group.subject).is_some_and(|it| it.header.uid == *uid);
            let is_used = exists && !summaries.is_empty();
            if !is_used {
                self.selectors.remove(&group.namespace, uid);
            }
            is_used
        });
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.seen.is_none()
    }
}
