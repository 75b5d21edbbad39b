//! RocksDB's settings: little memory, few files, little background work, and all consistency
//! checks.

use rocksdb::{
    BlockBasedOptions, Cache, DBCompactionStyle, DBCompressionType, DBRecoveryMode, Options,
};

const WRITE_BUFFER_BYTES: usize = 4 << 20;
/// Bytes of a block. Large, because single records are hardly ever read, and every block has an
/// overhead.
const BLOCK_BYTES: usize = 64 << 10;
/// New files are synced in pieces of this size. Syncing a whole file at once would delay the log's
/// syncs.
const SYNC_PIECE_BYTES: u64 = 1 << 20;
/// Number of files at which the state's files are merged. Only a start reads all files, and every
/// merge writes its data again, so merges are rare.
const STATE_FILES: i32 = 16;
/// Cache for decompressed blocks. Small, because it only serves compactions and starts: objects are
/// read from memory.
const BLOCK_CACHE_BYTES: usize = 4 << 20;
/// Makes merged files end where the first byte of the keys changes. The wrapper has no function for
/// this, but it accepts options as text.
const PARTITION_BY_FIRST_BYTE: &str =
    "sst_partitioner_factory={id=SstPartitionerFixedPrefixFactory;length=1}";

fn common() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_paranoid_checks(true);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(2);
    options.set_max_open_files(64);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_max_manifest_file_size(4 << 20);
    options.set_bytes_per_sync(SYNC_PIECE_BYTES);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // This includes log entries, although they are deleted soon: compressing them costs less than
    // writing them uncompressed.
    options.set_compression_type(DBCompressionType::Lz4);
    let mut table = BlockBasedOptions::default();
    table.set_block_size(BLOCK_BYTES);
    table.set_block_cache(&Cache::new_lru_cache(BLOCK_CACHE_BYTES));
    table.set_cache_index_and_filter_blocks(true);
    options.set_block_based_table_factory(&table);
    options
}

/// Options for the log. After a crash, everything that was synced is recovered, and an incomplete
/// end that was never acknowledged is dropped.
pub(crate) fn log() -> Options {
    let mut options = common();
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_max_total_wal_size(64 << 20);
    // The key of the vote sorts after those of all entries. A file that contains both would overlap
    // with every new file, so all entries would be merged and written again. Files that only
    // contain entries overlap with no other, and move down the levels unchanged.
    let partitioned = options.get_options_from_string(PARTITION_BY_FIRST_BYTE);
    // The partitioning only saves work, so the log also works if RocksDB rejects the option.
    partitioned.unwrap_or(options)
}

/// Options for the state, which is written without RocksDB's write-ahead log. Objects arrive in
/// random order, so levelled compaction would write most of the state again each time. Merging
/// files of similar size writes each object only a few times, but needs more disk space
/// temporarily.
pub(crate) fn state() -> Options {
    let mut options = common();
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_level_zero_file_num_compaction_trigger(STATE_FILES);
    options
}
