//! The changes since the last flush, with the latest version of each object. They are written to
//! the database as one sorted table. So an object that changes often is written only once, and
//! RocksDB merges a few large tables instead of many small ones.
//!
//! Until the flush, these changes are only durable in Raft's log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kontiki_state::{Applied, Key, Object};
use rocksdb::{DB, IngestExternalFileOptions, SstFileWriter};

use super::{META, Meta, encode_meta, record};
use crate::{Encryptor, Error, files, options};

/// If there are this many bytes of changes, `apply` has to wait for a flush. Normally the periodic
/// flush comes much earlier.
const PENDING_BYTES: usize = 64 << 20;

/// Objects by the key of their record (`None` if they were deleted), and the position of the state.
#[derive(Default)]
pub(super) struct Pending {
    records: BTreeMap<Vec<u8>, Option<Arc<Object>>>,
    bytes: usize,
    /// `None` as long as nothing was applied.
    meta: Option<Meta>,
}

impl Pending {
    pub(super) fn add(&mut self, applied: &[Applied], meta: Meta) {
        for one in applied {
            for object in &one.puts {
                self.set(&object.key, Some(object));
            }
            for key in &one.deletes {
                self.set(key, None);
            }
        }
        self.meta = Some(meta);
    }

    fn set(&mut self, key: &Key, object: Option<&Arc<Object>>) {
        let key = record::key(key);
        self.bytes += key.len() + object.map_or(0, |object| object.size_bytes());
        self.records.insert(key, object.cloned());
    }

    /// Whether a flush is required before more changes are added.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PENDING_BYTES
    }

    /// Writes all changes to the database atomically. `table` is the path of a temporary file on
    /// the same file system.
    pub(super) fn write(&self, db: &DB, encryptor: &Encryptor, table: &Path) -> Result<(), Error> {
        let Some(meta) = &self.meta else {
            return Ok(());
        };
        // A leftover file may be a hard link to a table in use, so it is removed and not
        // overwritten.
        files::remove(table)?;
        let write = || -> Result<(), rocksdb::Error> {
            let options = options::state();
            let mut writer = SstFileWriter::create(&options);
            writer.open(table)?;
            // A table needs ascending keys, and this one sorts before those of objects.
            writer.put(META, encode_meta(meta))?;
            for (key, object) in &self.records {
                match object {
                    Some(object) => writer.put(key, record::encode(encryptor, key, object))?,
                    None => writer.delete(key)?,
                }
            }
            writer.finish()?;
            let mut ingest = IngestExternalFileOptions::default();
            ingest.set_move_files(true);
            db.ingest_external_file_opts(&ingest, vec![table])
        };
        write().map_err(Error::database(table))
    }
}
