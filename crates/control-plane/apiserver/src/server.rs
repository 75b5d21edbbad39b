//! [`ApiServer`], the handle that REST and gRPC share, and its options. The verbs are in `verbs/`.

use std::sync::{Arc, OnceLock};

use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::concurrency::Places;
use kontiki_base::limits::REQUESTS_IN_FLIGHT;
use kontiki_base::random::{Random, SystemRandom};
use kontiki_registry::{Registry, ServiceRanges};
use kontiki_replication::ReplicatedStore;
use kontiki_state::{Op, Store};

use crate::admission::resource_quota::Turns;
use crate::aggregation::Aggregation;
use crate::audit::Auditor;
use crate::authn::{OidcIssuers, Tokens};
use crate::authz::Policies;
use crate::components::{Components, NoComponents};
use crate::fairness::Fairness;
use crate::history::History;
use crate::kinds::Served;
use crate::outbound::{OutboundOptions, Pool};
use crate::service_accounts::TokenIssuer;
use crate::tunnel::{NoNodes, NodeLiveness, NodeTunnel};
use crate::verbs::watch;

/// What a server is made with.
#[derive(Clone)]
pub struct Options {
    /// Bearer tokens that are accepted; reloadable.
    pub tokens: Arc<Tokens>,
    /// OIDC providers whose tokens are accepted; reloadable.
    pub oidc: Arc<OidcIssuers>,
    /// Issues and reads the tokens of ServiceAccounts.
    pub issuer: Arc<TokenIssuer>,
    /// The way to nodes' agents.
    pub node_tunnel: Arc<dyn NodeTunnel>,
    /// When nodes were last heard of.
    pub liveness: Arc<dyn NodeLiveness>,
    /// The health of the control plane's components, for `kubectl get componentstatuses`.
    pub components: Arc<dyn Components>,
    /// The way to webhooks and aggregated API servers.
    pub outbound: OutboundOptions,
    /// Time.
    pub clock: SharedClock,
    /// Randomness, for generated names and addresses.
    pub random: Arc<dyn Random>,
    pub service_ranges: ServiceRanges,
    /// Requests that are served simultaneously through REST and gRPC, not counting those that are exempt from flow control.
    pub requests_in_flight: u32,
    /// Services may name addresses of their own (upstream: unless `DenyServiceExternalIPs` is on).
    pub allow_service_external_ips: bool,
    /// Records requests; none for no audit log.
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
            allow_service_external_ips: false,
            auditor: None,
        }
    }
}

pub(crate) struct Inner {
    pub(crate) backend: Arc<dyn ReplicatedStore>,
    pub(crate) options: Options,
    /// Roles and bindings, by subject.
    pub(crate) policies: Arc<Policies>,
    /// What is known of aggregated API servers.
    pub(crate) aggregation: Arc<Aggregation>,
    /// The kinds, as the store defines them.
    pub(crate) served: Arc<Served>,
    /// Connections to extensions.
    pub(crate) outbound: Arc<Pool>,
    /// Snapshots of lists that have further pages.
    pub(crate) history: History,
    /// Places for watches on this replica.
    pub(crate) watches: Arc<Places>,
    /// Flow control; created for the first request.
    pub(crate) fairness: OnceLock<Arc<Fairness>>,
    /// Orders this replica's writes that change the usage of the same quotas.
    pub(crate) quota_turns: Arc<Turns>,
    /// Operations on quotas by earlier writes of the same batch.
    pub(crate) charged: Vec<Op>,
}

/// The API server.
#[derive(Clone)]
pub struct ApiServer(pub(crate) Arc<Inner>);

impl ApiServer {
    /// A server over a store: a `Consensus`, or a test's backend.
    pub fn new(backend: impl ReplicatedStore, options: Options) -> Self {
        let backend = Arc::new(backend);
        let policies = Arc::new(Policies::new(backend.store()));
        let served = Arc::new(Served::new(backend.store()));
        Self(Arc::new(Inner {
            backend,
            options,
            policies,
            aggregation: Arc::default(),
            served,
            outbound: Arc::default(),
            history: History::default(),
            watches: watch::places(),
            fairness: OnceLock::new(),
            quota_turns: Arc::default(),
            charged: Vec::new(),
        }))
    }

    /// The same server with another backend, used for the writes of a batch. The store must be the same.
    pub(crate) fn over(&self, backend: impl ReplicatedStore, charged: Vec<Op>) -> Self {
        Self(Arc::new(Inner {
            backend: Arc::new(backend),
            options: self.options().clone(),
            policies: Arc::clone(&self.0.policies),
            served: Arc::clone(&self.0.served),
            aggregation: Arc::clone(&self.0.aggregation),
            outbound: self.0.outbound.clone(),
            history: History::default(),
            watches: Arc::clone(&self.0.watches),
            fairness: OnceLock::new(),
            quota_turns: Arc::clone(&self.0.quota_turns),
            charged,
        }))
    }

    /// The local store.
    pub fn store(&self) -> &Store {
        self.0.backend.store()
    }

    /// The options it was made with.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The write path, on the current state of the local store.
    pub(crate) fn registry(&self) -> Registry {
        let options = self.options();
        Registry::new(
            self.store().snapshot(),
            self.now_unix_ms(),
            Arc::clone(&options.random),
        )
        .with_service_ranges(options.service_ranges.clone())
    }

    pub(crate) fn backend(&self) -> &dyn ReplicatedStore {
        &*self.0.backend
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.0.options.clock.unix_ms()
    }
}
