//! Replicas have the same state after the same entry, and the same change at the same revision.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_state::{Revision, Snapshot};

use crate::history::{Change, History};
use crate::world::Id;

/// Compares a state hash with that of the first replica that applied this index.
pub fn check_hash(history: &mut History, id: Id, index: u64, hash: u64) {
    let (first, expected) = *history.hashes.entry(index).or_insert((id, hash));
    assert_eq!(hash, expected, "replicas {first} and {id} differ after index {index}");
}

/// Compares a change with the one that was first recorded for its revision.
pub fn check_change(history: &mut History, id: Id, revision: Revision, change: Change) {
    let order = &mut history.order;
    let expected = order.entry(revision).or_insert_with(|| change.clone());
    assert_eq!(*expected, change, "revision {revision} differs on replica {id}");
}

/// Compares the replicas' final states with one another and with the committed changes.
pub fn check_final_states(history: &History, last: &[Snapshot]) {
    let hashes: BTreeSet<u64> = last.iter().map(Snapshot::hash).collect();
    assert_eq!(hashes.len(), 1, "replicas differ at the same index");
    let last = &last[0];
    let objects = last.objects();
    let revisions: BTreeMap<_, _> = objects.map(|it| (it.key.clone(), it.revision)).collect();
    assert_eq!(revisions, history.revisions_at(last.revision()));
}
