//! The cryptography of all TLS connections.

mod hybrid;

use rustls::crypto::CryptoProvider;

/// Returns rustls's provider for `ring`, with the key exchange X25519MLKEM768 as its first choice.
///
/// Browsers and current Go programs send a key share for that group. Without it, rustls would ask
/// them to start again with P-384, which costs a round trip and several times the CPU time.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, which is added here")]
pub fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.insert(0, &hybrid::X25519MlKem768);
    provider
}
