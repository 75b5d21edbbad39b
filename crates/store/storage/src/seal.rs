//! Encryption at rest ("sealing"): objects of the configured resources are encrypted wherever they reach the disk. In memory
//! they are plain.
//!
//! Every replica has its own keys, and replicas exchange plain data over mutual TLS. So they need not agree on keys, and each
//! rotates its keys on its own. Only files are sent encrypted (snapshots and archives), together with the keys that open them.
//!
//! `cipher` encrypts single records, `keyring` manages the keys and their file, and `Sealer` knows which resources must be
//! encrypted and whether the disk complies. `state/seal.rs` and `log/seal.rs` rewrite records that do not.

mod cipher;
mod keyring;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use cipher::KeyId;
use cipher::SealingKey;
use keyring::Keyring;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::SystemRandom;
use kontiki_state::resource_set::Resources;
use parking_lot::RwLock;

use crate::{Error, files};

/// File name of the keyring in an archive, and by default in a replica's folder of keys.
pub const KEYRING: &str = "encryption.keys";
/// Largest size of a keyring file.
const KEYRING_BYTES: usize = 16 << 10;

/// Configuration of encryption at rest.
#[derive(Debug, Clone)]
pub struct Sealing {
    /// The file of its keys; made when missing.
    pub keyring: PathBuf,
    /// What is sealed.
    pub resources: Resources,
}

/// Encrypts and decrypts records. Cheap to clone. Its debug output contains no keys.
#[derive(Clone)]
pub struct Sealer(Arc<Inner>);

struct Inner {
    resources: Resources,
    /// The file of the keyring; empty if there is none.
    file: PathBuf,
    /// Whether changes are written there.
    writes: bool,
    ring: RwLock<Ring>,
}

struct Ring {
    keys: Keyring,
    settled: bool,
    /// Counts the events after which the disk may contain records that do not comply: key rotations and received snapshots.
    epoch: u64,
    /// Number of snapshots that are being received. They need the keys that came with them.
    arriving: usize,
}

/// A key of the keyring, without its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyInfo {
    /// Its name.
    pub id: KeyId,
    /// When it was made, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
}

/// Why a record cannot be decrypted, or keys cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoKey(KeyId),
    Damaged(KeyId),
    TooShort,
    TooManyKeys,
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealer of {:?}", self.0.resources.to_string())
    }
}

impl Sealer {
    /// Reads the keyring. If there is none, a new one is created in memory. Call `save` to write it, once it is clear that no
    /// data on disk needs the missing one.
    pub fn open(sealing: &Sealing) -> Result<Self, Error> {
        let path = &sealing.keyring;
        let keys = match files::read(path)? {
            Some(content) => {
                let text = String::from_utf8(content)
                    .map_err(|_| Error::damaged(path, "not a keyring's text"))?;
                Keyring::decode(path, &text)?
            }
            None => Keyring::new(fresh_key()),
        };
        Ok(Self::of(keys, path, true, sealing.resources.clone()))
    }

    /// Seals nothing, opens nothing.
    pub fn off() -> Self {
        Self::in_memory(Resources::NONE)
    }

    /// With a key that is never written anywhere.
    pub(crate) fn in_memory(resources: Resources) -> Self {
        let keys = Keyring::new(fresh_key());
        Self::of(keys, Path::new(""), false, resources)
    }

    /// Uses the keys of an archive, and encrypts the given resources.
    pub(crate) fn of_archive(
        archive: &Path,
        text: Option<&String>,
        resources: Resources,
    ) -> Result<Self, Error> {
        let keys = match text {
            Some(text) => Keyring::decode(archive, text)?,
            None => Keyring::new(fresh_key()),
        };
        Ok(Self::of(keys, archive, false, resources))
    }

    fn of(keys: Keyring, file: &Path, writes: bool, resources: Resources) -> Self {
        let settled = keys.settled.as_ref() == Some(&keys.agreement(&resources));
        Self(Arc::new(Inner {
            resources,
            file: file.to_owned(),
            writes,
            ring: RwLock::new(Ring {
                keys,
                settled,
                epoch: 0,
                arriving: 0,
            }),
        }))
    }

    /// Saves the keyring. This must happen before the first record is encrypted with it.
    pub fn save(&self) -> Result<(), Error> {
        self.store(&self.0.ring.read().keys)
    }

    /// What is sealed.
    pub fn resources(&self) -> &Resources {
        &self.0.resources
    }

    /// Whether all records on disk are encrypted as configured, with the current key.
    pub fn is_settled(&self) -> bool {
        self.0.ring.read().settled
    }

    /// The number of the rotation that created the current key.
    pub fn rotation(&self) -> u64 {
        self.0.ring.read().keys.rotation
    }

    /// All keys, the one that seals first.
    pub fn keys(&self) -> Vec<KeyInfo> {
        let ring = self.0.ring.read();
        let info = |key: &SealingKey| KeyInfo {
            id: key.id,
            created_unix_ms: key.created_unix_ms,
        };
        ring.keys.keys.iter().map(info).collect()
    }

    /// The keyring as text, to be sent along with encrypted files.
    pub fn export(&self) -> String {
        let mut keys = self.0.ring.read().keys.clone();
        keys.settled = None;
        keys.encode()
    }

    /// Seals with a new key from now on.
    pub fn rotate(&self, rotation: u64) -> Result<(), Error> {
        self.change(|ring| {
            ring.rotate(fresh_key(), rotation);
            Ok(())
        })
    }

    /// Prepares for files of another replica by adding the keys that came with them. An empty keyring means that the files are
    /// not encrypted. While the returned guard exists, no key is deleted.
    pub fn arriving(&self, keyring: &[u8]) -> Result<Arriving, Error> {
        let from = Path::new("keys that came with a snapshot");
        if keyring.len() > KEYRING_BYTES {
            return Err(Error::damaged(from, "too long"));
        }
        let text = std::str::from_utf8(keyring).map_err(|_| Error::damaged(from, "not a text"))?;
        let others = match text {
            "" => Vec::new(),
            text => Keyring::decode(from, text)?.keys,
        };
        self.change(|ring| ring.add(others))?;
        self.0.ring.write().arriving += 1;
        Ok(Arriving(self.clone()))
    }

    /// Changes whenever the disk may have got records that do not comply. Read this before checking the disk, and pass it to
    /// `settle`.
    pub fn epoch(&self) -> u64 {
        self.0.ring.read().epoch
    }

    /// Deletes all keys but the current one, once no record needs them. Does nothing and returns false if `epoch` has changed
    /// since the disk was checked.
    pub fn settle(&self, epoch: u64) -> Result<bool, Error> {
        let mut ring = self.0.ring.write();
        if ring.epoch != epoch || ring.arriving > 0 {
            return Ok(false);
        }
        let mut keys = ring.keys.clone();
        keys.settle(&self.0.resources);
        self.store(&keys)?;
        (ring.keys, ring.settled) = (keys, true);
        Ok(true)
    }

    /// Notes that there is a record that does not comply.
    pub(crate) fn unsettle(&self) {
        self.0.ring.write().settled = false;
    }

    /// Encrypts a record and appends it to `out`. It can only be decrypted for the same `place`.
    pub(crate) fn seal(&self, place: &[u8], plain: &[u8], out: &mut Vec<u8>) {
        let ring = self.0.ring.read();
        ring.keys.writer().seal(&SystemRandom, place, plain, out);
    }

    /// Opens a sealed record of a place.
    pub(crate) fn unseal(&self, place: &[u8], sealed: &[u8]) -> Result<Vec<u8>, Refusal> {
        let id = KeyId::of_sealed(sealed).ok_or(Refusal::TooShort)?;
        let ring = self.0.ring.read();
        let key = ring.keys.find(id).ok_or(Refusal::NoKey(id))?;
        key.open(place, sealed).ok_or(Refusal::Damaged(id))
    }

    /// Whether a sealed record is of the key that seals now.
    pub(crate) fn is_of_writer(&self, sealed: &[u8]) -> bool {
        KeyId::of_sealed(sealed) == Some(self.0.ring.read().keys.writer().id)
    }

    /// The error for a record that does not open.
    pub(crate) fn refused(&self, refusal: Refusal, path: &Path, what: &str) -> Error {
        match refusal {
            Refusal::NoKey(key) => Error::KeyMissing {
                path: path.to_owned(),
                what: what.to_owned(),
                key,
                keyring: self.0.file.clone(),
            },
            Refusal::Damaged(key) => {
                Error::damaged(path, format!("{what} does not open with its key {key}"))
            }
            Refusal::TooShort => Error::damaged(path, format!("{what} is too short")),
            Refusal::TooManyKeys => {
                Error::damaged(path, format!("more than {} keys in use", keyring::KEYS))
            }
        }
    }

    fn change(
        &self,
        change: impl FnOnce(&mut Keyring) -> Result<(), Refusal>,
    ) -> Result<(), Error> {
        let mut ring = self.0.ring.write();
        let mut keys = ring.keys.clone();
        change(&mut keys).map_err(|refusal| self.refused(refusal, &self.0.file, "the keyring"))?;
        self.store(&keys)?;
        (ring.keys, ring.settled) = (keys, false);
        ring.epoch += 1;
        Ok(())
    }

    fn store(&self, keys: &Keyring) -> Result<(), Error> {
        if !self.0.writes {
            return Ok(());
        }
        let (path, content) = (&self.0.file, keys.encode());
        assert!(content.len() <= KEYRING_BYTES, "a keyring has few keys");
        if let Some(folder) = path.parent() {
            files::make_dir(folder)?;
        }
        files::replace(path, content.as_bytes())
    }
}

/// Keeps keys that are needed to receive files.
#[must_use]
pub struct Arriving(Sealer);

impl Drop for Arriving {
    fn drop(&mut self) {
        let mut ring = self.0.0.ring.write();
        ring.arriving -= 1;
        // A check of the disk that ran meanwhile has not seen all of the new records.
        ring.epoch += 1;
    }
}

fn fresh_key() -> SealingKey {
    SealingKey::generate(&SystemRandom, &*SystemClock::shared())
}

#[cfg(test)]
mod tests;
