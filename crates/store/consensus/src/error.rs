//! The errors of this crate. The documentation of each variant says whether a retry makes sense.

use kontiki_replication::{ProposeError, ReplicaId};

/// A replica could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log or its watermark cannot be opened.
    #[error("storage: {0}")]
    Log(String),
    /// Another part of the data directory cannot be opened.
    #[error("storage: {0}")]
    Storage(String),
    /// The peer port or its keys cannot be used.
    #[error("peer network: {0}")]
    Network(String),
    /// The settings are inconsistent, or do not match the data directory.
    #[error("configuration: {0}")]
    Config(String),
    /// An initial member has lost its data.
    #[error(
        "replica {0} was a member of this cluster and has lost its data, so it must not vote \
         again under the same ID. Remove it with `kontiki member remove {0}`. Then let this \
         machine join as a new replica, with a token from `kontiki token create --role server`."
    )]
    DataLost(ReplicaId),
    #[error("raft: {0}")]
    Raft(String),
}

/// A change of membership or leadership failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum MembershipError {
    #[error("no leader")]
    NoLeader,
    /// Another change is in progress; retry when it has finished.
    #[error("another membership change is under way")]
    InProgress,
    /// No such replica, or it has the wrong role.
    #[error("{0}")]
    Refused(String),
    /// The change may still complete; check the members before retrying.
    #[error("timed out: {0}")]
    Timeout(String),
}

/// Why a cluster cannot move to a newer data format. A later attempt may succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("replica {0} runs an older version, or its upgrade is not finished")]
    NotOffered(ReplicaId),
    #[error("replica {0} does not answer ({1}). Start it, or remove it from the cluster.")]
    Unreachable(ReplicaId, String),
    #[error("replica {0} cannot record the format: {1}")]
    Storage(ReplicaId, String),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// A replica could not announce its addresses to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum MoveError {
    /// The replica runs on a copy of a data directory. It takes no further part in the cluster, and
    /// must not retry.
    #[error("{0}")]
    Copy(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Failed(String),
}
