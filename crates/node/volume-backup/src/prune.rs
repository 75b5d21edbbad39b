//! Frees the space of data that no backup needs.
//!
//! A restic repository stores blobs (file chunks and directory trees) in files called packs.
//! Pruning marks mostly unused packs as retired, copies the blobs that are still needed into new
//! packs, and deletes the retired packs a day later.
//!
//! `rustic_core`'s own prune is not used for two reasons. It fails as long as any backup is
//! damaged. And if a tree and a chunk have the same id, it keeps only one of them.

use std::collections::{BTreeMap, HashSet};

use anyhow::Result;
use rustic_core::jiff::SignedDuration;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id};

use crate::index::{Index, State};
use crate::repair::{BlobSet, needed_blobs, salvage};
use crate::settings::PACK_BYTES;

/// How long a retired pack is kept. This must exceed the longest job, because a job of another
/// cluster may still use the pack.
const DELETION_DELAY: SignedDuration = SignedDuration::from_hours(24);
/// Packs are rewritten until their unused bytes are at most this percentage of the used bytes.
const MAX_UNUSED_PERCENT: u64 = 5;
/// One prune copies at most this percentage of the used bytes, or `MIN_REPACK_BYTES` if that is
/// more.
const MAX_REPACK_PERCENT: u64 = 10;
const MIN_REPACK_BYTES: u64 = 8 * PACK_BYTES as u64;
/// Each backup adds small packs. They are merged once there are more than this.
const MAX_SMALL_PACKS: usize = 32;
const SMALL_PACK_BYTES: u64 = PACK_BYTES as u64 / 4;

/// Prunes a repository. `roots` are the root directories of the readable backups.
pub(crate) fn prune(mut index: Index, roots: &[Id], has_unreadable_backups: bool) -> Result<()> {
    let storage = index.storage;
    let needed = needed_blobs(&mut index, roots)?;
    let lacks_trees = salvage(&mut index, &needed)?.iter().any(|it| it.0 == BlobType::Tree);
    // Delete nothing while a snapshot or a tree is unreadable. The file may become readable again,
    // and may refer to blobs that look unused now.
    if storage.has_unreadable_files() && (lacks_trees || has_unreadable_backups) {
        return index.save();
    }
    for pack in wasteful_packs(&index, &needed) {
        index.retire(pack);
    }
    let lost: HashSet<Id> = salvage(&mut index, &needed)?.into_iter().map(|it| it.1).collect();
    let mut expired = Vec::new();
    for pack in &mut index.packs {
        if let State::Retired { since } = pack.state
            && index.now.duration_since(since) >= DELETION_DELAY
            && !pack.blobs.iter().any(|blob| lost.contains(&blob.id))
        {
            pack.state = State::Missing;
            expired.push(pack.id);
        }
    }
    index.compact();
    index.save()?;
    expired.into_iter().try_for_each(|id| storage.remove(FileType::Pack, id))
}

struct Usage {
    pack: usize,
    used_bytes: u64,
    unused_bytes: u64,
}

/// The live packs that are worth replacing.
fn wasteful_packs(index: &Index, needed: &BlobSet) -> Vec<usize> {
    let mut used = BTreeMap::<usize, u64>::new();
    for (pack, blob) in needed.iter().filter_map(|&(kind, id)| index.find_live(kind, id)) {
        *used.entry(pack).or_default() += u64::from(blob.length);
    }
    let usage = |pack: usize| {
        let size_bytes: u64 = index.packs[pack].blobs.iter().map(|it| u64::from(it.length)).sum();
        let used_bytes = used.get(&pack).copied().unwrap_or(0);
        Usage { pack, used_bytes, unused_bytes: size_bytes - used_bytes }
    };
    let live = (0..index.packs.len()).filter(|pack| index.is_live(*pack));
    let mut packs: Vec<Usage> = live.map(usage).collect();
    // Sort the packs so that those that free the most space for each copied byte come first.
    packs.sort_by_key(|it| it.used_bytes * 1000 / (it.used_bytes + it.unused_bytes).max(1));

    let used_bytes: u64 = used.values().sum();
    let mut unused_bytes: u64 = packs.iter().map(|it| it.unused_bytes).sum();
    let mut budget = MIN_REPACK_BYTES.max(used_bytes * MAX_REPACK_PERCENT / 100);
    let merges = used.values().filter(|it| **it < SMALL_PACK_BYTES).count() > MAX_SMALL_PACKS;
    let mut selected = Vec::new();
    for usage in packs {
        let is_wasteful = usage.used_bytes == 0
            || (usage.unused_bytes > 0 && unused_bytes > used_bytes * MAX_UNUSED_PERCENT / 100)
            || (merges && usage.used_bytes < SMALL_PACK_BYTES);
        if is_wasteful && usage.used_bytes <= budget {
            budget -= usage.used_bytes;
            unused_bytes -= usage.unused_bytes;
            selected.push(usage.pack);
        }
    }
    selected
}
