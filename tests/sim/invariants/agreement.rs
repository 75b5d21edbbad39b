//! I6: replicas have the same state after the same entry, and the same change under the same revision.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_state::{Revision, Snapshot};

use crate::history::{Change, Seen};
use crate::world::Id;

/// Compares a state with that of whoever was there first.
pub fn same_hash(seen: &mut Seen, id: Id, index: u64, hash: u64) {
    let (first, expected) = *seen.hashes.entry(index).or_insert((id, hash));
    assert_eq!(
        hash, expected,
        "replicas {first} and {id} differ after index {index}"
    );
}

/// Compares a change with what is known under its revision.
pub fn same_change(seen: &mut Seen, id: Id, revision: Revision, change: Change) {
    let known = seen.order.entry(revision).or_insert_with(|| change.clone());
    assert_eq!(
        *known, change,
        "revision {revision} differs on replica {id}"
    );
}

/// Compares the replicas' last states with one another and with the order.
pub fn at_the_end(seen: &Seen, last: &[Snapshot]) {
    let found = |last: &Snapshot| -> BTreeMap<_, _> {
        let objects = last.objects();
        objects
            .map(|object| (object.key.clone(), object.revision))
            .collect()
    };
    let hashes: BTreeSet<u64> = last.iter().map(Snapshot::hash).collect();
    assert_eq!(hashes.len(), 1, "replicas differ at the same index");
    let last = &last[0];
    assert_eq!(found(last), seen.all_at(last.revision()));
}
