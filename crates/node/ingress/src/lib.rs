//! The HTTP proxy of a node: accepts requests for Ingresses and HTTPRoutes and forwards them to pods.
//!
//! ```text
//!  client ─▶ listener (port 80, 443) ─▶ TLS by name ─▶ table: host, path ─▶ filters ─▶ a ready endpoint
//! ```
//! Routes, endpoints and certificates are replaced as wholes while requests run: each request takes what is there when it
//! comes, and no connection notices.
//!
//! Deliberately absent: Kubernetes' objects (`kontiki-routes` reads them) and the decision who is served where.

mod answer;
mod balance;
mod filters;
mod forward;
mod listener;
mod tls;
mod tunnel;
mod upstream;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
pub use balance::{Backends, Endpoints};
use kontiki_routes::{Certificate, Table};
pub use listener::serve;

use self::tls::Certificates;
use self::upstream::Upstreams;

/// The proxy; cloning gives another handle.
#[derive(Clone, Default)]
pub struct Proxy(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: ArcSwap<Table>,
    backends: ArcSwap<Backends>,
    certificates: Arc<Certificates>,
    upstreams: Upstreams,
}

impl Proxy {
    /// Replaces the routes for future requests.
    pub fn set_routes(&self, table: Table) {
        self.0.table.store(Arc::new(table));
    }

    /// Replaces the endpoints for future requests. Idle connections to removed endpoints are closed.
    pub fn set_backends(&self, backends: Backends) {
        let backends = Arc::new(backends);
        self.0.backends.store(Arc::clone(&backends));
        self.0.upstreams.retain(&backends);
    }

    /// Replaces the certificates, by the names of their Secrets. If one is invalid, a warning is logged and the previous one
    /// remains in use.
    pub fn set_certificates(&self, certificates: BTreeMap<String, Certificate>) {
        self.0.certificates.set(certificates);
    }
}

#[cfg(test)]
mod tests;
