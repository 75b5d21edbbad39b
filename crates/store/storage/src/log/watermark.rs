//! The last acknowledged entry and vote, stored in a file separate from the log, and the committed
//! index.
//!
//! The watermark detects a log that has lost a large part of its end, for example because its file
//! was truncated or replaced by an old copy; RocksDB's recovery would not notice. For this purpose
//! it may lag, so it is written at most once per second or per thousand entries. Two slots are
//! written alternately, so an interrupted write leaves the other one intact.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::record;
use crate::{Error, LogId, Vote, files};

const SLOT_BYTES: u64 = 4096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The last acknowledged entry.
    pub(super) last: Option<LogId>,
    /// The term of the last saved vote.
    pub(super) vote_term: u64,
    /// The last entry that is known to be committed. It is stored in this file only because it
    /// changes as often as `last`.
    pub(super) committed: Option<LogId>,
}

/// Persisted: only append fields.
#[derive(Serialize, Deserialize)]
struct Slot {
    sequence: u64,
    mark: Mark,
}

/// Whether the file has content. An interrupted first start leaves an empty file.
pub(super) fn exists(path: &Path) -> Result<bool, Error> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        found => Ok(found.map_err(Error::io(path))?.len() > 0),
    }
}

pub(super) struct Watermark {
    path: PathBuf,
    file: File,
    /// Increases with each write, and so identifies the newer slot.
    sequence: u64,
    mark: Mark,
}

impl Watermark {
    /// Opens the file, or creates it with an empty mark.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let fresh = !exists(path)?;
        let open = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .mode(0o600)
            .truncate(false)
            .open(path);
        let file = open.map_err(Error::io(path))?;
        let mut watermark =
            Self { path: path.to_owned(), file, sequence: 0, mark: Mark::default() };
        if fresh {
            // Write both slots now to allocate their blocks. A later write into a hole would fail
            // on a full disk.
            watermark.write(Mark::default())?;
            watermark.write(Mark::default())?;
            files::sync_dir(path.parent().unwrap_or(Path::new("/")))?;
            return Ok(watermark);
        }
        let newest = match (watermark.read_slot(0), watermark.read_slot(1)) {
            (Ok(first), Ok(second)) => std::cmp::max_by_key(first, second, |slot| slot.sequence),
            // A crash during a write can damage one slot.
            (Ok(slot), Err(_)) | (Err(_), Ok(slot)) => slot,
            (Err(error), Err(_)) => return Err(error),
        };
        watermark.sequence = newest.sequence;
        watermark.mark = newest.mark;
        Ok(watermark)
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    /// Fails if the log lacks acknowledged entries.
    pub(super) fn check(
        &self,
        log: &Path,
        last: Option<LogId>,
        vote: Option<Vote>,
    ) -> Result<(), Error> {
        let lost = last < self.mark.last;
        let vote_lost = vote.map_or(0, |vote| vote.term) < self.mark.vote_term;
        if !lost && !vote_lost {
            return Ok(());
        }
        let describe = |id: Option<LogId>, term: u64| {
            let entry = id.map_or("nothing".into(), |id| format!("entry {}", id.index));
            format!("{entry}, vote of term {term}")
        };
        Err(Error::LogLost {
            path: log.to_owned(),
            found: describe(last, vote.map_or(0, |vote| vote.term)),
            acknowledged: describe(self.mark.last, self.mark.vote_term),
        })
    }

    /// Durably records a new mark.
    pub(super) fn write(&mut self, mark: Mark) -> Result<(), Error> {
        let sequence = self.sequence + 1;
        let mut slot = record::encode_meta(&Slot { sequence, mark });
        slot.insert(0, u8::try_from(slot.len()).expect("a slot takes a few dozen bytes"));
        let offset = (sequence % 2) * SLOT_BYTES;
        self.file
            .write_all_at(&slot, offset)
            .and_then(|()| self.file.sync_data())
            .map_err(Error::io(&self.path))?;
        (self.sequence, self.mark) = (sequence, mark);
        Ok(())
    }

    fn read_slot(&self, slot: u64) -> Result<Slot, Error> {
        let read = |bytes: &mut [u8], offset: u64| {
            self.file
                .read_exact_at(bytes, slot * SLOT_BYTES + offset)
                .map_err(Error::undecodable(&self.path, "cannot read a slot"))
        };
        let mut length = [0];
        read(&mut length, 0)?;
        let mut bytes = vec![0; usize::from(length[0])];
        read(&mut bytes, 1)?;
        record::decode_meta(&self.path, &bytes).or_else(|_| self.read_legacy_slot(&bytes))
    }

    /// Decodes a slot of older versions, which has no committed entry.
    fn read_legacy_slot(&self, bytes: &[u8]) -> Result<Slot, Error> {
        let (sequence, last, vote_term) = record::decode_meta(&self.path, bytes)?;
        let committed = None;
        let mark = Mark { last, vote_term, committed };
        Ok(Slot { sequence, mark })
    }
}
