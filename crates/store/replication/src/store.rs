//! Reading from and writing to the replicated store.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_state::{OpResult, Proposal, Revision, Store};

/// One replica's handle to the replicated store.
pub trait ReplicatedStore: Send + Sync + 'static {
    /// This replica's copy, which may lag behind the leader's.
    fn store(&self) -> &Store;

    /// Commits a proposal, and returns once this replica has applied it.
    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>>;

    /// Returns once the local copy contains every write that was acknowledged before the call.
    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>>;

    /// Returns once the local copy has reached `revision`.
    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>>;
}

impl<S: ReplicatedStore + ?Sized> ReplicatedStore for Arc<S> {
    fn store(&self) -> &Store {
        S::store(self)
    }

    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        S::propose(self, proposal, lane)
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        S::read_barrier(self)
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        S::wait_revision(self, revision, timeout)
    }
}

/// The queue in which a proposal waits, in order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Leases, node transitions, bindings, statuses.
    System,
    /// Writes of users and controllers.
    User,
    /// Kubernetes Events, which are shed first under load.
    Events,
}

/// Why a proposal did not produce a result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader. The proposal was definitely not accepted; retry later.
    #[error("no leader")]
    NoLeader,
    /// Too many proposals are waiting. This one was definitely not accepted.
    #[error("too many proposals are queued, retry after {} ms", retry_after.as_millis())]
    LaneFull { retry_after: Duration },
    /// The request timed out or the leader was lost. The proposal may or may not be applied.
    #[error("outcome unknown")]
    Unknown,
    /// The proposal exceeds the size limit. It was definitely not accepted, and a retry would fail
    /// too.
    #[error("proposal too large")]
    TooLarge,
    /// The leader's disk is nearly full. The proposal was definitely not accepted; an operator must
    /// free space.
    #[error("the leader's disk is nearly full")]
    DiskFull,
    /// This replica is shutting down. The proposal was definitely not accepted.
    #[error("stopping")]
    Stopping,
}

/// A linearizable read was not possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// There is no leader, or it cannot reach a quorum.
    #[error("no leader")]
    NoLeader,
    /// This replica did not catch up in time.
    #[error("timed out")]
    Timeout,
    /// This replica is shutting down.
    #[error("stopping")]
    Stopping,
}
