//! Rewrites log entries that are not encrypted as configured, in place. Index, term and payload
//! stay the same, so neither Raft nor followers notice, and no entry has to be purged before a key
//! can be deleted.

use std::sync::mpsc::{Sender, channel};

use rocksdb::{DB, WriteBatch};

use super::writer::Request;
use super::{LogStore, Shared, record};
use crate::state::reencrypt::KeyUsage;
use crate::{Error, range};

/// Receives the index at which to continue; `None` at the end.
pub(super) type ReencryptReply = Sender<Result<Option<u64>, Error>>;

/// Bytes scanned in one step. Appends wait meanwhile.
const STEP_BYTES: usize = 2 << 20;

impl LogStore {
    /// Rewrites a limited number of entries, starting at `from`. Returns where to continue; `None`
    /// at the end.
    pub fn reencrypt(&self, from: u64) -> Result<Option<u64>, Error> {
        let (reply, step) = channel();
        self.writer.send(Request::Reencrypt(from, reply));
        step.recv().unwrap_or_else(|_| Err(Error::Closed(self.shared.path.clone())))
    }

    /// Rewrites the files, so that they contain no overwritten data.
    pub fn compact_entries(&self) -> Result<(), Error> {
        self.shared.with_db(|db| {
            range::compact(db, &record::key(0), record::END);
        })
    }

    /// Counts the entries by encryption key.
    pub fn key_usage(&self) -> Result<KeyUsage, Error> {
        let mut usage = KeyUsage::default();
        self.shared.with_db(|db| {
            for item in range::read(db, &record::key(0), record::END) {
                let (_, value) = item.map_err(Error::database(&self.shared.path))?;
                usage.count(record::encryption_key_id(&value), false);
            }
            Ok(())
        })??;
        Ok(usage)
    }
}

impl Shared {
    /// Returns the writes of one step, and the index at which the next step continues.
    pub(super) fn stale(&self, from: u64) -> Result<(WriteBatch, Option<u64>), Error> {
        self.with_db(|db| {
            let mut batch = WriteBatch::default();
            let mut bytes = 0;
            for item in range::read(db, &record::key(from), record::END) {
                let (key, value) = item.map_err(Error::database(&self.path))?;
                let entry = record::decode(&self.encryptor, &self.path, &key, &value)?;
                if bytes >= STEP_BYTES {
                    return Ok((batch, Some(entry.id.index)));
                }
                bytes += value.len();
                if !record::is_up_to_date(&self.encryptor, &entry, &value) {
                    batch.put(&key, record::encode(&self.encryptor, &entry));
                }
            }
            Ok((batch, None))
        })?
    }

    fn with_db<T>(&self, work: impl FnOnce(&DB) -> T) -> Result<T, Error> {
        let db = self.db.read();
        let db = db.as_ref();
        db.map(work).ok_or_else(|| Error::Closed(self.path.clone()))
    }
}
