//! A node's TLS identity, which the agent uses. Renewing the node's certificate replaces it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;

#[derive(Clone)]
pub struct TlsConfig {
    /// The CA bundle that server certificates are verified against.
    pub ca_pem: Bytes,
    pub cert_pem: Bytes,
    pub key_pem: Bytes,
    /// The name to verify in server certificates, such as `kubernetes`.
    pub server_name: String,
}

/// The agent's TLS identity. It can be renewed at run time, which affects new connections only.
#[derive(Clone)]
pub struct Identity(Arc<Shared>);

struct Shared {
    tls: RwLock<Arc<TlsConfig>>,
    published: watch::Sender<String>,
}

impl From<TlsConfig> for Identity {
    fn from(tls: TlsConfig) -> Self {
        Self(Arc::new(Shared {
            tls: RwLock::new(Arc::new(tls)),
            published: watch::Sender::default(),
        }))
    }
}

impl Identity {
    pub fn tls(&self) -> Arc<TlsConfig> {
        self.0.tls.read().clone()
    }

    pub fn renew(&self, tls: TlsConfig) {
        *self.0.tls.write() = Arc::new(tls);
    }

    /// The hex SHA-256 of the CA bundle that the cluster has published; empty until it is known.
    pub fn published(&self) -> watch::Receiver<String> {
        self.0.published.subscribe()
    }

    /// Records the digest that a replica has sent.
    pub fn publish(&self, ca_digest: &str) {
        self.0.published.send_if_modified(|existing| {
            let changed = existing != ca_digest;
            if changed {
                ca_digest.clone_into(existing);
            }
            changed
        });
    }
}
