//! I18: once a write has failed, its process acknowledges nothing any more.

use crate::history::Seen;
use crate::world::Id;

/// Looks at a write that is about to be acknowledged by a life of a replica.
pub fn acknowledges(seen: &Seen, id: Id, life: u64) {
    assert!(
        !seen.failed.contains(&(id, life)),
        "replica {id} goes on after a failed write"
    );
}
