//! Tracks which blobs a restic repository has. A blob is a chunk of a file, or a tree (the listing
//! of a directory). Blobs are stored in files called packs, and index files say which pack holds
//! which blob.
//!
//! This module reads the index files, and corrects their entries against the packs that exist. Each
//! pack is in one of three states:
//!
//! ```text
//! Live ── damaged, or mostly unused ──▶ Retired ── a day later, if nothing needs it ──▶ Missing
//! ```
//! Deduplication, verification and restic itself use only the live packs. A retired pack can still
//! be read, but never becomes live again. Instead, `repair` copies the needed blobs into a new
//! pack. This lets jobs of several clusters use a repository at the same time without a lock.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{BlobType, Tree};
use rustic_core::{FileType, Id};

use crate::files::File;
use crate::format::{Blob, IndexEntry, IndexFile, pack_size};
use crate::storage::{Content, Storage};

/// A new index file is started once the current one has this many blobs, as in restic.
const BLOBS_PER_FILE: usize = 50_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Live,
    Retired { since: Timestamp },
    Missing,
}

pub(crate) struct Pack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
    pub(crate) state: State,
}

pub(crate) struct Index<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) now: Timestamp,
    /// All known packs. The other fields refer to a pack by its position in this list.
    pub(crate) packs: Vec<Pack>,
    /// Each copy of a blob, as its id, its pack, and its position in that pack.
    blobs: BTreeSet<(Id, u32, u32)>,
    /// For each index file, the packs that it lists and the state that it records for each pack.
    files: BTreeMap<Id, Vec<(usize, State)>>,
    /// The index files that [`save`](Self::save) removes.
    obsolete: Vec<Id>,
}

impl<'a> Index<'a> {
    /// Reads the index without changing the repository.
    pub(crate) fn load(storage: &'a Storage, now: Timestamp) -> Result<Self> {
        let (packs, blobs, files, obsolete) = Default::default();
        let mut index = Self { storage, now, packs, blobs, files, obsolete };
        index.read_files()?;
        // A job writes packs before their index file. Listing the packs after reading the index
        // ensures that a new pack does not look missing.
        let mut sizes = storage.list(FileType::Pack)?;
        for pack in &mut index.packs {
            let size = sizes.remove(&pack.id);
            let is_live = pack.state == State::Live;
            let file = File { kind: FileType::Pack, id: pack.id };
            match size {
                None if is_live => {
                    storage.report(file, "is missing");
                    pack.state = State::Missing;
                }
                None => pack.state = State::Missing,
                Some(size) if is_live && u64::from(size) != pack_size(&pack.blobs) => {
                    storage.report(file, "has the wrong size");
                    pack.state = State::Retired { since: now };
                }
                Some(_) => {}
            }
        }
        sizes.into_keys().try_for_each(|id| index.adopt(id))?;
        Ok(index)
    }

    fn read_files(&mut self) -> Result<()> {
        let mut positions = BTreeMap::new();
        let now = self.now;
        for id in self.storage.list(FileType::Index)?.into_keys() {
            let content = self.storage.read(FileType::Index, id)?;
            let decoded = self.storage.cipher.decode_file::<IndexFile>(content.bytes());
            let file = match decoded {
                Ok(file) if content.is_intact() => file,
                decoded => {
                    // `Storage::read` has reported the files that are not intact.
                    if let (Err(error), true) = (decoded, content.is_intact()) {
                        let problem = format!("cannot be decoded: {error:#}");
                        self.storage.report(File { kind: FileType::Index, id }, &problem);
                    }
                    // Replacing the file loses no data, because `adopt` rebuilds its entries from
                    // the headers of the packs.
                    self.obsolete.push(id);
                    continue;
                }
            };
            let live = file.packs.into_iter().map(|entry| (State::Live, entry));
            let retired = file.packs_to_delete.into_iter().map(|entry| {
                let since = entry.time.as_ref().and_then(|time| time.parse().ok());
                (State::Retired { since: since.unwrap_or(now) }, entry)
            });
            let mut recorded = Vec::new();
            for (state, IndexEntry { id, blobs, .. }) in live.chain(retired) {
                let position = *positions
                    .entry(id)
                    .or_insert_with(|| self.add(Pack { id, blobs: Vec::new(), state }));
                // An entry may have no blobs: rustic omits them when it retires a pack that was in
                // no index file.
                if self.packs[position].blobs.is_empty() {
                    self.set_blobs(position, blobs);
                }
                self.packs[position].state = self.packs[position].state.max(state);
                recorded.push((position, state));
            }
            self.files.insert(id, recorded);
        }
        Ok(())
    }

    /// Adds a pack that no index file lists, by reading the pack's header. Its index file may have
    /// been lost, or never written.
    fn adopt(&mut self, id: Id) -> Result<()> {
        let content = self.storage.read(FileType::Pack, id)?;
        let retired = State::Retired { since: self.now };
        let (blobs, state) = match (self.storage.cipher.read_header(content.bytes()), content) {
            (_, Content::Missing | Content::Unreadable) => return Ok(()),
            (Ok(blobs), Content::Intact(_)) => (blobs, State::Live),
            (Ok(blobs), Content::Corrupt(_)) => (blobs, retired),
            (Err(error), Content::Intact(_)) => {
                // The pack's contents are unknown, so a backup may need them. Leave the pack out of
                // the index, so that pruning never deletes it.
                self.storage.report_undecodable(File { kind: FileType::Pack, id }, &error);
                return Ok(());
            }
            (Err(_), Content::Corrupt(_)) => (Vec::new(), retired),
        };
        self.add(Pack { id, blobs, state });
        Ok(())
    }

    /// Adds a pack, and returns its position.
    pub(crate) fn add(&mut self, mut pack: Pack) -> usize {
        let position = self.packs.len();
        let blobs = std::mem::take(&mut pack.blobs);
        self.packs.push(pack);
        self.set_blobs(position, blobs);
        position
    }

    fn set_blobs(&mut self, pack: usize, blobs: Vec<Blob>) {
        self.blobs.extend(blobs.iter().zip(0..).map(|(blob, idx)| (blob.id, pack as u32, idx)));
        self.packs[pack].blobs = blobs;
    }

    pub(crate) fn retire(&mut self, pack: usize) {
        if self.is_live(pack) {
            self.packs[pack].state = State::Retired { since: self.now };
        }
    }

    pub(crate) fn is_live(&self, pack: usize) -> bool {
        self.packs[pack].state == State::Live
    }

    /// Returns all copies of a blob, each with its pack. Copies in live packs come first. A tree
    /// and a chunk with the same id have the same bytes, so either can stand in for the other.
    pub(crate) fn copies(&self, id: Id) -> Vec<(usize, Blob)> {
        let mut copies: Vec<_> = (self.blobs.range((id, 0, 0)..=(id, u32::MAX, u32::MAX)))
            .map(|&(_, pack, idx)| (pack as usize, self.packs[pack as usize].blobs[idx as usize]))
            .collect();
        copies.sort_by_key(|(pack, _)| self.packs[*pack].state);
        copies
    }

    /// The first live pack that holds a blob with this type and id.
    pub(crate) fn find_live(&self, kind: BlobType, id: Id) -> Option<(usize, Blob)> {
        self.copies(id).into_iter().find(|(pack, blob)| blob.kind == kind && self.is_live(*pack))
    }

    /// Reads a pack, and retires it if it is damaged.
    pub(crate) fn read_pack(&mut self, pack: usize) -> Result<Content> {
        if self.packs[pack].state == State::Missing {
            return Ok(Content::Missing);
        }
        let content = self.storage.read(FileType::Pack, self.packs[pack].id)?;
        if !content.is_intact() {
            self.retire(pack);
        }
        Ok(content)
    }

    /// The content of a blob; `None` if no copy is intact.
    pub(crate) fn read_blob(&mut self, id: Id) -> Result<Option<Vec<u8>>> {
        for (pack, blob) in self.copies(id) {
            let content = self.read_pack(pack)?;
            match self.storage.cipher.decode_blob(content.bytes(), &blob) {
                Some(plain) => return Ok(Some(plain)),
                None => self.retire(pack),
            }
        }
        Ok(None)
    }

    pub(crate) fn read_tree(&mut self, id: Id) -> Result<Option<Tree>> {
        let tree = self.read_blob(id)?.map(|json| serde_json::from_slice(&json));
        tree.transpose().with_context(|| format!("the directory {id} has an unknown format"))
    }

    /// Makes the next [`save`](Self::save) merge the small index files. They accumulate, because
    /// each backup adds a small index file.
    pub(crate) fn compact(&mut self) {
        let small = self.files.extract_if(.., |_, recorded| {
            let sizes = recorded.iter().map(|(pack, _)| self.packs[*pack].blobs.len());
            sizes.sum::<usize>() < BLOBS_PER_FILE
        });
        self.obsolete.extend(small.map(|(id, _)| id));
    }

    /// Replaces the index files that are damaged or outdated.
    pub(crate) fn save(&mut self) -> Result<()> {
        let outdated = self.files.extract_if(.., |_, recorded| {
            recorded.iter().any(|(pack, state)| self.packs[*pack].state != *state)
        });
        self.obsolete.extend(outdated.map(|(id, _)| id));
        let recorded: BTreeSet<usize> = self.files.values().flatten().map(|it| it.0).collect();
        let mut batch = Vec::new();
        let mut n_blobs = 0;
        for position in (0..self.packs.len()).filter(|it| !recorded.contains(it)) {
            let pack = &self.packs[position];
            if pack.state != State::Missing {
                batch.push((position, pack.state));
                n_blobs += pack.blobs.len();
            }
            if n_blobs >= BLOBS_PER_FILE {
                self.write_file(std::mem::take(&mut batch))?;
                n_blobs = 0;
            }
        }
        if !batch.is_empty() {
            self.write_file(batch)?;
        }
        for id in self.obsolete.drain(..) {
            self.storage.discard(FileType::Index, id);
        }
        Ok(())
    }

    fn write_file(&mut self, packs: Vec<(usize, State)>) -> Result<()> {
        let mut file = IndexFile::default();
        for (position, state) in &packs {
            let Pack { id, blobs, .. } = &self.packs[*position];
            let (list, time) = match state {
                State::Retired { since } => (&mut file.packs_to_delete, Some(since.to_string())),
                _ => (&mut file.packs, None),
            };
            list.push(IndexEntry { id: *id, blobs: blobs.clone(), time });
        }
        let id = self.storage.save(FileType::Index, self.storage.cipher.encode_file(&file)?)?;
        self.files.insert(id, packs);
        Ok(())
    }

    /// The ids of the index files that are accurate. Call [`save`](Self::save) first.
    pub(crate) fn into_files(self) -> Vec<Id> {
        self.files.into_keys().collect()
    }
}
