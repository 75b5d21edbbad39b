//! After a disk write has failed, its process acknowledges no further write.

use crate::history::History;
use crate::world::Id;

/// Called before a process acknowledges a write.
pub fn check(history: &History, id: Id, generation: u64) {
    let has_failed = history.failed.contains(&(id, generation));
    assert!(!has_failed, "replica {id} continues after a failed write");
}
