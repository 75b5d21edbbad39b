//! Encryption at rest: objects of the configured resources are encrypted wherever they reach the
//! disk. In memory they are plain.
//!
//! Every replica has its own keys, and replicas exchange plain data over mutual TLS. So they need
//! not agree on keys, and each rotates its keys on its own. Only files are sent encrypted
//! (snapshots and archives), together with the keys that decrypt them.
//!
//! `cipher` encrypts single records, `keyring` manages the keys and their file, and `Encryptor`
//! knows which resources must be encrypted. After a change of the key or the resources,
//! `state::reencrypt` and `log::reencrypt` *migrate* the stale records.

mod cipher;
mod keyring;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cipher::DataKey;
pub use cipher::KeyId;
use keyring::Keyring;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::SystemRandom;
use kontiki_state::resource_set::ResourceSet;
use parking_lot::RwLock;

use crate::{Error, files};

/// File name of the keyring in an archive, and by default in a replica's folder of keys.
pub const KEYRING_FILE: &str = "encryption.keys";
/// Largest size of a keyring file.
const KEYRING_BYTES: usize = 16 << 10;

/// Configuration of encryption at rest.
#[derive(Debug, Clone)]
pub struct EncryptionConfig {
    /// The path of the keyring. It is created if it is missing.
    pub keyring: PathBuf,
    /// The resources to encrypt.
    pub resources: ResourceSet,
}

/// Encrypts and decrypts records. Cheap to clone. Its debug output contains no keys.
#[derive(Clone)]
pub struct Encryptor(Arc<Inner>);

struct Inner {
    resources: ResourceSet,
    /// The file of the keyring; empty if there is none.
    file: PathBuf,
    /// Whether changes are saved to `file`.
    is_persistent: bool,
    ring: RwLock<Ring>,
}

struct Ring {
    keys: Keyring,
    is_migrated: bool,
    /// Counts the events after which the disk may contain stale records: key rotations and received
    /// snapshots.
    epoch: u64,
    /// Number of snapshots that are being received. They need the keys that came with them.
    n_incoming: usize,
}

/// A key of the keyring, without its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyInfo {
    pub id: KeyId,
    pub created_unix_ms: u64,
}

/// Why a record cannot be decrypted, or keys cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CryptoError {
    NoKey(KeyId),
    Damaged(KeyId),
    TooShort,
    TooManyKeys,
}

impl fmt::Debug for Encryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encryptor for {:?}", self.0.resources.to_string())
    }
}

impl Encryptor {
    /// Reads the keyring. If there is none, a new one is created in memory. Call `save` to write
    /// it, once it is clear that no data on disk needs the missing one.
    pub fn open(config: &EncryptionConfig) -> Result<Self, Error> {
        let path = &config.keyring;
        let keys = match files::read(path)? {
            Some(content) => {
                let text = std::str::from_utf8(&content)
                    .map_err(Error::undecodable(path, "not valid UTF-8"))?;
                Keyring::decode(path, text)?
            }
            None => Keyring::new(fresh_key()),
        };
        Ok(Self::new(keys, path, true, config.resources.clone()))
    }

    /// An instance that encrypts nothing.
    pub fn disabled() -> Self {
        Self::in_memory(ResourceSet::NONE)
    }

    /// Uses a new key that is never saved.
    pub(crate) fn in_memory(resources: ResourceSet) -> Self {
        let keys = Keyring::new(fresh_key());
        Self::new(keys, Path::new(""), false, resources)
    }

    /// Uses the keys of an archive, and encrypts the given resources.
    pub(crate) fn from_archive(
        archive: &Path,
        text: Option<&String>,
        resources: ResourceSet,
    ) -> Result<Self, Error> {
        let keys = match text {
            Some(text) => Keyring::decode(archive, text)?,
            None => Keyring::new(fresh_key()),
        };
        Ok(Self::new(keys, archive, false, resources))
    }

    fn new(keys: Keyring, file: &Path, is_persistent: bool, resources: ResourceSet) -> Self {
        let settled = keys.settled.as_ref() == Some(&keys.migration_target(&resources));
        Self(Arc::new(Inner {
            resources,
            file: file.to_owned(),
            is_persistent,
            ring: RwLock::new(Ring { keys, is_migrated: settled, epoch: 0, n_incoming: 0 }),
        }))
    }

    /// Saves the keyring. This must happen before the first record is encrypted with it.
    pub fn save(&self) -> Result<(), Error> {
        self.store(&self.0.ring.read().keys)
    }

    /// The resources that are encrypted.
    pub fn resources(&self) -> &ResourceSet {
        &self.0.resources
    }

    /// Whether all records on disk are encrypted as configured, with the current key.
    pub fn is_migrated(&self) -> bool {
        self.0.ring.read().is_migrated
    }

    /// The number of the rotation that created the current key.
    pub fn rotation(&self) -> u64 {
        self.0.ring.read().keys.rotation
    }

    /// All keys, the current one first.
    pub fn keys(&self) -> Vec<KeyInfo> {
        let ring = self.0.ring.read();
        let info = |key: &DataKey| KeyInfo { id: key.id, created_unix_ms: key.created_unix_ms };
        ring.keys.keys.iter().map(info).collect()
    }

    /// The keyring as text, to be sent along with encrypted files.
    pub fn export(&self) -> String {
        let mut keys = self.0.ring.read().keys.clone();
        keys.settled = None;
        keys.encode()
    }

    /// Encrypts with a new key from now on.
    pub fn rotate(&self, rotation: u64) -> Result<(), Error> {
        self.change(|ring| {
            ring.rotate(fresh_key(), rotation);
            Ok(())
        })
    }

    /// Prepares for files of another replica by adding the keys that came with them. An empty
    /// keyring means that the files are not encrypted. While the returned guard exists, no key is
    /// deleted.
    pub fn add_incoming_keys(&self, keyring: &[u8]) -> Result<IncomingKeysGuard, Error> {
        let from = Path::new("keys that came with a snapshot");
        if keyring.len() > KEYRING_BYTES {
            return Err(Error::damaged(from, "too long"));
        }
        let text =
            std::str::from_utf8(keyring).map_err(Error::undecodable(from, "not valid UTF-8"))?;
        let others = match text {
            "" => Vec::new(),
            text => Keyring::decode(from, text)?.keys,
        };
        self.change(|ring| ring.add(others))?;
        self.0.ring.write().n_incoming += 1;
        Ok(IncomingKeysGuard(self.clone()))
    }

    /// Changes whenever the disk may have received stale records. Read it before a migration, and
    /// pass it to `finish_migration`.
    pub fn epoch(&self) -> u64 {
        self.0.ring.read().epoch
    }

    /// Deletes all keys but the current one, once no record needs them. Does nothing and returns
    /// false if `epoch` has changed since the disk was checked.
    pub fn finish_migration(&self, epoch: u64) -> Result<bool, Error> {
        let mut ring = self.0.ring.write();
        if ring.epoch != epoch || ring.n_incoming > 0 {
            return Ok(false);
        }
        let mut keys = ring.keys.clone();
        keys.finish_migration(&self.0.resources);
        self.store(&keys)?;
        (ring.keys, ring.is_migrated) = (keys, true);
        Ok(true)
    }

    /// Records that a stale record was found.
    pub(crate) fn mark_stale(&self) {
        self.0.ring.write().is_migrated = false;
    }

    /// Encrypts a record and appends it to `out`. It can only be decrypted with the same associated
    /// data, `aad`.
    pub(crate) fn encrypt(&self, aad: &[u8], plain: &[u8], out: &mut Vec<u8>) {
        let ring = self.0.ring.read();
        ring.keys.current_key().encrypt(&SystemRandom, aad, plain, out);
    }

    pub(crate) fn decrypt(&self, aad: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let id = KeyId::from_ciphertext(encrypted).ok_or(CryptoError::TooShort)?;
        let ring = self.0.ring.read();
        let key = ring.keys.find(id).ok_or(CryptoError::NoKey(id))?;
        key.decrypt(aad, encrypted).ok_or(CryptoError::Damaged(id))
    }

    /// Whether a record is encrypted with the current key.
    pub(crate) fn uses_current_key(&self, encrypted: &[u8]) -> bool {
        KeyId::from_ciphertext(encrypted) == Some(self.0.ring.read().keys.current_key().id)
    }

    /// Adds the context that an operator needs to a `CryptoError`.
    pub(crate) fn to_error(&self, error: CryptoError, path: &Path, what: &str) -> Error {
        match error {
            CryptoError::NoKey(key) => Error::KeyMissing {
                path: path.to_owned(),
                what: what.to_owned(),
                key,
                keyring: self.0.file.clone(),
            },
            CryptoError::Damaged(key) => {
                Error::damaged(path, format!("{what} cannot be decrypted with its key {key}"))
            }
            CryptoError::TooShort => Error::damaged(path, format!("{what} is too short")),
            CryptoError::TooManyKeys => {
                Error::damaged(path, format!("more than {} keys in use", keyring::MAX_KEYS))
            }
        }
    }

    fn change(
        &self,
        change: impl FnOnce(&mut Keyring) -> Result<(), CryptoError>,
    ) -> Result<(), Error> {
        let mut ring = self.0.ring.write();
        let mut keys = ring.keys.clone();
        change(&mut keys).map_err(|error| self.to_error(error, &self.0.file, "the keyring"))?;
        self.store(&keys)?;
        (ring.keys, ring.is_migrated) = (keys, false);
        ring.epoch += 1;
        Ok(())
    }

    fn store(&self, keys: &Keyring) -> Result<(), Error> {
        if !self.0.is_persistent {
            return Ok(());
        }
        let path = &self.0.file;
        let content = keys.encode();
        assert!(content.len() <= KEYRING_BYTES, "the keyring exceeds its size limit");
        if let Some(folder) = path.parent() {
            files::make_dir(folder)?;
        }
        files::replace(path, content.as_bytes())
    }
}

/// Prevents the deletion of keys while a snapshot that needs them is being received.
#[must_use]
pub struct IncomingKeysGuard(Encryptor);

impl Drop for IncomingKeysGuard {
    fn drop(&mut self) {
        let mut ring = self.0.0.ring.write();
        ring.n_incoming -= 1;
        // A migration that ran meanwhile has not seen all of the new records.
        ring.epoch += 1;
    }
}

fn fresh_key() -> DataKey {
    DataKey::generate(&SystemRandom, &*SystemClock::shared())
}

#[cfg(test)]
mod tests;
