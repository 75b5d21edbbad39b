//! Load balancing: picks a backend by weight, and one of its endpoints round-robin.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_routes::{Backend, Port};

use crate::pool::{Endpoint, Identity};

/// The number of random picks before all endpoints are searched in order.
const MAX_RANDOM_PICKS: usize = 8;

/// The ready endpoints of one port of a Service.
#[derive(Debug, Default)]
pub struct Endpoints {
    pub ready: Vec<SocketAddr>,
    /// The addresses in `ready` that belong to pods on this machine in the Service's namespace.
    /// Connections to all other addresses are subject to NetworkPolicies, because an EndpointSlice
    /// can list any address.
    pub local: HashSet<SocketAddr>,
    /// Whether the endpoints speak HTTP/2 without TLS (`appProtocol: kubernetes.io/h2c`).
    pub is_h2c: bool,
    /// Whether the port's protocol is UDP. `new` assumes that it is not.
    pub is_udp: bool,
    cursor: AtomicUsize,
    /// The state of each address in `ready`, once `attach` has been called.
    attached: Vec<Arc<Endpoint>>,
}

impl Endpoints {
    /// The round-robin starts at a random endpoint.
    pub fn new(ready: Vec<SocketAddr>, is_h2c: bool) -> Self {
        let cursor = SystemRandom.below(ready.len() as u64) as usize;
        Self {
            ready,
            local: HashSet::new(),
            is_h2c,
            is_udp: false,
            cursor: AtomicUsize::new(cursor),
            attached: Vec::new(),
        }
    }

    pub(crate) fn attach(&mut self, state_of: impl FnMut((SocketAddr, Identity)) -> Arc<Endpoint>) {
        let identity =
            |address| if self.local.contains(address) { Identity::Node } else { Identity::Proxy };
        self.attached = self.ready.iter().map(|it| (*it, identity(it))).map(state_of).collect();
    }

    pub(crate) fn find(&self, address: SocketAddr) -> Option<&Arc<Endpoint>> {
        self.attached.iter().find(|endpoint| endpoint.address == address)
    }

    /// Picks an endpoint that is not in `tried`. An ejected endpoint is only picked when its next
    /// trial is due, or if no other endpoint is left.
    pub(crate) fn next(&self, tried: &[SocketAddr]) -> Option<&Arc<Endpoint>> {
        let n_ready = self.attached.len();
        if n_ready == 0 {
            return None;
        }
        let turn = tried.is_empty().then(|| self.cursor.fetch_add(1, Ordering::Relaxed) % n_ready);
        // If the endpoint in turn is unusable, try random ones, because its neighbours in the list
        // are likely to be on the same machine.
        let random = || SystemRandom.below(n_ready as u64) as usize;
        let mut candidates = turn
            .into_iter()
            .chain(std::iter::repeat_with(random).take(MAX_RANDOM_PICKS))
            .chain(0..n_ready)
            .map(|idx| &self.attached[idx])
            .filter(|endpoint| !tried.contains(&endpoint.address))
            .peekable();
        let first = *candidates.peek()?;
        Some(candidates.find(|endpoint| endpoint.admits_request()).unwrap_or(first))
    }
}

/// The endpoints of all existing Service ports, by namespace, Service name and port.
#[derive(Debug, Default)]
pub struct Backends(HashMap<String, HashMap<String, Ports>>);

type Ports = HashMap<Port, Arc<Endpoints>>;

impl Backends {
    pub fn insert(&mut self, backend: &Backend, endpoints: Endpoints) {
        let services = self.0.entry(backend.namespace.clone()).or_default();
        let ports = services.entry(backend.service.clone()).or_default();
        ports.insert(backend.port.clone(), Arc::new(endpoints));
    }

    /// The endpoints of a backend; `None` if its Service or port does not exist.
    pub(crate) fn get(&self, backend: &Backend) -> Option<Arc<Endpoints>> {
        self.0.get(&backend.namespace)?.get(&backend.service)?.get(&backend.port).cloned()
    }

    /// All endpoint lists, for modification. Panics if a result of `get` is still in use.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Endpoints> {
        self.0
            .values_mut()
            .flat_map(HashMap::values_mut)
            .flat_map(HashMap::values_mut)
            .map(|endpoints| Arc::get_mut(endpoints).expect("no request uses new backends"))
    }
}

/// Picks a backend at random, in proportion to its weight. `None` if all weights are 0.
pub(crate) fn choose(backends: &[Backend]) -> Option<&Backend> {
    let total: u64 = backends.iter().map(|it| u64::from(it.weight)).sum();
    let mut remaining = if backends.len() > 1 { SystemRandom.below(total) } else { 0 };
    backends.iter().filter(|it| it.weight > 0).find(|backend| {
        let is_chosen = remaining < u64::from(backend.weight);
        remaining = remaining.saturating_sub(u64::from(backend.weight));
        is_chosen
    })
}
