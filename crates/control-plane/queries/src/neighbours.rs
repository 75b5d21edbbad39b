//! What other nodes know about a node whose heartbeats are missing. The dispatcher counts their
//! reports, and the node controller acts on the result.

use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NeighbourVerdict {
    /// The node's machine answers other nodes, so its pods probably still serve.
    Answering,
    /// The node's machine has stopped answering most of the nodes that watch it.
    Down,
}

/// By node name. Nodes that send heartbeats, and nodes that nobody watches, have no entry.
pub type NeighbourVerdicts = BTreeMap<Arc<str>, NeighbourVerdict>;
