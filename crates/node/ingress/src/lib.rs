//! The HTTP proxy of a node: accepts requests for Ingresses and HTTPRoutes and forwards them to pods.
//!
//! ```text
//!  client ─▶ listener (port 80, 443) ─▶ TLS by SNI ─▶ table: host, path ─▶ filters ─▶ a ready endpoint
//! ```
//! Routes, endpoints and certificates are each swapped atomically. A request uses the ones that are current when it arrives,
//! and open connections are not affected.
//!
//! This crate does not read Kubernetes objects (`kontiki-routes` does), and does not decide which nodes serve which routes.

mod balance;
mod filters;
mod forward;
mod listener;
mod pool;
mod response;
mod tls;
mod tunnel;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
pub use balance::{Backends, Endpoints};
use kontiki_routes::{Certificate, Table};
pub use listener::serve;

use self::pool::ConnectionPool;
use self::tls::Certificates;

/// A handle to the proxy. Clones share their state.
#[derive(Clone, Default)]
pub struct Proxy(Arc<Shared>);

#[derive(Default)]
struct Shared {
    table: ArcSwap<Table>,
    backends: ArcSwap<Backends>,
    certificates: Arc<Certificates>,
    pool: ConnectionPool,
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
        self.0.pool.retain(&backends);
    }

    /// Replaces the certificates, by the names of their Secrets. If one is invalid, a warning is logged and the previous one
    /// remains in use.
    pub fn set_certificates(&self, certificates: BTreeMap<String, Certificate>) {
        self.0.certificates.set(certificates);
    }
}

#[cfg(test)]
mod tests;
