//! A replica that restarts remembers every vote that it has granted. Otherwise it could vote twice
//! in one term.
//!
//! Two leaders in one term would need a second candidate at just the right moment, so this checks
//! the cause directly.

use crate::history::History;
use crate::world::Id;

/// Records that a candidate has received the vote of a replica.
pub fn granted(history: &mut History, voter: Id, term: u64) {
    let highest = history.granted.entry(voter).or_default();
    *highest = term.max(*highest);
}

/// Checks the term of the vote that a starting replica has found on its disk.
pub fn recovered(history: &History, voter: Id, term: u64) {
    let granted = history.granted.get(&voter).copied().unwrap_or(0);
    assert!(
        term >= granted,
        "replica {voter} voted in term {granted}, but restarts in term {term}"
    );
}
