//! Tests of the log: restarts, concurrent readers, detection of lost data, and encryption.

use std::sync::mpsc;

use bytes::Bytes;
use kontiki_state::resource_set::ResourceSet;

use super::*;
use crate::EncryptionConfig;
use crate::state::tests::dir;

fn entries(term: u64, range: Range<u64>) -> Vec<Entry> {
    let entry = |index: u64| Entry {
        id: LogId { term, index },
        payload: Bytes::from(format!("{term}/{index}")),
    };
    range.map(entry).collect()
}

fn wait(submit: impl FnOnce(Done)) {
    let (sender, receiver) = mpsc::channel();
    submit(Box::new(move || sender.send(()).unwrap()));
    receiver.recv().unwrap();
}

fn id(term: u64, index: u64) -> Option<LogId> {
    Some(LogId { term, index })
}

#[test]
fn entries_are_readable_at_once_and_after_a_restart() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let vote = Vote { term: 3, voted_for: 1, committed: true };
    {
        let log = LogStore::open(&dir).unwrap();
        assert_eq!((log.last(), log.purged(), log.vote()), (None, None, None));
        log.append(entries(1, 0..5), Box::new(|| {}));
        assert!(log.is_in_memory(0));
        assert_eq!(
            log.entries(1..3, usize::MAX).unwrap(),
            entries(1, 1..3),
            "entries must be readable before the sync"
        );
        wait(|done| log.append(entries(3, 5..8), done));
        wait(|done| log.save_vote(vote, done));
        log.save_committed(id(3, 6));
        assert_eq!(
            log.entries(0..100, 1).unwrap().len(),
            1,
            "a byte limit must still yield one entry"
        );
        log.close();
    }
    let log = LogStore::open(&dir).unwrap();
    assert_eq!((log.last(), log.vote(), log.committed()), (id(3, 7), Some(vote), id(3, 6)));
    let mut all = entries(1, 0..5);
    all.extend(entries(3, 5..8));
    assert_eq!(log.entries(0..100, usize::MAX).unwrap(), all);
    log.append(entries(4, 8..9), Box::new(|| {}));
    assert!(log.is_in_memory(8) && !log.is_in_memory(7));
    assert_eq!(
        log.entries(6..9, usize::MAX).unwrap().len(),
        3,
        "a read must combine disk and memory"
    );
}

#[test]
fn reading_old_entries_leaves_none_in_the_block_cache() {
    const ENTRY_BYTES: usize = 256 << 10;
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let large = |entry| Entry { payload: Bytes::from(vec![7; ENTRY_BYTES]), ..entry };
    let all = Vec::from_iter(entries(1, 0..8).into_iter().map(large));
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(all.clone(), done));
    log.close();

    let log = LogStore::open(&dir).unwrap();
    let cached_bytes = || {
        let db = log.shared.db.read();
        db.as_ref().unwrap().property_int_value("rocksdb.block-cache-usage").unwrap().unwrap()
    };
    let before = cached_bytes();
    assert!(log.entries(0..8, usize::MAX).unwrap() == all);
    let after = cached_bytes();
    assert!(after < before + ENTRY_BYTES as u64, "the cache grew from {before} to {after} bytes");
}

/// Only a few large entries fit into memory, so a lagging reader asks for entries that are moving
/// to disk.
#[test]
fn reader_misses_nothing_while_entries_move_to_disk() {
    const ENTRIES: u64 = 200;
    let temp = tempfile::tempdir().unwrap();
    let log = LogStore::open(&dir(temp.path())).unwrap();
    let large = Bytes::from(vec![7; 512 << 10]);
    let appended = |index: u64| Entry { id: LogId { term: 1, index }, payload: large.clone() };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..ENTRIES).for_each(|index| wait(|done| log.append(vec![appended(index)], done)));
        });
        let mut next = 0;
        while next < ENTRIES {
            let from = next.saturating_sub(6);
            let found = log.entries(from..next + 2, usize::MAX).unwrap();
            let ids = found.iter().map(|entry| entry.id.index);
            assert!(ids.eq(from..from + found.len() as u64), "entries must be consecutive");
            next = from + found.len() as u64;
        }
    });
}

/// A deposed leader may still be reading for its followers while the next leader replaces the end
/// of its log.
#[test]
fn reader_never_mixes_entries_from_before_and_after_a_truncation() {
    const TERMS: u64 = 20;
    let temp = tempfile::tempdir().unwrap();
    let log = LogStore::open(&dir(temp.path())).unwrap();
    let large = Bytes::from(vec![7; 512 << 10]);
    let append = |term: u64, index: u64| {
        let entry = Entry { id: LogId { term, index }, payload: large.clone() };
        wait(|done| log.append(vec![entry], done));
    };
    append(1, 0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for term in 2..TERMS {
                (1..9).for_each(|index| append(term, index));
                wait(|done| log.truncate_after(id(1, 0), done));
            }
        });
        while !writer.is_finished() {
            let found = log.entries(0..9, usize::MAX).unwrap();
            let mut terms: Vec<u64> = found.iter().skip(1).map(|entry| entry.id.term).collect();
            terms.dedup();
            assert!(terms.len() <= 1, "read entries of several terms: {terms:?}");
        }
    });
}

#[test]
fn truncation_and_purge_leave_no_hole_and_survive_a_restart() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    {
        let log = LogStore::open(&dir).unwrap();
        wait(|done| log.append(entries(1, 0..10), done));
        wait(|done| log.truncate_after(id(1, 6), done));
        assert_eq!(log.last(), id(1, 6));
        wait(|done| log.append(entries(2, 7..9), done));
        wait(|done| log.purge(LogId { term: 1, index: 3 }, done));
        assert_eq!((log.purged(), log.last()), (id(1, 3), id(2, 8)));
        log.close();
    }
    {
        let log = LogStore::open(&dir).unwrap();
        assert_eq!((log.purged(), log.last()), (id(1, 3), id(2, 8)));
        let ids: Vec<u64> =
            log.entries(0..99, usize::MAX).unwrap().iter().map(|e| e.id.index).collect();
        assert_eq!(ids, [4, 5, 6, 7, 8]);
        wait(|done| log.purge(LogId { term: 5, index: 40 }, done));
        assert_eq!(
            (log.purged(), log.last()),
            (id(5, 40), id(5, 40)),
            "purging beyond the end must advance the log"
        );
        log.close();
    }
    let log = LogStore::open(&dir).unwrap();
    assert_eq!(log.last(), id(5, 40));
    wait(|done| log.append(entries(5, 41..42), done));
    assert_eq!(log.entries(0..99, usize::MAX).unwrap(), entries(5, 41..42));
}

#[test]
fn log_with_a_lost_tail_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    std::fs::write(dir.watermark(), b"").unwrap();
    let log = LogStore::open(&dir).expect("an interrupted first start leaves an empty watermark");
    wait(|done| log.append(entries(1, 0..10), done));
    // Purging the beginning of the log must not lower the watermark.
    wait(|done| log.purge(LogId { term: 1, index: 3 }, done));
    log.close();
    drop(log);
    {
        let db = DB::open(&options::log(), dir.log()).unwrap();
        db.delete(record::key(9)).unwrap();
        db.delete(record::key(8)).unwrap();
    }
    let error = LogStore::open(&dir).err().unwrap();
    assert!(matches!(error, Error::LogLost { .. }), "{error}");
    assert!(
        error.to_string().contains("entry 7") && error.to_string().contains("new id"),
        "{error}"
    );
    std::fs::remove_dir_all(dir.log()).unwrap();
    let error = LogStore::open(&dir).err().unwrap();
    assert!(matches!(error, Error::LogLost { .. }), "a wiped log must be rejected too: {error}");
}

#[test]
fn committed_index_is_saved_only_if_its_entry_is_on_disk() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let reopened = |committed: Option<LogId>| {
        let log = LogStore::open(&dir).unwrap();
        let found = log.committed();
        log.save_committed(committed);
        log.close();
        found
    };
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(entries(1, 0..5), done));
    log.close();
    drop(log);
    assert_eq!(reopened(id(1, 2)), None);
    assert_eq!(reopened(id(1, 9)), id(1, 2));
    assert_eq!(reopened(id(1, 2)), id(1, 2), "a committed index beyond the log must not be saved");
    {
        let db = DB::open(&options::log(), dir.log()).unwrap();
        let ahead = LogId { term: 1, index: 9 };
        db.put(COMMITTED, record::encode_meta(&ahead)).unwrap();
    }
    assert_eq!(
        reopened(None),
        id(1, 2),
        "a committed index beyond the log, as older versions wrote it, must be ignored"
    );
}

#[test]
fn watermark_of_older_versions_is_enforced() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(entries(1, 0..5), done));
    log.close();
    drop(log);
    let write_watermark = |last: Option<LogId>| {
        let sequence = 99_u64;
        let vote_term = 0_u64;
        let slot = record::encode_meta(&(sequence, last, vote_term));
        let slot = [&[slot.len() as u8][..], &slot].concat();
        std::fs::write(dir.watermark(), slot).unwrap();
    };
    write_watermark(id(1, 4));
    LogStore::open(&dir).unwrap().close();
    write_watermark(id(1, 5));
    let error = LogStore::open(&dir).err().unwrap();
    assert!(matches!(error, Error::LogLost { .. }), "{error}");
}

#[test]
fn unreadable_watermark_is_reported_with_its_cause_and_not_as_missing() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    LogStore::open(&dir).unwrap().close();
    std::fs::remove_file(dir.watermark()).unwrap();
    // A link to itself cannot be read, even by root.
    std::os::unix::fs::symlink(dir.watermark(), dir.watermark()).unwrap();
    let error = LogStore::open(&dir).err().unwrap();
    assert!(matches!(error, Error::Io { .. }), "{error}");
}

/// Both slots must be allocated from the start. Otherwise a full disk would stop the replica at its
/// next write to the watermark.
#[test]
fn new_watermark_has_no_hole() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    watermark::Watermark::open(&dir.watermark()).unwrap();
    let file = std::fs::read(dir.watermark()).unwrap();
    assert!([0, 4096].iter().all(|slot| file[*slot] != 0), "a slot has not been written");
}

/// Adding the committed index did not change the format version, so older versions may still open
/// the directory.
#[test]
fn older_versions_can_read_the_watermark() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(entries(1, 0..5), done));
    log.save_committed(id(1, 3));
    log.close();
    let file = std::fs::read(dir.watermark()).unwrap();
    let slots = [0, 4096].map(|idx| {
        let slot = &file[idx + 1..][..usize::from(file[idx])];
        record::decode_meta::<(u64, Option<LogId>, u64)>(temp.path(), slot).unwrap()
    });
    let (_, last, vote_term) = slots.into_iter().max().unwrap();
    assert_eq!((last, vote_term), (id(1, 4), 0));
}

/// If the vote shared a file with entries, each new file of entries would overlap with that file,
/// and compaction would rewrite all entries.
#[test]
fn compaction_keeps_the_vote_in_a_separate_file() {
    let temp = tempfile::tempdir().unwrap();
    let db = DB::open(&options::log(), temp.path()).unwrap();
    for index in 0..2 {
        db.put(record::key(index), b"entry").unwrap();
        db.put(VOTE, b"vote").unwrap();
        db.flush().unwrap();
    }
    db.compact_range(None::<&[u8]>, None::<&[u8]>);
    let files = db.live_files().unwrap().into_iter();
    let mut ranges: Vec<_> =
        files.map(|file| (file.start_key.unwrap(), file.end_key.unwrap())).collect();
    ranges.sort();
    let entry_range = (record::key(0).to_vec(), record::key(1).to_vec());
    assert_eq!(ranges, [entry_range, (VOTE.to_vec(), VOTE.to_vec())]);
}

#[test]
fn lost_vote_gap_and_corruption_are_rejected() {
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let vote = Vote { term: 9, voted_for: 2, committed: false };
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(entries(1, 0..10), done));
    wait(|done| log.save_vote(vote, done));
    log.close();
    drop(log);
    let edit = |edit: &dyn Fn(&DB)| {
        let db = DB::open(&options::log(), dir.log()).unwrap();
        edit(&db);
    };
    let assert_rejected = |expected: &str| {
        let error = LogStore::open(&dir).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    };
    edit(&|db| db.delete(VOTE).unwrap());
    assert_rejected("vote of term 9");
    edit(&|db| db.put(VOTE, record::encode_meta(&vote)).unwrap());
    LogStore::open(&dir).unwrap().close();
    let good = record::encode(&Encryptor::disabled(), &entries(1, 4..5)[0]);
    edit(&|db| db.delete(record::key(4)).unwrap());
    assert_rejected("follows");
    edit(&|db| {
        let mut bad = good.clone();
        bad[22] ^= 1;
        db.put(record::key(4), bad).unwrap();
    });
    assert_rejected("checksum mismatch");
    edit(&|db| db.put(record::key(4), &good).unwrap());
    std::fs::write(dir.watermark(), b"").unwrap();
    assert_rejected("missing beside a log");
}

fn encrypted_dir(root: &Path, resources: ResourceSet) -> DataDir {
    let keyring = root.join("keys").join("ring");
    let encryptor = Encryptor::open(&EncryptionConfig { keyring, resources }).unwrap();
    encryptor.save().unwrap();
    dir(root).with_encryptor(encryptor)
}

/// Whether any file in `folder` contains `bytes`.
fn dir_contains(folder: &Path, bytes: &[u8]) -> bool {
    let files = std::fs::read_dir(folder).unwrap();
    files
        .map(|file| std::fs::read(file.unwrap().path()).unwrap())
        .any(|content| memchr::memmem::find(&content, bytes).is_some())
}

fn mixed(range: Range<u64>) -> Vec<Entry> {
    let entry = |index: u64| Entry {
        id: LogId { term: 1, index },
        payload: match index % 2 {
            0 => Bytes::from(format!("canary {index} \x07secrets")),
            // Long enough that compression, which may replace its beginning by a back reference,
            // leaves the rest readable.
            _ => Bytes::from(format!("in the open {index}")),
        },
    };
    range.map(entry).collect()
}

fn reencrypt_all(log: &LogStore) {
    let mut from = Some(0);
    while let Some(index) = from {
        from = log.reencrypt(index).unwrap();
    }
}

#[test]
fn entries_are_encrypted_and_reencrypted_after_a_key_rotation() {
    let temp = tempfile::tempdir().unwrap();
    let plain = dir(&temp.path().join("1"));
    let log = LogStore::open(&plain).unwrap();
    wait(|done| log.append(mixed(0..10), done));
    log.close();
    assert!(dir_contains(&plain.log(), b"canary 4"), "expected plaintext without encryption");
    drop(log);

    let dir = encrypted_dir(&temp.path().join("1"), ResourceSet::default());
    let encryptor = dir.encryptor().clone();
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(mixed(10..20), done));
    let usage = log.key_usage().unwrap();
    assert_eq!(usage.encrypted, [(encryptor.keys()[0].id, 5)].into());
    reencrypt_all(&log);
    log.compact_entries().unwrap();
    assert_eq!(log.key_usage().unwrap().encrypted, [(encryptor.keys()[0].id, 10)].into());
    assert!(!dir_contains(&dir.log(), b"canary"), "found plaintext on disk");
    assert!(dir_contains(&dir.log(), b"open 1"), "other entries must stay plain");

    encryptor.rotate(1).unwrap();
    wait(|done| log.append(mixed(20..22), done));
    reencrypt_all(&log);
    assert_eq!(log.key_usage().unwrap().encrypted, [(encryptor.keys()[0].id, 11)].into());
    assert!(encryptor.finish_migration(encryptor.epoch()).unwrap());
    assert_eq!(log.entries(0..99, usize::MAX).unwrap(), mixed(0..22));
    log.close();
    drop(log);
    let dir = encrypted_dir(&temp.path().join("1"), ResourceSet::default());
    let log = LogStore::open(&dir).unwrap();
    assert!(dir.encryptor().is_migrated());
    assert_eq!(log.entries(0..99, usize::MAX).unwrap(), mixed(0..22));
    log.close();
    drop(log);

    let off = encrypted_dir(&temp.path().join("1"), ResourceSet::NONE);
    let log = LogStore::open(&off).unwrap();
    assert!(!off.encryptor().is_migrated());
    reencrypt_all(&log);
    assert!(log.key_usage().unwrap().encrypted.is_empty());
    assert_eq!(log.entries(0..99, usize::MAX).unwrap(), mixed(0..22));
}

#[test]
fn missing_key_is_named_in_the_error() {
    let temp = tempfile::tempdir().unwrap();
    let dir = encrypted_dir(temp.path(), ResourceSet::default());
    let log = LogStore::open(&dir).unwrap();
    wait(|done| log.append(mixed(0..1), done));
    log.close();
    drop(log);
    let keyring = temp.path().join("keys").join("ring");
    std::fs::remove_file(&keyring).unwrap();
    let resources = ResourceSet::default();
    let fresh = Encryptor::open(&EncryptionConfig { keyring: keyring.clone(), resources }).unwrap();
    let error = LogStore::open(&dir.clone().with_encryptor(fresh)).err().unwrap();
    let missing = dir.encryptor().keys()[0].id.to_string();
    assert!(error.to_string().contains(&missing), "{error}");
    assert!(!keyring.exists(), "a missing keyring must not be replaced");
}
