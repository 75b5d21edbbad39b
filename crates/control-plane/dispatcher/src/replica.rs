//! The options and the state that all sessions and background tasks of one replica share.

use std::sync::Arc;
use std::time::Duration;

use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::limits;
use kontiki_base::random::{Random, SystemRandom};
use kontiki_registry::EventThrottle;
use kontiki_replication::{Peers, ReplicatedStore};
use kontiki_state::Snapshot;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::assignment::feed::Feed;
use crate::assignment::ingress::IngressRoutes;
use crate::assignment::network_policies;
use crate::assignment::patches::PatchCache;
use crate::heartbeats::Heartbeats;
use crate::session::queue::SessionAdmissionQueue;
use crate::session::table::SessionTable;
use crate::status::event_queue::EventQueue;
use crate::tunnel::Tunnels;

#[derive(Clone)]
pub struct Options {
    /// Sent to agents, for their logs.
    pub server_version: String,
    pub cluster_cidr: ClusterNetwork,
    pub service_cidr: ClusterNetwork,
    pub cluster_domain: String,
    /// The time between two heartbeats of an agent. It is stretched if there are very many agents.
    pub heartbeat_period: Duration,
    pub clock: SharedClock,
    /// The source of uids and tunnel ids.
    pub random: Arc<dyn Random>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            server_version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_cidr: ClusterNetwork::DEFAULT_PODS,
            service_cidr: ClusterNetwork::DEFAULT_SERVICES,
            cluster_domain: "cluster.local".to_owned(),
            heartbeat_period: Duration::from_secs(10),
            clock: SystemClock::shared(),
            random: Arc::new(SystemRandom),
        }
    }
}

pub(crate) struct ReplicaState {
    pub(crate) backend: Arc<dyn ReplicatedStore>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) options: Options,
    pub(crate) sessions: SessionTable,
    pub(crate) open_queue: SessionAdmissionQueue,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) events: Mutex<EventQueue>,
    /// Notified when `events` becomes idle.
    pub(crate) events_idle: Notify,
    pub(crate) event_throttle: Arc<EventThrottle>,
    pub(crate) tunnels: Tunnels,
    pub(crate) feed: Feed,
    pub(crate) routes: Arc<IngressRoutes>,
    pub(crate) patches: PatchCache,
    pub(crate) policies: watch::Receiver<Arc<network_policies::Policies>>,
    pub(crate) stopping: watch::Sender<bool>,
}

impl ReplicaState {
    pub(crate) fn new(backend: impl ReplicatedStore + Peers, options: Options) -> Self {
        let backend = Arc::new(backend);
        let store = backend.store();
        let policies = network_policies::start(store.clone());
        let routes = IngressRoutes::start(store.clone());
        let history_id = backend.history_id();
        Self {
            feed: Feed::start(store.clone(), &history_id, policies.clone(), Arc::clone(&routes)),
            routes,
            patches: PatchCache::default(),
            policies,
            peers: backend.clone(),
            backend,
            event_throttle: Arc::new(EventThrottle::new(Arc::clone(&options.clock))),
            options,
            sessions: SessionTable::new(limits::SESSIONS),
            open_queue: SessionAdmissionQueue::new(),
            heartbeats: Heartbeats::default(),
            events: Mutex::default(),
            events_idle: Notify::new(),
            tunnels: Tunnels::new(),
            stopping: watch::Sender::new(false),
        }
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.backend.store().snapshot()
    }

    pub(crate) fn record_heartbeat(&self, node: &Arc<str>) {
        self.heartbeats.record(node, self.monotonic_ms());
    }

    pub(crate) fn monotonic_ms(&self) -> u64 {
        self.options.clock.monotonic().as_millis() as u64
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.options.clock.unix_ms()
    }

    /// The heartbeat period for agents. It grows with the number of sessions, but stays well below
    /// a node's grace period.
    pub(crate) fn heartbeat_period_ms(&self) -> u32 {
        const MAX_PER_SECOND: usize = 5_000;
        const MAX_PERIOD_MS: u32 = 20_000;
        let grace = kontiki_queries::cluster_settings(&self.snapshot()).node_monitor_grace_period;
        let configured_ms = self.options.heartbeat_period.min(grace / 4).as_millis();
        // Whole seconds, so that a few more agents do not change everyone's period.
        let stretched_ms = (self.sessions.len() * 1000 / MAX_PER_SECOND).next_multiple_of(1000);
        let period_ms = configured_ms.max(stretched_ms as u128);
        period_ms.min(grace.as_millis() / 2).min(MAX_PERIOD_MS.into()) as u32
    }
}
