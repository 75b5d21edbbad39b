//! [`ApiServer`], the handle that REST and gRPC share, and its options. It owns the stateful
//! components, none of which depends on it. The verbs are in `verbs/`.

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::concurrency::ConcurrencyLimiter;
use kontiki_base::limits::{REQUESTS_IN_FLIGHT, WATCHES};
use kontiki_base::random::{Random, SystemRandom};
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_registry::{Registry, ServiceRanges};
use kontiki_replication::ReplicatedStore;
use kontiki_state::{Op, Store};

use crate::admission::ReplicaSettings;
use crate::admission::namespace_locks::NamespaceLocks;
use crate::admission::network_shares::NetworkUsage;
use crate::audit::Auditor;
use crate::authn::service_accounts::TokenIssuer;
use crate::authn::{OidcIssuers, Tokens};
use crate::authz::Policies;
use crate::components::{Components, NoComponents};
use crate::extensions::aggregation::Aggregation;
use crate::extensions::failures::Failures;
use crate::extensions::outbound;
use crate::extensions::outbound::{OutboundOptions, Peer};
use crate::flow_control::{Classification, FlowControl, Seat};
use crate::kinds::KindCache;
use crate::nodes::tunnel::{NoNodes, NodeLiveness, NodeTunnel};
use crate::request::{Context, Target};
use crate::verbs::contention::WriteQueues;
use crate::verbs::list::history::History;
use crate::watch;

/// The settings and dependencies of a server.
#[derive(Clone)]
pub struct Options {
    /// Bearer tokens that are accepted; reloadable.
    pub tokens: Arc<Tokens>,
    /// OIDC providers whose tokens are accepted; reloadable.
    pub oidc: Arc<OidcIssuers>,
    /// Signs and verifies ServiceAccount tokens.
    pub issuer: Arc<TokenIssuer>,
    /// Opens streams to the agents of nodes.
    pub node_tunnel: Arc<dyn NodeTunnel>,
    pub liveness: Arc<dyn NodeLiveness>,
    /// The health of the control plane's components, for `kubectl get componentstatuses`.
    pub components: Arc<dyn Components>,
    /// How to reach webhooks and aggregated API servers.
    pub outbound: OutboundOptions,
    pub clock: SharedClock,
    /// Used for generated names, uids and addresses.
    pub random: Arc<dyn Random>,
    pub service_ranges: ServiceRanges,
    /// Requests that are served simultaneously through REST and gRPC, not counting those that are
    /// exempt from flow control.
    pub requests_in_flight: u32,
    /// Watches that may be open at the same time.
    pub max_watches: usize,
    /// Turns off the admission plugin `DenyServiceExternalIPs`.
    pub allow_service_external_ips: bool,
    /// If this is `None`, the cluster settings that configure replicas cannot be changed.
    pub replica_settings: Option<Arc<dyn ReplicaSettings>>,
    /// `None` turns off the audit log.
    pub auditor: Option<Auditor>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tokens: Arc::default(),
            oidc: Arc::default(),
            issuer: Arc::new(TokenIssuer::ephemeral()),
            node_tunnel: Arc::new(NoNodes),
            liveness: Arc::new(NoNodes),
            components: Arc::new(NoComponents),
            outbound: OutboundOptions::default(),
            clock: SystemClock::shared(),
            random: Arc::new(SystemRandom),
            service_ranges: ServiceRanges::default(),
            requests_in_flight: REQUESTS_IN_FLIGHT,
            max_watches: WATCHES,
            allow_service_external_ips: false,
            replica_settings: None,
            auditor: None,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Inner {
    pub(crate) backend: Arc<dyn ReplicatedStore>,
    pub(crate) options: Options,
    pub(crate) policies: Arc<Policies>,
    pub(crate) aggregation: Arc<Aggregation>,
    pub(crate) webhook_failures: Arc<Failures>,
    pub(crate) kinds: Arc<KindCache>,
    pub(crate) outbound: Arc<outbound::Client>,
    pub(crate) history: Arc<History>,
    /// Limits the number of watches on this replica.
    pub(crate) watches: Arc<ConcurrencyLimiter>,
    pub(crate) flow_control: Arc<FlowControl>,
    pub(crate) quota_locks: Arc<NamespaceLocks>,
    pub(crate) write_queues: Arc<WriteQueues>,
    pub(crate) network_usage: Arc<NetworkUsage>,
    /// Operations on quotas by earlier writes of the same batch.
    pub(crate) batch_quota_ops: Vec<Op>,
}

/// The API server. Clones share all state.
#[derive(Clone)]
pub struct ApiServer(pub(crate) Arc<Inner>);

impl ApiServer {
    /// `backend` is the Raft store, or an in-memory one in tests.
    pub fn new(backend: impl ReplicatedStore, options: Options) -> Self {
        let store = backend.store().clone();
        let clock = &options.clock;
        let random = Arc::clone(&options.random);
        let outbound =
            outbound::Client::new(store.clone(), clock.clone(), random, options.outbound.clone());
        let flow_control = FlowControl::new(&store, options.requests_in_flight, clock.clone());
        let watches = watch::limiter(options.max_watches);
        Self(Arc::new(Inner {
            backend: Arc::new(backend),
            options,
            policies: Arc::new(Policies::new(&store)),
            aggregation: Arc::default(),
            webhook_failures: Arc::default(),
            kinds: Arc::new(KindCache::new(&store)),
            outbound: Arc::new(outbound),
            history: Arc::default(),
            watches,
            flow_control: Arc::new(flow_control),
            quota_locks: Arc::default(),
            write_queues: Arc::default(),
            network_usage: Arc::default(),
            batch_quota_ops: Vec::new(),
        }))
    }

    /// The same server with another backend, used for the writes of a batch. The store must be the
    /// same.
    pub(crate) fn with_backend(&self, backend: impl ReplicatedStore, charged: Vec<Op>) -> Self {
        Self(Arc::new(Inner {
            backend: Arc::new(backend),
            batch_quota_ops: charged,
            ..Inner::clone(&self.0)
        }))
    }

    /// The local store.
    pub fn store(&self) -> &Store {
        self.0.backend.store()
    }

    /// The kinds that this replica currently serves.
    pub fn kinds(&self) -> Kinds {
        self.0.kinds.current()
    }

    /// Waits for a flow control seat, or fails with 429. The seat is `None` for an exempt request.
    /// `page_size` is a list's limit.
    pub async fn acquire_seat(
        &self,
        context: &Context,
        verb: &str,
        path: &str,
        target: Option<&Target>,
        page_size: Option<u64>,
    ) -> (Classification, Result<Option<Seat>, Status>) {
        self.0.flow_control.acquire(context, verb, path, target, page_size).await
    }

    /// Sends a request to an extension, and returns the head of its response. The URI must be a
    /// path.
    pub async fn exchange(
        &self,
        peer: &Peer,
        request: Request<outbound::Body>,
    ) -> Result<Response<Incoming>, outbound::ExchangeError> {
        self.0.outbound.exchange(peer, request).await
    }

    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The write path, on the current state of the local store.
    pub(crate) fn registry(&self) -> Registry {
        let options = self.options();
        Registry::new(self.store().snapshot(), self.now_unix_ms(), Arc::clone(&options.random))
            .with_service_ranges(options.service_ranges.clone())
    }

    pub(crate) fn backend(&self) -> &dyn ReplicatedStore {
        &*self.0.backend
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.0.options.clock.unix_ms()
    }
}
