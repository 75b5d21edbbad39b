//! The newest entries, in memory: those that are not on disk yet, and some more for replication and
//! for applying them.

use std::collections::VecDeque;
use std::ops::Range;

use crate::Entry;

/// Bytes kept of entries that are on disk already.
const KEEP_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Entries below this index are on disk and may be dropped.
    flushed: u64,
}

impl Tail {
    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += cost(&entry);
        self.entries.push_back(entry);
        self.trim();
    }

    /// Records that all entries below `index` are on disk.
    pub(super) fn flushed(&mut self, index: u64) {
        self.flushed = self.flushed.max(index);
        self.trim();
    }

    /// Drops entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.id.index >= from) {
            self.bytes -= cost(&entry);
        }
        self.flushed = self.flushed.min(from);
    }

    /// Drops entries up to and including `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.id.index <= upto) {
            self.bytes -= cost(&entry);
        }
    }

    /// Whether all entries from `index` on are in memory.
    pub(super) fn reaches_back_to(&self, index: u64) -> bool {
        let first = self.entries.front();
        first.is_some_and(|first| first.id.index <= index)
    }

    /// Reads a range up to `max_bytes`; `None` unless all of the range is in memory.
    pub(super) fn read(&self, range: Range<u64>, max_bytes: usize) -> Option<Vec<Entry>> {
        let first = self.entries.front()?.id.index;
        let skip = usize::try_from(range.start.checked_sub(first)?).ok()?;
        let count = (range.end - range.start) as usize;
        if skip + count > self.entries.len() {
            return None;
        }
        let mut entries = Vec::with_capacity(count.min(1024));
        let mut bytes = 0;
        for entry in self.entries.range(skip..skip + count) {
            bytes += entry.payload.len();
            entries.push(entry.clone());
            if bytes >= max_bytes {
                break;
            }
        }
        Some(entries)
    }

    fn trim(&mut self) {
        while self.bytes > KEEP_BYTES
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.id.index < self.flushed)
        {
            self.bytes -= cost(&entry);
        }
    }
}

fn cost(entry: &Entry) -> usize {
    entry.payload.len() + size_of::<Entry>()
}
