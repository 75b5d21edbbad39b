//! Raft's log: its entries, the vote and the committed index.
//!
//! `append` returns immediately. New entries can be read from memory (`tail`) while a separate
//! thread (`writer`) makes them durable, in order: it writes everything that is waiting in one
//! batch, syncs once and calls back. Reads look into memory first, then into RocksDB. Entries that
//! contain sensitive resources are encrypted on disk (`record`). The position of the last
//! acknowledged entry is also stored in a separate file (`watermark`). If the end of the log is
//! lost, that file shows it, and the replica refuses to start instead of voting without those
//! entries.

pub(crate) mod record;
mod reencrypt;
mod tail;
mod watermark;
mod writer;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rocksdb::{DB, Direction, IteratorMode, ReadOptions};
use tail::Tail;
use watermark::Watermark;
use writer::{Request, Writer};

use crate::{DataDir, Encryptor, Entry, Error, LogId, Vote, files, options};

/// A callback that runs once a change is durable.
pub type Done = Box<dyn FnOnce() + Send>;

const VOTE: &[u8] = b"m-vote";
/// Only written by older versions; the committed index is now part of the watermark.
const COMMITTED: &[u8] = b"m-committed";
const PURGED: &[u8] = b"m-purged";

/// The log of one replica. Cheap to clone; the last clone closes it.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
}

struct Shared {
    path: PathBuf,
    encryptor: Encryptor,
    /// `None` once closed.
    db: RwLock<Option<DB>>,
    memory: Mutex<Memory>,
}

/// The log as readers see it. It is ahead of the disk by the entries that are being written.
#[derive(Default)]
struct Memory {
    tail: Tail,
    /// Index of the entry that was last appended to an empty log. The log contains nothing below
    /// it.
    begin: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    bytes_appended: u64,
    /// Number of truncations. A reader uses it to avoid combining entries from before and after
    /// one.
    n_truncations: u64,
}

impl LogStore {
    /// Opens or creates the log. Verifies every entry, and that no acknowledged entry is missing.
    pub fn open(dir: &DataDir) -> Result<Self, Error> {
        let path = dir.log();
        let fresh = !path.try_exists().map_err(Error::io(&path))?;
        let watermark_path = dir.watermark();
        if !fresh && !watermark::exists(&watermark_path)? {
            return Err(Error::damaged(&watermark_path, "the file is missing beside a log"));
        }
        let watermark = Watermark::open(&watermark_path)?;
        files::make_dir(&path)?;
        let db = DB::open(&options::log(), &path).map_err(Error::database(&path))?;
        files::restrict_permissions(&path)?;
        let mut memory = recover(&db, &path, dir.encryptor())?;
        watermark.check(&path, memory.last, memory.vote)?;
        memory.committed = memory.committed.max(watermark.mark().committed);
        let shared = Arc::new(Shared {
            path,
            encryptor: dir.encryptor().clone(),
            db: RwLock::new(Some(db)),
            memory: Mutex::new(memory),
        });
        let writer = Arc::new(Writer::start(Arc::clone(&shared), watermark)?);
        Ok(Self { shared, writer })
    }

    /// The last entry that was purged.
    pub fn purged(&self) -> Option<LogId> {
        self.shared.memory.lock().purged
    }

    /// The last entry, or the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.shared.memory.lock().last
    }

    pub fn vote(&self) -> Option<Vote> {
        self.shared.memory.lock().vote
    }

    pub fn committed(&self) -> Option<LogId> {
        self.shared.memory.lock().committed
    }

    /// Bytes appended since the log was opened.
    pub fn bytes_appended(&self) -> u64 {
        self.shared.memory.lock().bytes_appended
    }

    /// How long the current sync has been running, if there is one.
    pub fn sync_running_for(&self) -> Option<Duration> {
        self.writer.sync_running_for()
    }

    pub fn save_vote(&self, vote: Vote, done: Done) {
        self.shared.memory.lock().vote = Some(vote);
        self.writer.send(Request::Vote(vote, done));
    }

    /// Records the committed index. It reaches the disk together with the watermark, so after a
    /// crash it may be outdated, but never too high.
    pub fn save_committed(&self, committed: Option<LogId>) {
        self.shared.memory.lock().committed = committed;
    }

    /// Appends entries. They can be read immediately, and are durable when `done` is called.
    pub fn append(&self, entries: Vec<Entry>, done: Done) {
        let mut memory = self.shared.memory.lock();
        if memory.last == memory.purged
            && let Some(first) = entries.first()
        {
            memory.begin = first.id.index;
        }
        for entry in &entries {
            let expected = memory.last.map_or(entry.id.index, |last| last.index + 1);
            assert_eq!(entry.id.index, expected, "log entries must be consecutive");
            memory.last = Some(entry.id);
            memory.bytes_appended += entry.payload.len() as u64;
            memory.tail.push(entry.clone());
        }
        // Sent while holding the lock, so that the thread receives requests in the order in which
        // they changed the memory.
        self.writer.send(Request::Append(entries, done));
    }

    /// Removes all entries after `after`, or all entries if it is `None`.
    pub fn truncate_after(&self, after: Option<LogId>, done: Done) {
        let mut memory = self.shared.memory.lock();
        let from = after.map_or(0, |id| id.index + 1);
        memory.tail.truncate(from);
        // `after` may lie beyond the end of the log, which then stays as it is.
        if memory.last.is_some_and(|last| last.index >= from) {
            memory.last = after.max(memory.purged);
        }
        memory.n_truncations += 1;
        self.writer.send(Request::Truncate(after, done));
    }

    /// Deletes the entries up to and including `upto`.
    pub fn purge(&self, upto: LogId, done: Done) {
        let mut memory = self.shared.memory.lock();
        if memory.purged < Some(upto) {
            memory.purged = Some(upto);
        }
        memory.last = memory.last.max(Some(upto));
        memory.tail.purge(upto.index);
        self.writer.send(Request::Purge(upto, done));
    }

    /// Reads a range of entries, in order and without gaps. The result is only shorter than the
    /// range if the log begins or ends within it, or after `max_bytes`.
    ///
    /// Entries that are not in memory are on disk. But while we read, entries move from memory to
    /// disk, and old ones are deleted. So the loop looks into memory again until it has everything,
    /// and only reports an entry as missing if it is missing twice in a row. After a truncation it
    /// starts over, because the old end of a log followed by its new end would be a log that never
    /// existed.
    pub fn entries(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::<Entry>::new();
        let mut bytes = 0;
        let mut was_missing = false;
        let mut n_truncations = None;
        loop {
            let (start, end) = {
                let memory = self.shared.memory.lock();
                if n_truncations.replace(memory.n_truncations) != Some(memory.n_truncations) {
                    entries.clear();
                    (bytes, was_missing) = (0, false);
                }
                let after_purged = memory.purged.map_or(0, |id| id.index + 1);
                let first = after_purged.max(memory.begin);
                let next = memory.last.map_or(first, |id| id.index + 1);
                let found = entries.last().map(|entry| entry.id.index + 1);
                let start = found.unwrap_or(range.start.max(first));
                let end = range.end.min(next);
                if start >= end || start < first {
                    return Ok(entries);
                }
                if let Some(rest) = memory.tail.read(start..end, max_bytes - bytes) {
                    entries.extend(rest);
                    return Ok(entries);
                }
                (start, end)
            };
            let n_before = entries.len();
            for entry in self.shared.read(start..end, max_bytes - bytes)? {
                bytes += entry.payload.len();
                entries.push(entry);
            }
            if bytes >= max_bytes {
                return Ok(entries);
            }
            let is_missing = entries.len() == n_before;
            if is_missing && was_missing {
                let reason = format!("entry {start} of {range:?} is missing");
                return Err(Error::damaged(&self.shared.path, reason));
            }
            was_missing = is_missing;
        }
    }

    /// Whether the entries from `index` on can currently be read from memory.
    pub fn is_in_memory(&self, index: u64) -> bool {
        self.shared.memory.lock().tail.reaches_back_to(index)
    }

    /// Waits until all previous requests are durable, then closes the files. The callbacks of later
    /// requests are never called.
    pub fn close(&self) {
        self.writer.stop();
        // Aborts a running compaction instead of waiting for it.
        if let Some(db) = &*self.shared.db.read() {
            db.cancel_all_background_work(true);
        }
        self.shared.db.write().take();
    }
}

impl Shared {
    /// Reads entries from disk, up to the first missing one.
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, Error> {
        let mut read = ReadOptions::default();
        read.set_verify_checksums(true);
        // A lagging replica needs each entry once, but the cache would keep it until a restart.
        read.fill_cache(false);
        read.set_iterate_upper_bound(record::key(range.end).to_vec());
        let key = record::key(range.start);
        let mode = IteratorMode::From(&key, Direction::Forward);
        let mut entries = Vec::<Entry>::new();
        let mut bytes = 0;
        let db = self.db.read();
        let db = db.as_ref().ok_or_else(|| Error::Closed(self.path.clone()))?;
        for (item, index) in db.iterator_opt(mode, read).zip(range) {
            let (key, value) = item.map_err(Error::database(&self.path))?;
            let entry = record::decode(&self.encryptor, &self.path, &key, &value)?;
            if entry.id.index != index {
                break;
            }
            bytes += entry.payload.len();
            entries.push(entry);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(entries)
    }
}

/// Reads the whole log, so that a damaged or missing entry is detected at the start and not during
/// an election.
fn recover(db: &DB, path: &Path, encryptor: &Encryptor) -> Result<Memory, Error> {
    let get = |key| db.get(key).map_err(Error::database(path));
    let mut memory = Memory {
        vote: get(VOTE)?.map(|v| record::decode_meta(path, &v)).transpose()?,
        committed: get(COMMITTED)?.map(|v| record::decode_meta(path, &v)).transpose()?,
        purged: get(PURGED)?.map(|v| record::decode_meta(path, &v)).transpose()?,
        ..Memory::default()
    };
    memory.last = memory.purged;
    let mut is_up_to_date = true;
    for item in crate::range::read(db, &record::key(0), record::END) {
        let (key, value) = item.map_err(Error::database(path))?;
        let entry = record::decode(encryptor, path, &key, &value)?;
        is_up_to_date = is_up_to_date && record::is_up_to_date(encryptor, &entry, &value);
        if memory.purged.is_some_and(|purged| entry.id.index <= purged.index) {
            continue;
        }
        let (expected, term) = memory.last.map_or((0, 0), |last| (last.index + 1, last.term));
        if entry.id.index != expected || entry.id.term < term {
            let found = format!("entry {:?} follows {:?}", entry.id, memory.last);
            return Err(Error::damaged(path, found));
        }
        memory.last = Some(entry.id);
    }
    // Older versions could write it before the entries that it refers to.
    memory.committed = memory.committed.filter(|id| Some(*id) <= memory.last);
    if !is_up_to_date {
        encryptor.mark_stale();
    }
    Ok(memory)
}

#[cfg(test)]
mod tests;
