//! The endpoints of a backend, and the choice of the next one.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_routes::{Backend, Port};

/// The ready endpoints of one port of a Service.
#[derive(Debug, Default)]
pub struct Endpoints {
    /// Addresses of pods.
    pub ready: Vec<SocketAddr>,
    /// They speak HTTP/2 without TLS (`appProtocol: kubernetes.io/h2c`).
    pub is_h2c: bool,
    turn: AtomicUsize,
}

impl Endpoints {
    /// Endpoints that take turns.
    pub fn new(ready: Vec<SocketAddr>, is_h2c: bool) -> Self {
        let turn = SystemRandom.below(ready.len() as u64) as usize;
        Self {
            ready,
            is_h2c,
            turn: AtomicUsize::new(turn),
        }
    }

    /// The next one.
    pub(crate) fn next(&self) -> Option<SocketAddr> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let n_ready = self.ready.len();
        (n_ready > 0).then(|| self.ready[turn % n_ready])
    }
}

/// Ports of Services that exist, by the backends that name them.
#[derive(Debug, Default)]
pub struct Backends(HashMap<(String, String, Port), Endpoints>);

impl Backends {
    /// Adds a port of a Service.
    pub fn insert(&mut self, backend: &Backend, endpoints: Endpoints) {
        self.0.insert(key(backend), endpoints);
    }

    /// The endpoints of a backend; `None` if its Service or port does not exist.
    pub(crate) fn get(&self, backend: &Backend) -> Option<&Endpoints> {
        self.0.get(&key(backend))
    }

    /// All addresses.
    pub(crate) fn addresses(&self) -> HashSet<SocketAddr> {
        let ready = self.0.values().flat_map(|endpoints| &endpoints.ready);
        ready.copied().collect()
    }
}

fn key(backend: &Backend) -> (String, String, Port) {
    (
        backend.namespace.clone(),
        backend.service.clone(),
        backend.port.clone(),
    )
}

/// One of a rule's backends, by weight; none when nobody has any.
pub(crate) fn choose(backends: &[Backend]) -> Option<&Backend> {
    let total: u64 = backends.iter().map(|it| u64::from(it.weight)).sum();
    let mut drawn = SystemRandom.below(total);
    backends.iter().filter(|it| it.weight > 0).find(|backend| {
        let is_drawn = drawn < u64::from(backend.weight);
        drawn = drawn.saturating_sub(u64::from(backend.weight));
        is_drawn
    })
}
