//! Reads and compacts ranges of keys.

use rocksdb::{
    BottommostLevelCompaction, CompactOptions, DB, Direction, IteratorMode, ReadOptions,
};

pub(crate) type Pair = (Box<[u8]>, Box<[u8]>);

/// Iterates over the records from `start` up to but excluding `end`.
pub(crate) fn read(
    db: &DB,
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = Result<Pair, rocksdb::Error>> {
    let mut read = ReadOptions::default();
    read.fill_cache(false);
    read.set_verify_checksums(true);
    read.set_iterate_upper_bound(end);
    db.iterator_opt(IteratorMode::From(start, Direction::Forward), read)
}

/// Rewrites all files of a range, so that they contain no overwritten or deleted data any more.
pub(crate) fn compact(db: &DB, start: &[u8], end: &[u8]) {
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_opt(Some(start), Some(end), &options);
}
