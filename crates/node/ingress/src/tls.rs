//! Selects the TLS certificate by the host name that the client asks for (SNI).

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use kontiki_routes::{Certificate, HostMap};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, ServerSessionMemoryCache};
use rustls::sign::CertifiedKey;

/// The sessions that are kept for clients of TLS 1.2 that do not support tickets.
const MAX_SESSIONS: usize = 4096;

/// Certificates by host, replaceable while connections are accepted.
#[derive(Default)]
pub struct Certificates {
    by_host: ArcSwap<HostMap<Arc<CertifiedKey>>>,
    default: ArcSwapOption<CertifiedKey>,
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
                old_key => {
                    match parse(certificate.chain_pem.as_bytes(), certificate.key_pem.as_bytes()) {
                        Ok(key) => Some(Arc::new(key)),
                        Err(error) => {
                            let kept = old_key.is_some();
                            tracing::warn!(secret = name, %error, kept, "failed to load a TLS certificate");
                            old_key
                        }
                    }
                }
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

    pub fn set_default(&self, chain_pem: &[u8], key_pem: &[u8]) -> Result<(), CertificateError> {
        self.default.store(Some(Arc::new(parse(chain_pem, key_pem)?)));
        Ok(())
    }

    /// The certificate for a lower-case host name, which is empty if the client has named none.
    pub fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let found = self.by_host.load().find(host).next().cloned();
        found.or_else(|| self.default.load_full())
    }

    /// Whether some certificate is specifically for this host, as opposed to all hosts.
    pub fn has_specific(&self, host: &str) -> bool {
        let by_host = self.by_host.load();
        by_host.find(host).count() > by_host.find("").count()
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Certificates")
    }
}

impl ResolvesServerCert for Certificates {
    /// Returning `None` aborts the handshake, so without a default certificate, a client that asks
    /// for an unknown host sees none at all.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        self.find(&name)
    }
}

/// The reason why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("failed to parse the certificate: {0}")]
    Chain(#[source] pem::Error),
    #[error("found no certificate in PEM format")]
    EmptyChain,
    #[error("failed to parse the key: {0}")]
    Key(#[source] pem::Error),
    #[error("the key is unsupported or does not match the certificate: {0}")]
    KeyPair(#[source] rustls::Error),
}

fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<CertifiedKey, CertificateError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(without_bom(chain_pem))
        .collect::<Result<_, _>>()
        .map_err(CertificateError::Chain)?;
    if chain.is_empty() {
        return Err(CertificateError::EmptyChain);
    }
    let key = PrivateKeyDer::from_pem_slice(without_bom(key_pem)).map_err(CertificateError::Key)?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(CertificateError::KeyPair)
}

fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// A server configuration for TLS 1.2 and 1.3 that offers HTTP/2 through ALPN.
pub fn config(certificates: Arc<Certificates>) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3");
    let mut config = builder.with_no_client_auth().with_cert_resolver(certificates);
    // rustls refuses a client whose protocols are all missing here.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    // Tickets let any number of clients resume. Their keys stay in memory, and rotate.
    config.ticketer =
        rustls::crypto::ring::Ticketer::new().expect("the system provides randomness");
    config.send_tls13_tickets = 1;
    config.session_storage = ServerSessionMemoryCache::new(MAX_SESSIONS);
    // Early data can be replayed.
    config.max_early_data_size = 0;
    // The client knows best whether its processor has instructions for AES.
    config.ignore_client_order = false;
    Arc::new(config)
}
