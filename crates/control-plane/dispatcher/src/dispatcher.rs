//! The dispatcher's public handle.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use kontiki_apiserver::{ApiServer, NodeLiveness};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_internal_proto::node::{SessionRequest, SessionResponse};
use kontiki_queries::NeighbourVerdicts;
use kontiki_registry::{Admission, AdmitAll, EventThrottle};
use kontiki_replication::{Peers, ReplicatedStore};
use tonic::Status;
use tonic::service::Routes;

use crate::identity::Caller;
use crate::replica::{Options, ReplicaState};
use crate::service::NodeServiceHandler;
use crate::session::Incoming;
use crate::tunnel::forward;
use crate::{heartbeats, session};

/// The stream of messages to an agent. An error ends it.
pub type SessionResponses = BoxStream<'static, Result<SessionResponse, Status>>;

/// Sessions, heartbeats, assignments, statuses and tunnels of this replica. Cloning is cheap.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) replica: Arc<ReplicaState>,
}

impl Dispatcher {
    /// Starts the dispatcher and its background tasks. Needs a tokio runtime.
    pub fn new(backend: impl ReplicatedStore + Peers, options: Options) -> Arc<Self> {
        let replica = Arc::new(ReplicaState::new(backend, options));
        heartbeats::start(&replica);
        forward::serve(&replica);
        Arc::new(Self { replica })
    }

    /// Adds the gRPC services for agents. Requests need a `PeerCert` extension. `api` issues tokens
    /// and admits writes.
    pub fn add_services(&self, routes: Routes, api: ApiServer) -> Routes {
        let dispatcher = self.clone();
        NodeServiceHandler { dispatcher, api }.add_to(routes)
    }

    /// Serves the session of an already authenticated node, without admission plugins. For
    /// simulations and tests.
    pub fn session(
        &self,
        node: &str,
        incoming: impl Stream<Item = Result<SessionRequest, Status>> + Send + 'static,
    ) -> SessionResponses {
        let caller = Caller::Node(node.to_owned());
        self.open_session(caller, incoming.boxed(), Arc::new(AdmitAll))
    }

    pub(crate) fn open_session(
        &self,
        caller: Caller,
        incoming: Incoming,
        admission: Arc<dyn Admission>,
    ) -> SessionResponses {
        let (outgoing, drained, responses) = session::responses::channel();
        let replica = Arc::clone(&self.replica);
        let session = session::serve(replica, caller, admission, incoming, outgoing, drained);
        spawn(TaskKind::Session, session);
        responses.boxed()
    }

    /// Redirects all agents to other replicas and refuses new ones.
    pub fn shutdown(&self) {
        self.replica.stopping.send_replace(true);
    }

    /// Waits briefly for queued events to be written. They have been acknowledged, so agents will
    /// not send them again.
    pub async fn flush_events(&self) {
        crate::status::events::flush(&self.replica).await;
    }

    /// Becomes true with [`shutdown`](Self::shutdown).
    pub fn is_stopping(&self) -> tokio::sync::watch::Receiver<bool> {
        self.replica.stopping.subscribe()
    }

    /// What other nodes know about the nodes whose heartbeats are missing. Empty on a follower.
    pub fn neighbour_verdicts(&self) -> tokio::sync::watch::Receiver<Arc<NeighbourVerdicts>> {
        self.replica.heartbeats.neighbours.verdicts.subscribe()
    }

    /// When a replica was last too busy to receive all heartbeats, in Unix milliseconds. Only the
    /// leader knows that of other replicas.
    pub fn last_overload_unix_ms(&self) -> Option<u64> {
        self.replica.heartbeats.overloads.last_ms().map(|time_ms| self.to_unix_ms(time_ms))
    }

    fn to_unix_ms(&self, monotonic_ms: u64) -> u64 {
        let age_ms = self.replica.monotonic_ms().saturating_sub(monotonic_ms);
        self.replica.now_unix_ms().saturating_sub(age_ms)
    }

    /// Returns the throttle for Events. The leader's controllers set the throttle, and followers
    /// learn its state when they report heartbeats.
    pub fn event_throttle(&self) -> Arc<EventThrottle> {
        Arc::clone(&self.replica.event_throttle)
    }

    /// The number of open sessions on this replica.
    pub fn n_sessions(&self) -> usize {
        self.replica.sessions.len()
    }
}

impl NodeLiveness for Dispatcher {
    fn last_heartbeat_unix_ms(&self, node: &str) -> Option<u64> {
        // A follower's record goes stale once the node has moved to another replica.
        let replica = &self.replica;
        let leader = replica.peers.leadership().borrow().leader;
        if leader != Some(replica.peers.id()) && replica.sessions.outgoing(node).is_none() {
            return None;
        }
        replica.heartbeats.last(node).map(|time_ms| self.to_unix_ms(time_ms))
    }

    fn heartbeats_of_leader(&self) -> BoxFuture<'_, Arc<HashMap<Arc<str>, u64>>> {
        Box::pin(heartbeats::of_leader::read(&self.replica))
    }
}
