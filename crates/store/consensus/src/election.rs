//! Changes when openraft starts an election: earlier if the leader is known to have failed, and
//! later if disks or links are slow. This affects only availability, never safety.

pub(crate) mod fast_failover;
pub(crate) mod leaderless;
pub(crate) mod lease_release;
pub(crate) mod pre_vote;
