//! Selects the TLS certificate by the host name that the client asks for (SNI).

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use kontiki_routes::{Certificate, HostMap};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// Certificates by host, replaceable while connections are accepted.
#[derive(Default)]
pub struct Certificates {
    shown: ArcSwap<HostMap<Arc<CertifiedKey>>>,
    /// By Secret, with what each was read from.
    known: Mutex<BTreeMap<String, (Certificate, Arc<CertifiedKey>)>>,
}

impl Certificates {
    /// Replaces all. Handshakes under way and open connections keep what they have.
    pub fn set(&self, wanted: BTreeMap<String, Certificate>) {
        let mut known = self.known.lock();
        let mut before = std::mem::take(&mut *known);
        for (name, certificate) in wanted {
            let (old, old_key) = before.remove(&name).unzip();
            let same = |old: &Certificate| {
                (&old.chain_pem, &old.key_pem) == (&certificate.chain_pem, &certificate.key_pem)
            };
            let key = match old_key {
                Some(key) if old.as_ref().is_some_and(same) => Some(key),
                old_key => match read(&certificate) {
                    Ok(key) => Some(Arc::new(key)),
                    Err(error) => {
                        let kept = old_key.is_some();
                        tracing::warn!(secret = name, error, kept, "a certificate is invalid");
                        old_key
                    }
                },
            };
            if let Some(key) = key {
                known.insert(name, (certificate, key));
            }
        }
        let mut by_age: Vec<_> = known.values().collect();
        by_age.sort_by(|one, two| one.0.created.cmp(&two.0.created));
        let mut shown = HostMap::default();
        for (certificate, key) in by_age {
            for host in &certificate.hosts {
                shown.entry(host, || Arc::clone(key));
            }
        }
        self.shown.store(Arc::new(shown));
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Certificates")
    }
}

impl ResolvesServerCert for Certificates {
    /// None ends the handshake: a client that asks for a host without a certificate learns nothing.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        self.shown.load().find(&name).next().cloned()
    }
}

fn read(certificate: &Certificate) -> Result<CertifiedKey, String> {
    let chain = CertificateDer::pem_slice_iter(certificate.chain_pem.as_bytes());
    let chain: Vec<_> = chain
        .collect::<Result<_, _>>()
        .map_err(|error| format!("tls.crt: {error}"))?;
    if chain.is_empty() {
        return Err("tls.crt holds no certificate".into());
    }
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes())
        .map_err(|error| format!("tls.key: {error}"))?;
    // Fails also when the two do not belong together.
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| error.to_string())
}

fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// TLS 1.2 and 1.3; HTTP/2 for those who know it.
pub fn config(certificates: Arc<Certificates>) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring knows the suites of both versions");
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}
