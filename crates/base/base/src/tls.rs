//! The cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns rustls's provider for `ring`, which Kontiki also uses for tokens and encryption at rest.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but is otherwise supported")]
pub fn provider() -> CryptoProvider {
    use rustls::crypto::ring::{default_provider, kx_group};

    // A client sends a key share for its first group. That is P-384 by default, which `ring`
    // computes many times more slowly than X25519. Thousands of nodes reconnect at once when a
    // replica fails.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..default_provider() }
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    use super::*;

    #[test]
    fn cheapest_key_exchange_is_preferred() {
        let groups = Vec::from_iter(provider().kx_groups.iter().map(|group| group.name()));
        assert_eq!(groups, [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
    }
}
