//! Obtains and renews the certificates of Ingresses and Gateways, on the leader.
//!
//! ```text
//! Ingresses, Gateways ─▶ requests ─▶ scheduler ─▶ acme or local ─▶ secret
//!                                        ▲          │    └─▶ ConfigMap of challenges ─▶ proxies
//!                                        └─ ledger ◀┘
//! ```
//!
//! The issuer is level-triggered: each pass compares the requested Secrets with the stored ones.
//! Everything that a new leader needs is in the store. The issuer never deletes a Secret. It only
//! replaces a certificate that it has written itself, or that it may take over (see `takeover`).
//!
//! This crate does not issue the cluster's internal certificates (see `kontiki-pki`), and does not
//! answer challenges, which the proxies do.

mod acme;
mod changes;
mod cluster;
mod ledger;
mod local;
mod ownership;
mod requests;
mod scheduler;
mod secret;
mod selection;
mod takeover;
#[cfg(test)]
#[cfg(system_tests)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

pub use self::cluster::{Cluster, Event};

/// The namespace of the issuer's own objects.
const SYSTEM_NAMESPACE: &str = kontiki_settings::NAMESPACE;

/// Runs the issuer until the future is dropped. If `local_by_default` is set and the cluster
/// settings name no issuer, the local CA signs stand-in certificates for missing Secrets.
pub async fn run(cluster: Cluster, local_by_default: bool) -> Infallible {
    let network = acme::Network::system();
    scheduler::run(Arc::new(Context::new(cluster, network)), local_by_default).await
}

/// What all jobs share.
struct Context {
    cluster: Cluster,
    network: acme::Network,
    /// Held while one of the issuer's own objects is read and written, so that concurrent jobs do
    /// not conflict.
    own_objects: tokio::sync::Mutex<()>,
    /// Held while an account is registered, so that the first orders do not each create one.
    registration: tokio::sync::Mutex<()>,
}

impl Context {
    fn new(cluster: Cluster, network: acme::Network) -> Self {
        Self { cluster, network, own_objects: Default::default(), registration: Default::default() }
    }
}

/// Why a certificate was not obtained or stored.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to write {object}: {cause}")]
    Write { object: String, cause: String },
    #[error(
        "the Secret {SYSTEM_NAMESPACE}/{name} is unusable: {cause}. Delete the Secret, and \
         Kontiki creates a new one."
    )]
    OwnSecret { name: String, cause: String },
    #[error("failed to create a key or a certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("invalid setting acme-ca-bundle: {0}")]
    Bundle(kontiki_outbound::InvalidCaBundle),
    #[error("the request to the ACME server failed: {0}")]
    Unreachable(String),
    #[error("the ACME server refused the order: {0}")]
    Refused(String),
    #[error(
        "the ACME server could not validate {}. Check that the name resolves to this cluster and \
         that port 80 is open. The server says: {detail}", hosts[0]
    )]
    Validation { hosts: Vec<String>, detail: String },
    #[error("the ACME server's response is unusable: {0}")]
    InvalidResponse(&'static str),
    #[error("the new certificate is unusable: {0}")]
    Certificate(#[from] kontiki_routes::certificate::Error),
    #[error("the ACME server did not complete the order in time")]
    Timeout,
}

/// Whether a namespace that already uses `n_held` units of a shared limit may take one of the
/// `n_free` remaining units. A namespace can get up to three quarters of what the other namespaces
/// leave. It always gets its first unit while any unit is free.
fn is_within_share(n_held: usize, n_free: usize) -> bool {
    n_held < 3 * n_free
}

/// A short digest of some texts, for names and keys.
fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
        hasher.update([0]);
    }
    hex::encode(&hasher.finalize()[..12])
}

/// Derives a number below 1,000 from a digest. It serves as jitter that is the same on every
/// leader.
fn thousandths(digest: &str) -> u64 {
    digest.bytes().fold(0, |sum, byte| (sum * 31 + u64::from(byte)) % 1000)
}
