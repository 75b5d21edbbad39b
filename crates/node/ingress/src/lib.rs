//! The HTTP proxy of a node: accepts requests for Ingresses and HTTPRoutes and forwards them to
//! pods.
//!
//! ```text
//!  client ─▶ listener (port 80, 443) ─▶ TLS by SNI ─▶ table: host, path ─▶ policy ─▶ filters ─▶ a ready endpoint
//! ```
//! Routes, endpoints and certificates are each swapped atomically. A request uses the ones that are
//! current when it arrives, and open connections are not affected.
//!
//! This crate does not read Kubernetes objects (`kontiki-routes` does), and does not decide which
//! nodes serve which routes.

mod access;
mod affinity;
mod balance;
mod body;
mod cors;
mod filters;
mod forward;
mod listener;
mod origin;
mod pool;
mod redirects;
mod response;
mod tls;
mod tunnel;
mod upstream;
mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
pub use balance::{Backends, Endpoints};
use ipnet::IpNet;
use kontiki_routes::{Certificate, Table};
pub use listener::serve;
pub use tls::CertificateError;

use self::access::{Limiter, PasswordChecker};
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
    trusted_proxies: Vec<IpNet>,
    limiter: Limiter,
    passwords: PasswordChecker,
}

impl Proxy {
    /// Creates a proxy that trusts the `X-Forwarded-*` headers of clients in `trusted_proxies`.
    pub fn new(trusted_proxies: Vec<IpNet>) -> Self {
        Self(Arc::new(Shared { trusted_proxies, ..Shared::default() }))
    }

    /// Sets the certificate for clients that name no host, or a host that has no certificate. After
    /// an error, the previous certificate remains in use.
    pub fn set_default_certificate(
        &self,
        chain_pem: &[u8],
        key_pem: &[u8],
    ) -> Result<(), CertificateError> {
        self.0.certificates.set_default(chain_pem, key_pem)
    }

    /// Replaces the routes for future requests.
    pub fn set_routes(&self, table: Table) {
        self.0.table.store(Arc::new(table));
    }

    /// Replaces the endpoints for future requests. Idle connections to removed endpoints are
    /// closed.
    pub fn set_backends(&self, backends: Backends) {
        let backends = Arc::new(backends);
        self.0.backends.store(Arc::clone(&backends));
        self.0.pool.retain(&backends);
    }

    /// Replaces the certificates, by the names of their Secrets. If one is invalid, a warning is
    /// logged and the previous one remains in use.
    pub fn set_certificates(&self, certificates: BTreeMap<String, Certificate>) {
        self.0.certificates.set(certificates);
    }
}

#[cfg(test)]
mod tests;
