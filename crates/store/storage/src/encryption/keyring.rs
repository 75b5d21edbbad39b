//! A keyring contains the keys of a replica. The first one encrypts; all of them decrypt. Its file
//! looks like this:
//!
//! ```text
//! kontiki-keyring 1
//! rotation 3
//! settled 5f1c0a1b2c3d4e5f secrets
//! key 5f1c0a1b2c3d4e5f SECRET-IN-HEX CREATED-UNIX-MS
//! ```
//! `settled` records the key and the encrypted resources that all records on disk last complied
//! with. If this line is missing or differs from the configuration, records still have to be
//! rewritten, which also resumes the work after a crash.

use std::path::Path;

use kontiki_state::resource_set::ResourceSet;

use super::cipher::{DataKey, secret_from_hex};
use super::{CryptoError, KeyId};
use crate::Error;

const TITLE: &str = "kontiki-keyring 1";
/// Largest number of keys. There are two during a rotation, and snapshots from other replicas bring
/// further ones.
pub(super) const MAX_KEYS: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Keyring {
    /// The first key encrypts. Never empty.
    pub(super) keys: Vec<DataKey>,
    /// The rotation that created the first key.
    pub(super) rotation: u64,
    /// The value of `migration_target` when the last migration finished.
    pub(super) settled: Option<String>,
}

impl Keyring {
    pub(super) fn new(key: DataKey) -> Self {
        Self { keys: vec![key], rotation: 0, settled: None }
    }

    pub(super) fn current_key(&self) -> &DataKey {
        &self.keys[0]
    }

    pub(super) fn find(&self, id: KeyId) -> Option<&DataKey> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// The value of `settled` once all records comply with the configuration.
    pub(super) fn migration_target(&self, resources: &ResourceSet) -> String {
        format!("{} {resources}", self.current_key().id)
    }

    /// Makes `key` the current key.
    pub(super) fn rotate(&mut self, key: DataKey, rotation: u64) {
        self.keys.insert(0, key);
        (self.rotation, self.settled) = (rotation, None);
    }

    /// Adds the keys of another keyring, for decryption only.
    pub(super) fn add(&mut self, others: Vec<DataKey>) -> Result<(), CryptoError> {
        for key in others {
            if self.find(key.id).is_none() {
                self.keys.push(key);
            }
        }
        self.settled = None;
        if self.keys.len() <= MAX_KEYS { Ok(()) } else { Err(CryptoError::TooManyKeys) }
    }

    /// Drops all keys but the current one.
    pub(super) fn finish_migration(&mut self, resources: &ResourceSet) {
        self.keys.truncate(1);
        self.settled = Some(self.migration_target(resources));
    }

    pub(super) fn encode(&self) -> String {
        let mut text = format!("{TITLE}\nrotation {}\n", self.rotation);
        if let Some(settled) = &self.settled {
            text.push_str(&format!("settled {settled}\n"));
        }
        for key in &self.keys {
            let id = key.id;
            let created = key.created_unix_ms;
            text.push_str(&format!("key {id} {} {created}\n", key.secret_hex()));
        }
        text
    }

    /// Parses a keyring file. Errors name the line number, but never its content.
    pub(super) fn decode(path: &Path, text: &str) -> Result<Self, Error> {
        let mut lines = text.lines().enumerate();
        if lines.next().is_none_or(|(_, title)| title != TITLE) {
            let reason = format!("its first line is not `{TITLE}`");
            return Err(Error::damaged(path, reason));
        }
        let mut keys = Vec::new();
        let mut rotation = 0;
        let mut settled = None;
        for (number, line) in lines {
            let invalid =
                |reason: &str| Error::damaged(path, format!("line {}: {reason}", number + 1));
            match line.split_once(' ') {
                Some(("rotation", n)) => {
                    rotation = n.parse().map_err(|_| invalid("not a number"))?;
                }
                Some(("settled", migration_target)) => settled = Some(migration_target.to_owned()),
                Some(("key", rest)) => keys.push(key(rest).map_err(|reason| invalid(&reason))?),
                _ => return Err(invalid("the line is invalid, or was written by a newer build")),
            }
        }
        if keys.is_empty() || keys.len() > MAX_KEYS {
            let reason = format!("expected 1 to {MAX_KEYS} keys, found {}", keys.len());
            return Err(Error::damaged(path, reason));
        }
        Ok(Self { keys, rotation, settled })
    }
}

fn key(text: &str) -> Result<DataKey, String> {
    let mut words = text.split(' ');
    let id = words.next();
    let secret = words.next();
    let created = words.next();
    let (Some(id), Some(secret), Some(created), None) = (id, secret, created, words.next()) else {
        return Err("expected `key ID SECRET CREATED`".to_owned());
    };
    let secret = secret_from_hex(secret).ok_or("the secret is not 64 hex digits")?;
    let created = created.parse().map_err(|_| "CREATED is not a number")?;
    let key = DataKey::new(secret, created);
    if key.id.to_string() == id {
        Ok(key)
    } else {
        Err(format!("the secret is not that of key {id}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Keyring {
        let mut ring = Keyring::new(DataKey::new([1; 32], 5));
        ring.rotate(DataKey::new([2; 32], 6), 4);
        ring
    }

    #[test]
    fn keyring_round_trips_and_errors_name_the_line() {
        let mut ring = sample();
        let path = Path::new("ring");
        assert_eq!(Keyring::decode(path, &ring.encode()).unwrap(), ring);
        ring.finish_migration(&ResourceSet::default());
        assert_eq!(ring.keys.len(), 1);
        let text = ring.encode();
        assert_eq!(Keyring::decode(path, &text).unwrap(), ring);
        let id = ring.current_key().id.to_string();
        for (from, to, reason) in [
            ("kontiki-keyring 1", "kontiki-keyring 2", "first line"),
            ("rotation 4", "rotation x", "line 2: not a number"),
            ("settled", "sattled", "line 3: the line is invalid"),
            ("0202", "0203", &format!("line 4: the secret is not that of key {id}")),
            ("0202", "02zz", "64 hex digits"),
            (" 6\n", " 6 7\n", "expected `key ID"),
        ] {
            let error = Keyring::decode(path, &text.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(!error.contains("0202"), "{error}");
        }
        assert!(Keyring::decode(path, TITLE).is_err(), "no keys");
    }

    #[test]
    fn foreign_keys_are_deduplicated_and_limited() {
        let mut ring = sample();
        ring.add(sample().keys).unwrap();
        assert_eq!(ring.keys.len(), 2);
        let many = (10..26).map(|n| DataKey::new([n; 32], 0)).collect();
        assert!(matches!(ring.add(many), Err(CryptoError::TooManyKeys)));
    }
}
