//! Invariant: a replica keeps every entry that it has acknowledged, unless its disk was restored
//! from an earlier copy.
//!
//! This needs a separate check because a leader resends lost entries. That would hide a replica
//! that acknowledges entries before they are durable.

use crate::history::History;

pub fn check(history: &History) {
    let lost: Vec<_> = history.lost_entries.difference(&history.restored_disks).collect();
    assert!(lost.is_empty(), "replicas {lost:?} lack entries that they have acknowledged");
}
