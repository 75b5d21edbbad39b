//! Selects the TLS certificate by the host name that the client asks for (SNI).

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use kontiki_routes::{Certificate, HostMap};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// Certificates by host, replaceable while connections are accepted.
#[derive(Default)]
pub struct Certificates {
    by_host: ArcSwap<HostMap<Arc<CertifiedKey>>>,
    /// The parsed certificates with their sources, by Secret.
    by_secret: Mutex<BTreeMap<String, (Certificate, Arc<CertifiedKey>)>>,
}

impl Certificates {
    /// Replaces all certificates. Handshakes in progress and open connections are not affected.
    pub fn set(&self, certificates: BTreeMap<String, Certificate>) {
        let mut by_secret = self.by_secret.lock();
        let mut previous = std::mem::take(&mut *by_secret);
        for (name, certificate) in certificates {
            let (old, old_key) = previous.remove(&name).unzip();
            let is_unchanged = |old: &Certificate| {
                (&old.chain_pem, &old.key_pem) == (&certificate.chain_pem, &certificate.key_pem)
            };
            let key = match old_key {
                Some(key) if old.as_ref().is_some_and(is_unchanged) => Some(key),
                old_key => match parse(&certificate) {
                    Ok(key) => Some(Arc::new(key)),
                    Err(error) => {
                        let kept = old_key.is_some();
                        tracing::warn!(secret = name, %error, kept, "failed to load a TLS certificate");
                        old_key
                    }
                },
            };
            if let Some(key) = key {
                by_secret.insert(name, (certificate, key));
            }
        }
        let mut by_age: Vec<_> = by_secret.values().collect();
        by_age.sort_by(|one, two| one.0.created.cmp(&two.0.created));
        let mut by_host = HostMap::default();
        for (certificate, key) in by_age {
            for host in &certificate.hosts {
                by_host.entry(host, || Arc::clone(key));
            }
        }
        self.by_host.store(Arc::new(by_host));
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Certificates")
    }
}

impl ResolvesServerCert for Certificates {
    /// Returning `None` aborts the handshake, so a client that asks for an unknown host sees no certificate at all.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        self.by_host.load().find(&name).next().cloned()
    }
}

/// The reason why a Secret's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to parse tls.crt: {0}")]
    Chain(#[source] pem::Error),
    #[error("tls.crt contains no certificate")]
    EmptyChain,
    #[error("failed to parse tls.key: {0}")]
    Key(#[source] pem::Error),
    #[error("tls.key is unsupported or does not match tls.crt: {0}")]
    KeyPair(#[source] rustls::Error),
}

fn parse(certificate: &Certificate) -> Result<CertifiedKey, Error> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate.chain_pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(Error::Chain)?;
    if chain.is_empty() {
        return Err(Error::EmptyChain);
    }
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).map_err(Error::Key)?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(Error::KeyPair)
}

fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// A server configuration for TLS 1.2 and 1.3 that offers HTTP/2 through ALPN.
pub fn config(certificates: Arc<Certificates>) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3");
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}
