//! Repairs a restic repository, which stores blobs (file chunks and directory trees) in files
//! called packs. A pack is live until it is retired for being damaged or mostly unused. This module
//! finds the blobs that backups need, and makes sure that each of them has a copy in a live pack.

use std::collections::{HashMap, HashSet};

use anyhow::Result;
use rustic_core::repofile::{BlobType, Tree};
use rustic_core::{FileType, Id};

use crate::files::File;
use crate::format::Blob;
use crate::index::{Index, Pack, State};
use crate::settings::PACK_BYTES;

/// Blobs by type and id. The id alone is ambiguous, because a file can have the same bytes as the
/// listing of a directory.
pub(crate) type BlobSet = HashSet<(BlobType, Id)>;

/// Reads the selected live packs, and retires those that are damaged. Returns the bytes read.
pub(crate) fn read_back(index: &mut Index, is_selected: impl Fn(Id) -> bool) -> Result<u64> {
    let storage = index.storage;
    let mut n_bytes = 0;
    for pack in 0..index.packs.len() {
        let id = index.packs[pack].id;
        if !index.is_live(pack) || !is_selected(id) {
            continue;
        }
        let content = index.read_pack(pack)?;
        n_bytes += content.bytes().len() as u64;
        let is_intact = |blob| storage.cipher.decode_blob(content.bytes(), blob).is_some();
        if !index.packs[pack].blobs.iter().all(is_intact) {
            storage.report(File { kind: FileType::Pack, id }, "is corrupt");
            index.retire(pack);
        }
    }
    Ok(n_bytes)
}

/// The blobs that these trees refer to, including the trees themselves.
pub(crate) fn needed_blobs(index: &mut Index, roots: &[Id]) -> Result<BlobSet> {
    let mut needed = BlobSet::new();
    let mut pending = roots.to_vec();
    while let Some(id) = pending.pop() {
        if needed.insert((BlobType::Tree, id))
            && let Some(tree) = index.read_tree(id)?
        {
            needed.extend(chunks(&tree));
            pending.extend(subtrees(&tree));
        }
    }
    Ok(needed)
}

/// Returns the trees that are lost, or contain a lost blob at any depth.
pub(crate) fn incomplete_trees(
    index: &mut Index,
    roots: &[Id],
    lost: &BlobSet,
) -> Result<HashSet<Id>> {
    let mut parents = HashMap::<Id, Vec<Id>>::new();
    let mut damaged = Vec::new();
    let mut pending = if lost.is_empty() { Vec::new() } else { roots.to_vec() };
    let mut visited = HashSet::new();
    while let Some(id) = pending.pop() {
        if !visited.insert(id) {
            continue;
        }
        match index.read_tree(id)? {
            Some(tree)
                if !lost.contains(&(BlobType::Tree, id))
                    && !chunks(&tree).any(|chunk| lost.contains(&chunk)) =>
            {
                for child in subtrees(&tree) {
                    parents.entry(child).or_default().push(id);
                    pending.push(child);
                }
            }
            _ => damaged.push(id),
        }
    }
    let mut incomplete = HashSet::new();
    while let Some(id) = damaged.pop() {
        incomplete.insert(id);
        damaged.extend(parents.remove(&id).into_iter().flatten());
    }
    Ok(incomplete)
}

fn chunks(tree: &Tree) -> impl Iterator<Item = (BlobType, Id)> {
    let ids = tree.nodes.iter().flat_map(|node| node.content.iter().flatten());
    ids.map(|id| (BlobType::Data, **id))
}

fn subtrees(tree: &Tree) -> impl Iterator<Item = Id> {
    tree.nodes.iter().filter_map(|node| node.subtree).map(|id| *id)
}

/// Copies each needed blob that is in no live pack into a new pack. The source is a retired pack,
/// or a blob of the other type with the same id. Returns the blobs that have no intact copy.
pub(crate) fn salvage(index: &mut Index, needed: &BlobSet) -> Result<BlobSet> {
    // If a pack turns out to be damaged when it is read, it is retired. Its other blobs must then
    // be copied too, in the next iteration. The loop ends because each blob is tried at most once.
    let mut tried = BlobSet::new();
    loop {
        let mut absent: Vec<_> = (needed.iter().copied())
            .filter(|&(kind, id)| index.find_live(kind, id).is_none())
            .collect();
        if absent.iter().all(|blob| tried.contains(blob)) {
            return Ok(absent.into_iter().collect());
        }
        absent.retain(|blob| tried.insert(*blob));
        absent.sort_by_cached_key(|&(kind, id)| {
            (kind, index.copies(id).first().map(|(pack, blob)| (*pack, blob.offset)))
        });
        // restic keeps trees and chunks in separate packs.
        for same_type in absent.chunk_by(|a, b| a.0 == b.0) {
            let mut writer = PackWriter::default();
            for &(kind, id) in same_type {
                writer.copy(index, kind, id)?;
            }
            writer.flush(index)?;
        }
    }
}

#[derive(Default)]
struct PackWriter {
    content: Vec<u8>,
    blobs: Vec<Blob>,
}

impl PackWriter {
    /// Appends the first intact copy of a blob, if there is one.
    fn copy(&mut self, index: &mut Index, kind: BlobType, id: Id) -> Result<()> {
        for (pack, blob) in index.copies(id) {
            let source = index.read_pack(pack)?;
            if index.storage.cipher.decode_blob(source.bytes(), &blob).is_some()
                && let Some(encrypted) = blob.slice(source.bytes())
            {
                self.blobs.push(Blob { kind, offset: self.content.len().try_into()?, ..blob });
                self.content.extend_from_slice(encrypted);
                break;
            }
        }
        if self.content.len() >= PACK_BYTES as usize {
            self.flush(index)?;
        }
        Ok(())
    }

    fn flush(&mut self, index: &mut Index) -> Result<()> {
        let Self { mut content, blobs } = std::mem::take(self);
        if !blobs.is_empty() {
            index.storage.cipher.append_header(&mut content, &blobs)?;
            let id = index.storage.save(FileType::Pack, content.into())?;
            index.add(Pack { id, blobs, state: State::Live });
        }
        Ok(())
    }
}
