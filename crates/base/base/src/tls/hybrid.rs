//! The key exchange X25519MLKEM768 of TLS 1.3, as draft-ietf-tls-ecdhe-mlkem specifies it.
//!
//! Both sides' key shares, and the shared secret, are concatenations with ML-KEM's part first:
//!
//! | | ML-KEM-768 | X25519 |
//! |---|---|---|
//! | the client's share | encapsulation key, 1,184 bytes | public key, 32 bytes |
//! | the server's share | ciphertext, 1,088 bytes | public key, 32 bytes |
//! | the secret | 32 bytes | 32 bytes |

use ml_kem::ml_kem_768::{DecapsulationKey, EncapsulationKey};
use ml_kem::{Decapsulate as _, Encapsulate as _, Generate as _, KeyExport as _, TryKeyInit as _};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(super) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let x25519 = X25519.start()?;
        let ml_kem = DecapsulationKey::generate_from_rng(&mut secure_rng());
        let share = [&ml_kem.encapsulation_key().to_bytes()[..], x25519.pub_key()].concat();
        Ok(Box::new(ClientKeys { ml_kem, x25519, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (ml_kem_share, x25519_share) = split(client_share)?;
        let client_key =
            EncapsulationKey::new_from_slice(ml_kem_share).map_err(|_| INVALID_SHARE)?;
        let x25519 = X25519.start_and_complete(x25519_share)?;
        let (ciphertext, ml_kem_secret) = client_key.encapsulate_with_rng(&mut secure_rng());
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &x25519.pub_key].concat(),
            secret: combine(&ml_kem_secret, &x25519.secret),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// The private keys of a client that waits for the server's share.
struct ClientKeys {
    ml_kem: DecapsulationKey,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for ClientKeys {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519_share) = split(server_share)?;
        let ml_kem_secret = self.ml_kem.decapsulate_slice(ciphertext).map_err(|_| INVALID_SHARE)?;
        Ok(combine(&ml_kem_secret, &self.x25519.complete(x25519_share)?))
    }

    /// Also offers the X25519 key alone, which saves a round trip with most servers without ML-KEM.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.x25519.group(), self.x25519.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
        self.x25519.complete(share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        X25519MlKem768.name()
    }
}

#[expect(clippy::disallowed_methods, reason = "keys must not come from a source with a known seed")]
fn secure_rng() -> impl rand::CryptoRng {
    rand::rng()
}

/// Splits a key share into its parts for ML-KEM and X25519.
fn split(share: &[u8]) -> Result<(&[u8], &[u8; X25519_SHARE_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

fn combine(ml_kem_secret: &[u8], x25519_secret: &SharedSecret) -> SharedSecret {
    [ml_kem_secret, x25519_secret.secret_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Variants of a valid share that have the wrong length, or an X25519 key of low order.
    fn damaged(share: &[u8]) -> Vec<Vec<u8>> {
        let (ml_kem, x25519) = split(share).unwrap();
        vec![
            Vec::new(),
            x25519.to_vec(),
            share[1..].to_vec(),
            [&[0], share].concat(),
            [ml_kem, &[0; X25519_SHARE_BYTES]].concat(),
        ]
    }

    #[test]
    fn both_sides_derive_the_same_secret() {
        let client = X25519MlKem768.start().unwrap();
        assert_eq!(client.pub_key().len(), 1216);
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();
        assert_eq!(server.pub_key.len(), 1120);
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes().len(), 64);
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
    }

    #[test]
    fn server_without_ml_kem_can_use_the_x25519_key() {
        let client = X25519MlKem768.start().unwrap();
        let (group, share) = client.hybrid_component().unwrap();
        assert_eq!(group, NamedGroup::X25519);
        let server = X25519.start_and_complete(share).unwrap();
        let secret = client.complete_hybrid_component(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
    }

    #[test]
    fn invalid_shares_are_rejected() {
        let client = X25519MlKem768.start().unwrap();
        let mut client_shares = damaged(client.pub_key());
        // FIPS 203 requires each coefficient of the key to be below the modulus.
        client_shares.push([&[0xff; 2], &client.pub_key()[2..]].concat());
        for share in client_shares {
            assert_eq!(X25519MlKem768.start_and_complete(&share).err(), Some(INVALID_SHARE));
        }
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();
        for share in damaged(&server.pub_key) {
            let client = X25519MlKem768.start().unwrap();
            assert_eq!(client.complete(&share).err(), Some(INVALID_SHARE));
        }
    }
}
