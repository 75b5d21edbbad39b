//! The other replicas: who they are, which one leads, and calls to them. Dispatchers use calls for heartbeats and tunnels.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kontiki_state::Term;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The id of a replica. Ids are never reused: a replica whose disk was wiped gets a new one.
pub type ReplicaId = u64;

/// One replica's view of the cluster's members.
pub trait Peers: Send + Sync + 'static {
    /// The id of this replica.
    fn id(&self) -> ReplicaId;

    /// The part of the cluster's id that survives restores and recoveries. Nodes identify the cluster by it.
    fn lineage(&self) -> String;

    /// All replicas, including this one.
    fn members(&self) -> Vec<Member>;

    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// Calls a method of another replica. The payload is opaque to the transport.
    fn call(
        &self,
        to: ReplicaId,
        method: &'static str,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<CallStream, CallError>>;

    /// Serves a method that other replicas call.
    fn handle_calls(&self, method: &'static str, handler: Arc<dyn CallHandler>);
}

/// One replica as the others know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: ReplicaId,
    /// Its name.
    pub name: String,
    /// `host:port` for peers.
    pub peer_endpoint: String,
    /// `host:port` for clients.
    pub api_endpoint: String,
    /// Whether it votes; a learner only follows.
    pub voter: bool,
    /// Whether it leads, as far as this replica knows.
    pub leader: bool,
    /// Log index known to be on it; only the leader knows.
    pub matched_index: Option<u64>,
}

/// Who leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// Raft term.
    pub term: Term,
    /// The leader, when known.
    pub leader: Option<ReplicaId>,
    /// This replica leads and has applied everything of earlier terms.
    pub is_leader: bool,
}

/// Answers of one call, in order.
pub type CallStream = BoxStream<'static, Result<Bytes, CallError>>;

/// Serves one method that other replicas call.
pub trait CallHandler: Send + Sync + 'static {
    /// Serves one call. `from` is the certified id of the caller.
    fn call(
        &self,
        from: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>>;
}

/// A call to another replica failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Not a member, or no address is known.
    #[error("replica {0} is unknown")]
    UnknownReplica(ReplicaId),
    /// The other side has no handler of that name.
    #[error("no handler for {0:?}")]
    UnknownMethod(String),
    /// Cannot be reached, or the connection broke.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The handler refused.
    #[error("{0}")]
    Refused(String),
}
