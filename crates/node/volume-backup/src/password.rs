//! The password of a repository, and the keys that are derived from it.

use ring::hmac;
use rustic_core::repofile::MasterKey;
use serde::{Deserialize, Serialize};

/// A repository's password: 256 bits in hexadecimal. The type has no `Debug`, so that it cannot be
/// logged.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Derives the password of the repository at `path`. The result reveals neither the cluster's
    /// secret nor the passwords of other repositories.
    pub fn derive(cluster_secret: &str, path: &str) -> Self {
        Self(hex::encode(derive(cluster_secret, path)))
    }

    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Derives the repository's master key from the password.
    ///
    /// restic generates the master key at random, and stores it in a key file that is protected by
    /// scrypt, to make guessing the password slow. A random password needs no such protection. So
    /// Kontiki derives the key directly, and only restic needs the key file.
    pub(crate) fn master_key(&self) -> MasterKey {
        let mut key = MasterKey::new();
        key.encrypt = derive(&self.0, "encrypt");
        key.mac.k = derive(&self.0, "mac");
        key.mac.r = key.mac.k.split_off(16);
        key
    }
}

fn derive(secret: &str, label: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hmac::sign(&key, label.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from `openssl dgst -sha256 -hmac`. If the derivation changes,
    /// existing backups cannot be opened.
    #[test]
    fn derived_keys_never_change() {
        let password = Password::derive("secret", "volumes/a/shop/db");
        assert_eq!(
            password.expose(),
            "beaefa19898b3a7e3061f7922caf0c61a11fff613ba50249e9366d12036b8862"
        );
        let key = password.master_key();
        assert_eq!(
            hex::encode(key.encrypt),
            "a018121ea2ac5ae586bba1800c4a1ae9660ad6b941f2ab6bec7d9c1d6e42e252"
        );
        assert_eq!(
            hex::encode([key.mac.k, key.mac.r].concat()),
            "9ec67ae74039e653fa71890d0804687543bb045ebc6433b8a87cc942a9fcd565"
        );
    }
}
