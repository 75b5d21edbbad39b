//! The handle of the dispatcher, and the state that its parts share.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use kontiki_apiserver::{ApiServer, NodeLiveness};
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::limits;
use kontiki_base::random::{Random, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::node_service_server::NodeServiceServer;
use kontiki_proto::node::{SessionRequest, SessionResponse};
use kontiki_registry::{Admission, AdmitAll};
use kontiki_replication::{Peers, ReplicatedStore};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::events::Shedding;
use crate::feed::Feed;
use crate::heartbeats::{self, Heartbeats};
use crate::identity::Caller;
use crate::service::NodeServiceHandler;
use crate::session::Incoming;
use crate::sessions::Sessions;
use crate::tunnel::Tunnels;
use crate::turns::Turns;
use crate::{policies, session, tunnel_calls};

/// What an agent is sent; an error is the end.
pub type SessionResponses = BoxStream<'static, Result<SessionResponse, Status>>;

/// What a dispatcher is made with.
#[derive(Clone)]
pub struct Options {
    /// Sent to agents, for their logs.
    pub server_version: String,
    /// Network of pods, such as `10.244.0.0/16`.
    pub cluster_cidr: String,
    /// Network of ClusterIPs.
    pub service_cidr: String,
    /// ClusterIP of the DNS service.
    pub cluster_dns: String,
    /// DNS domain of the cluster.
    pub cluster_domain: String,
    /// Time between two heartbeats of an agent, while there are few.
    pub heartbeat_period: Duration,
    /// Time.
    pub clock: SharedClock,
    /// Randomness, for uids and tunnel ids.
    pub random: Arc<dyn Random>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            server_version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_cidr: "10.244.0.0/16".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            cluster_dns: "10.96.0.10".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            heartbeat_period: Duration::from_secs(10),
            clock: SystemClock::shared(),
            random: Arc::new(SystemRandom),
        }
    }
}

/// Sessions, heartbeats, assignments, statuses and tunnels of this replica. Cloning is cheap.
#[derive(Clone)]
pub struct Dispatcher(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) backend: Arc<dyn ReplicatedStore>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) options: Options,
    pub(crate) sessions: Sessions,
    pub(crate) turns: Turns,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) shedding: Mutex<Shedding>,
    pub(crate) tunnels: Tunnels,
    pub(crate) feed: Feed,
    pub(crate) policies: watch::Receiver<Arc<policies::All>>,
    pub(crate) stopping: watch::Sender<bool>,
}

impl Dispatcher {
    /// Starts a dispatcher over a `Consensus`, or a test's backend. Needs a tokio runtime.
    pub fn new(backend: impl ReplicatedStore + Peers, options: Options) -> Arc<Self> {
        let backend = Arc::new(backend);
        let feed = Feed::start(backend.store().clone());
        let policies = policies::start(backend.store().clone());
        let inner = Arc::new(Inner {
            peers: backend.clone(),
            backend,
            options,
            sessions: Sessions::new(limits::SESSIONS),
            turns: Turns::new(),
            heartbeats: Heartbeats::default(),
            shedding: Mutex::default(),
            tunnels: Tunnels::new(),
            feed,
            policies,
            stopping: watch::Sender::new(false),
        });
        heartbeats::start(&inner);
        tunnel_calls::serve(&inner);
        Arc::new(Self(inner))
    }

    /// The gRPC service, to be served on the API port. Requests need a `PeerCert` extension. `api` answers requests that are
    /// about the API.
    pub fn service(&self, api: ApiServer) -> NodeServiceServer<NodeServiceHandler> {
        NodeServiceServer::new(NodeServiceHandler::new(self.clone(), api))
            .max_decoding_message_size(limits::RPC_MESSAGE_BYTES)
            .max_encoding_message_size(limits::RPC_MESSAGE_BYTES)
    }

    /// Serves the session of a node that has proved already that it is this one. The gRPC service checks certificates itself;
    /// this is for simulations and tests, which have no admission plugins.
    pub fn session(
        &self,
        node: &str,
        incoming: impl Stream<Item = Result<SessionRequest, Status>> + Send + 'static,
    ) -> SessionResponses {
        self.open_session(
            Caller::Node(node.to_owned()),
            incoming.boxed(),
            Arc::new(AdmitAll),
        )
    }

    pub(crate) fn open_session(
        &self,
        caller: Caller,
        incoming: Incoming,
        admission: Arc<dyn Admission>,
    ) -> SessionResponses {
        let (outgoing, responses) = mpsc::channel(limits::SESSION_QUEUE);
        let session = session::serve(Arc::clone(&self.0), caller, admission, incoming, outgoing);
        spawn(TaskKind::Session, session);
        let responses = ReceiverStream::new(responses);
        responses.map_ok(|response| *response).boxed()
    }

    /// Redirects all agents to other replicas and refuses new ones.
    pub fn shutdown(&self) {
        self.0.stopping.send_replace(true);
    }

    /// Sessions open on this replica.
    pub fn n_sessions(&self) -> usize {
        self.0.sessions.len()
    }
}

impl NodeLiveness for Dispatcher {
    fn last_heartbeat_unix_ms(&self, node: &str) -> Option<u64> {
        // What another replica remembers gets older and older while the node talks to a third one.
        let leader = self.0.peers.leadership().borrow().leader;
        if leader != Some(self.0.peers.id()) && self.0.sessions.outgoing(node).is_none() {
            return None;
        }
        let heard_ms = self.0.heartbeats.last(node)?;
        let age_ms = self.0.counted_ms().saturating_sub(heard_ms);
        Some(self.0.now_unix_ms().saturating_sub(age_ms))
    }
}

impl Inner {
    /// A count of milliseconds that no change of the wall clock touches.
    pub(crate) fn counted_ms(&self) -> u64 {
        self.options.clock.monotonic().as_millis() as u64
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.options.clock.unix_ms()
    }

    /// The heartbeat period to dictate now: stretched with load, but well below any node's grace.
    pub(crate) fn heartbeat_period_ms(&self) -> u32 {
        /// Heartbeats a second that a replica takes without stretching.
        const PER_SECOND: usize = 5_000;
        const LONGEST_MS: u32 = 20_000;
        let stretched =
            u32::try_from(self.sessions.len() * 1000 / PER_SECOND).unwrap_or(LONGEST_MS);
        let period_ms = u32::try_from(self.options.heartbeat_period.as_millis());
        // Whole seconds, so that a few agents more do not change everyone's period.
        let stretched = stretched.div_ceil(1000) * 1000;
        period_ms
            .unwrap_or(LONGEST_MS)
            .max(stretched)
            .min(LONGEST_MS)
    }
}
