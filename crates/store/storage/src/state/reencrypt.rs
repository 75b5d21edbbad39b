//! Rewrites records of the state that are not encrypted as configured: after a key rotation, a
//! change of the configuration, or a snapshot from another replica. Objects and revisions stay the
//! same. If a crash undoes a rewrite, it is repeated, because the old key is kept until a flush.

use std::collections::BTreeMap;
use std::sync::Arc;

use rocksdb::{DB, WriteBatch};

use super::{StateStore, record, write_without_log};
use crate::{Error, KeyId, range};

/// Most records that one step scans, and that it rewrites.
const SCAN_RECORDS: usize = 4096;
const REWRITE_RECORDS: usize = 64;

type Keys = Vec<Vec<u8>>;

/// The number of records for each encryption key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyUsage {
    pub encrypted: BTreeMap<KeyId, u64>,
    /// Plain records that should be encrypted.
    pub plain: u64,
}

impl KeyUsage {
    pub(crate) fn count(&mut self, key: Option<KeyId>, should_encrypt: bool) {
        match key {
            Some(key) => *self.encrypted.entry(key).or_default() += 1,
            None => self.plain += u64::from(should_encrypt),
        }
    }
}

impl StateStore {
    /// Rewrites a limited number of records, starting at `from`. Returns where to continue; `None`
    /// at the end.
    pub fn reencrypt(&self, from: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let _working = self.0.working.lock();
        // Otherwise a simultaneous flush could write a newer version of a record that was read
        // here, or encrypt with the previous key.
        let _flushing = self.0.flushing.lock();
        let (stale, next) = self.stale(from)?;
        if stale.is_empty() {
            return Ok(next);
        }
        let open = self.0.open.lock();
        let db = self.0.db(&open)?;
        let path = self.0.root.join(&open.name);
        let mut batch = WriteBatch::default();
        for key in stale {
            let Some(old) = db.get(&key).map_err(Error::database(&path))? else {
                continue;
            };
            if !record::is_up_to_date(&self.0.encryptor, &key, &old) {
                let plain = record::plain(&self.0.encryptor, &path, &key, &old)?.into_owned();
                batch.put(&key, record::from_plain(&self.0.encryptor, &key, plain));
            }
        }
        write_without_log(db, batch, &self.0.root);
        Ok(next)
    }

    /// Returns the keys of stale records, and the key at which the next step continues.
    fn stale(&self, from: Option<&[u8]>) -> Result<(Keys, Option<Vec<u8>>), Error> {
        let db = self.shared_db()?;
        let start = from.unwrap_or(record::START);
        let mut stale = Vec::new();
        for (n_scanned, item) in range::read(&db, start, record::END).enumerate() {
            let (key, value) = item.map_err(Error::database(&self.0.root))?;
            if n_scanned >= SCAN_RECORDS || stale.len() >= REWRITE_RECORDS {
                return Ok((stale, Some(key.into_vec())));
            }
            if !record::is_up_to_date(&self.0.encryptor, &key, &value) {
                stale.push(key.into_vec());
            }
        }
        Ok((stale, None))
    }

    /// Rewrites the files of encrypted resources, so that they contain no overwritten data. This
    /// takes long if they are large.
    pub fn compact_encrypted(&self) -> Result<(), Error> {
        let _working = self.0.working.lock();
        let db = self.shared_db()?;
        for (start, end) in self.ranges(true) {
            range::compact(&db, &start, &end);
        }
        Ok(())
    }

    /// Counts the records by encryption key. Reads all records that may be encrypted: those of the
    /// configured resources, or all of them during a migration.
    pub fn key_usage(&self) -> Result<KeyUsage, Error> {
        let _working = self.0.working.lock();
        self.flush();
        let db = self.shared_db()?;
        let mut usage = KeyUsage::default();
        for (start, end) in self.ranges(self.0.encryptor.is_migrated()) {
            for item in range::read(&db, &start, &end) {
                let (key, value) = item.map_err(Error::database(&self.0.root))?;
                let is_sensitive = record::should_encrypt(&self.0.encryptor, &key);
                usage.count(record::encryption_key_id(&value), is_sensitive);
            }
        }
        Ok(usage)
    }

    /// The key ranges of the configured resources if `encrypted_only` is set and there are no
    /// wildcards; otherwise all keys.
    fn ranges(&self, encrypted_only: bool) -> Vec<record::Range> {
        match self.0.encryptor.resources().names() {
            Some(names) if encrypted_only => names.into_iter().map(record::range).collect(),
            _ => vec![(record::START.to_vec(), record::END.to_vec())],
        }
    }

    fn shared_db(&self) -> Result<Arc<DB>, Error> {
        let open = self.0.open.lock();
        self.0.db(&open).map(Arc::clone)
    }
}

#[cfg(test)]
mod tests;
