//! Encrypts single records with AES-256-GCM. Every record has its own key, derived from a key of
//! the keyring and a random salt that is stored with the record. So a nonce is never used twice
//! with the same key, however many records are written and however often the replica restarts, and
//! no counter has to be kept.
//!
//! ```text
//! id of the keyring's key (8) · salt (24) · ciphertext · tag (16)
//! ```
//! The location of a record (its key in the database or its index in the log) is authenticated as
//! associated data, so a record that was moved cannot be decrypted.

use std::fmt;

use kontiki_base::clock::Clock;
use kontiki_base::random::Random;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{digest, hkdf};

const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 24;
pub(super) const SECRET_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// Context string of the key derivation. It is part of the on-disk format.
const PURPOSE: &[u8] = b"kontiki sealed record 1";
/// Constant, because every derived key encrypts only one record.
const NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];

/// Identifies a key by the beginning of its SHA-256, so that a wrong key cannot have the right id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; ID_BYTES]);

impl KeyId {
    fn from_secret(secret: &[u8; SECRET_BYTES]) -> Self {
        let digest = digest::digest(&digest::SHA256, secret);
        let mut id = [0; ID_BYTES];
        id.copy_from_slice(&digest.as_ref()[..ID_BYTES]);
        Self(id)
    }

    /// The id of the key that encrypted a record.
    pub(crate) fn from_ciphertext(encrypted: &[u8]) -> Option<Self> {
        let (id, _) = encrypted.split_first_chunk::<ID_BYTES>()?;
        Some(Self(*id))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A key of the keyring. Its debug output only contains its id.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct DataKey {
    pub(super) id: KeyId,
    pub(super) created_unix_ms: u64,
    secret: [u8; SECRET_BYTES],
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.id)
    }
}

impl DataKey {
    pub(super) fn new(secret: [u8; SECRET_BYTES], created_unix_ms: u64) -> Self {
        let id = KeyId::from_secret(&secret);
        Self { id, created_unix_ms, secret }
    }

    pub(super) fn generate(random: &dyn Random, clock: &dyn Clock) -> Self {
        Self::new(random_bytes(random), clock.unix_ms())
    }

    pub(super) fn secret_hex(&self) -> String {
        hex::encode(self.secret)
    }

    /// Encrypts a record and appends it to `out`.
    pub(super) fn encrypt(&self, random: &dyn Random, aad: &[u8], plain: &[u8], out: &mut Vec<u8>) {
        let salt: [u8; SALT_BYTES] = random_bytes(random);
        out.reserve(ID_BYTES + SALT_BYTES + plain.len() + TAG_BYTES);
        out.extend_from_slice(&self.id.0);
        out.extend_from_slice(&salt);
        let start = out.len();
        out.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let tag = self
            .derive(&salt)
            .seal_in_place_separate_tag(nonce, Aad::from(aad), &mut out[start..])
            .expect("a record is far shorter than 64 GiB");
        out.extend_from_slice(tag.as_ref());
    }

    /// Decrypts a record; `None` if the record or its associated data was modified.
    pub(super) fn decrypt(&self, aad: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (_, rest) = encrypted.split_first_chunk::<ID_BYTES>()?;
        let (salt, rest) = rest.split_first_chunk::<SALT_BYTES>()?;
        let mut bytes = rest.to_vec();
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let n_bytes =
            self.derive(salt).open_in_place(nonce, Aad::from(aad), &mut bytes).ok()?.len();
        bytes.truncate(n_bytes);
        Some(bytes)
    }

    fn derive(&self, salt: &[u8; SALT_BYTES]) -> LessSafeKey {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.secret);
        let derived =
            extracted.expand(&[PURPOSE], &AES_256_GCM).expect("HKDF can expand to 32 bytes");
        LessSafeKey::new(UnboundKey::from(derived))
    }
}

fn random_bytes<const N: usize>(random: &dyn Random) -> [u8; N] {
    let mut bytes = [0; N];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.bits().to_be_bytes()[..chunk.len()]);
    }
    bytes
}

pub(super) fn secret_from_hex(text: &str) -> Option<[u8; SECRET_BYTES]> {
    let mut secret = [0; SECRET_BYTES];
    hex::decode_to_slice(text, &mut secret).ok()?;
    Some(secret)
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::SeededRandom;

    use super::*;

    #[test]
    fn decryption_needs_the_same_key_and_associated_data() {
        let random = SeededRandom::new(7);
        let one = DataKey::new([1; 32], 0);
        let two = DataKey::new([2; 32], 0);
        let mut encrypted = Vec::new();
        one.encrypt(&random, b"here", b"a secret", &mut encrypted);
        assert_eq!(KeyId::from_ciphertext(&encrypted), Some(one.id));
        assert_eq!(one.decrypt(b"here", &encrypted).unwrap(), b"a secret");
        assert_eq!(one.decrypt(b"there", &encrypted), None);
        assert_eq!(two.decrypt(b"here", &encrypted), None);
        for bit in ID_BYTES * 8..encrypted.len() * 8 {
            let mut bad = encrypted.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(one.decrypt(b"here", &bad), None, "bit {bit}");
        }
        for cut in 0..encrypted.len() {
            assert_eq!(one.decrypt(b"here", &encrypted[..cut]), None, "cut at {cut}");
        }
        let mut again = Vec::new();
        one.encrypt(&random, b"here", b"a secret", &mut again);
        assert_ne!(encrypted, again, "each encryption must use a new salt");
    }

    #[test]
    fn keys_round_trip_through_hex_and_debug_hides_the_secret() {
        let key = DataKey::new([0xab; 32], 0);
        assert_eq!(secret_from_hex(&key.secret_hex()), Some(key.secret));
        assert_eq!(secret_from_hex("ab"), None);
        assert_eq!(secret_from_hex(&"zz".repeat(32)), None);
        assert!(!format!("{key:?}").contains("abab"));
    }
}
