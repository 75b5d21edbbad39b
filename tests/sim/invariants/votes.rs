//! A replica that restarts remembers every vote that it has granted. Otherwise it could vote twice in one term.
//!
//! Two leaders in one term would need a second candidate at just the right moment, so this checks the cause directly.

use crate::history::Seen;
use crate::world::Id;

/// Notes that a candidate has received the vote of a replica.
pub fn granted(seen: &mut Seen, voter: Id, term: u64) {
    let highest = seen.granted.entry(voter).or_default();
    *highest = term.max(*highest);
}

/// Checks the term of the vote that a starting replica has found on its disk.
pub fn recovered(seen: &Seen, voter: Id, term: u64) {
    let granted = seen.granted.get(&voter).copied().unwrap_or(0);
    assert!(
        term >= granted,
        "replica {voter} voted in term {granted}, but restarts in term {term}"
    );
}
