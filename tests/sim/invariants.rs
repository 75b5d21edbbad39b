//! What must hold of every history, one file each. Numbers are those of the list that the design keeps.
//!
//! Every committed write has a revision, and revisions are the witness of one linear order; so linearizability is a few
//! comparisons instead of a search.

pub mod acknowledged;
pub mod adoption;
pub mod agreement;
pub mod bindings;
pub mod capacity;
pub mod convergence;
pub mod disk_errors;
pub mod fence;
pub mod identity;
pub mod lists;
pub mod lost_nodes;
pub mod preconditions;
pub mod reads;
pub mod recovery;
pub mod unknown;
pub mod votes;
pub mod watches;

use crate::history::Seen;

/// Panics where what was seen breaks the invariant.
type Check = fn(&Seen);

/// Checked at the end; `agreement`, `disk_errors` and `votes` are in between, `convergence` once the faults are over. What breaks one is
/// told with the name of its file.
pub const INVARIANTS: &[Check] = &[
    acknowledged::check,
    reads::check,
    preconditions::check,
    unknown::check,
    watches::check,
    lists::check,
    bindings::check,
    capacity::check,
    lost_nodes::check,
    adoption::check,
    identity::check,
    recovery::check,
    fence::check,
];
