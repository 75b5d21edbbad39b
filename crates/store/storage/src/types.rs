//! The stored Raft types, independent of any Raft library.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a log entry. There is one leader per term, so term and index suffice.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogId {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// Starts at 0.
    pub index: u64,
}

/// A vote that was granted, or a leader that was acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    pub voted_for: u64,
    /// Whether a quorum has granted the vote, which makes `voted_for` the leader.
    pub committed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    /// Opaque to this crate.
    pub payload: Bytes,
}
