//! A replica keeps every entry that it has acknowledged, unless its disk was put back.
//!
//! A leader sends lost entries again, which would hide a replica that acknowledges them too early.

use crate::history::History;

pub fn check(history: &History) {
    let lost: Vec<_> = history.lost_entries.difference(&history.restored_disks).collect();
    assert!(lost.is_empty(), "replicas {lost:?} lack entries that they have acknowledged");
}
