//! Shortcuts that start an election before the time-outs of openraft would. They affect only availability, never safety.

pub(crate) mod fast_failover;
pub(crate) mod lease_release;
