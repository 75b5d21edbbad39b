//! Load balancing: picks a backend by weight, and one of its endpoints round-robin.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_routes::{Backend, Port};

/// The ready endpoints of one port of a Service.
#[derive(Debug, Default)]
pub struct Endpoints {
    pub ready: Vec<SocketAddr>,
    /// Whether the endpoints speak HTTP/2 without TLS (`appProtocol: kubernetes.io/h2c`).
    pub is_h2c: bool,
    cursor: AtomicUsize,
}

impl Endpoints {
    /// The round-robin starts at a random endpoint.
    pub fn new(ready: Vec<SocketAddr>, is_h2c: bool) -> Self {
        let cursor = SystemRandom.below(ready.len() as u64) as usize;
        Self { ready, is_h2c, cursor: AtomicUsize::new(cursor) }
    }

    pub(crate) fn next(&self) -> Option<SocketAddr> {
        let cursor = self.cursor.fetch_add(1, Ordering::Relaxed);
        let n_ready = self.ready.len();
        (n_ready > 0).then(|| self.ready[cursor % n_ready])
    }
}

/// The endpoints of all existing Service ports, by namespace, Service name and port.
#[derive(Debug, Default)]
pub struct Backends(HashMap<(String, String, Port), Endpoints>);

impl Backends {
    pub fn insert(&mut self, backend: &Backend, endpoints: Endpoints) {
        self.0.insert(key(backend), endpoints);
    }

    /// The endpoints of a backend; `None` if its Service or port does not exist.
    pub(crate) fn get(&self, backend: &Backend) -> Option<&Endpoints> {
        self.0.get(&key(backend))
    }

    pub(crate) fn addresses(&self) -> HashSet<SocketAddr> {
        self.0.values().flat_map(|endpoints| &endpoints.ready).copied().collect()
    }
}

fn key(backend: &Backend) -> (String, String, Port) {
    (backend.namespace.clone(), backend.service.clone(), backend.port.clone())
}

/// Picks a backend at random, in proportion to its weight. `None` if all weights are 0.
pub(crate) fn choose(backends: &[Backend]) -> Option<&Backend> {
    let total: u64 = backends.iter().map(|it| u64::from(it.weight)).sum();
    let mut remaining = SystemRandom.below(total);
    backends.iter().filter(|it| it.weight > 0).find(|backend| {
        let is_chosen = remaining < u64::from(backend.weight);
        remaining = remaining.saturating_sub(u64::from(backend.weight));
        is_chosen
    })
}
