//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns rustls's provider for `ring`, which Kontiki also uses for tokens and encryption at rest.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but is otherwise supported")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
