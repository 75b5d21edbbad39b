//! The description of a backup, and the snapshot file that stores it.

use std::collections::BTreeMap;

use anyhow::Result;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

use crate::files::File;
use crate::storage::{Content, Storage};

/// Replicas only accept small snapshot files, so a claim's labels are left out if the details
/// exceed this size.
const MAX_DETAILS_BYTES: usize = 8 << 10;

/// The fields that are needed to recreate a PersistentVolumeClaim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    pub storage_class: String,
    pub access_modes: Vec<String>,
    pub storage: String,
}

/// Describes one backup, which is a snapshot in restic's terms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    pub id: String,
    /// A serial number that orders the backups of a repository regardless of the nodes' clocks. It
    /// is 0 if another program took the backup.
    pub number: u64,
    pub unix_ms: u64,
    /// The full id of the cluster that took the backup.
    pub cluster: String,
    pub node: String,
    /// The name of the volume's directory on that node.
    pub handle: String,
    pub claim: Claim,
    pub size_bytes: u64,
    /// The size of the packs that the backup added to the repository.
    pub added_bytes: u64,
    /// Whether no file changed while the backup ran, so that the backup shows a single point in
    /// time.
    pub is_consistent: bool,
}

/// The properties of a backup that restic's format has no field for. They are stored as the
/// snapshot's description.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Details {
    pub(crate) number: u64,
    /// A serial number that decides when to prune, and which part of the repository to verify after
    /// this backup. Unlike `number`, it counts only the backups of one cluster. It therefore has no
    /// gaps when clusters share a repository, and no prune or verification is skipped.
    pub(crate) sequence: u64,
    pub(crate) cluster: String,
    pub(crate) handle: String,
    pub(crate) claim: Claim,
    pub(crate) is_consistent: bool,
}

pub(crate) struct Snapshot {
    pub(crate) id: Id,
    pub(crate) tree: Id,
    pub(crate) sequence: u64,
    pub(crate) backup: Backup,
}

/// All snapshot files of a repository.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// From the oldest to the newest.
    pub(crate) readable: Vec<Snapshot>,
    /// The ids of the snapshot files that cannot be read or decoded.
    pub(crate) unreadable: Vec<String>,
}

impl Snapshots {
    pub(crate) fn read(storage: &Storage) -> Result<Self> {
        let mut all = Self::default();
        for id in storage.list(FileType::Snapshot)?.into_keys() {
            let content = storage.read(FileType::Snapshot, id)?;
            match (storage.cipher.decode_file(content.bytes()), content) {
                (Ok(file), Content::Intact(_)) => all.readable.push(describe(id, &file)),
                (_, Content::Missing) => {}
                (Err(error), Content::Intact(_)) => {
                    storage.report_undecodable(File { kind: FileType::Snapshot, id }, &error);
                    all.unreadable.push(id.to_hex().as_str().to_owned());
                }
                _ => all.unreadable.push(id.to_hex().as_str().to_owned()),
            }
        }
        all.readable.sort_by_key(|it| (it.backup.number, it.backup.unix_ms));
        Ok(all)
    }

    pub(crate) fn trees(&self) -> Vec<Id> {
        self.readable.iter().map(|it| it.tree).collect()
    }

    pub(crate) fn next_sequence(&self, cluster: &str) -> u64 {
        let last = self.readable.iter().rfind(|it| it.backup.cluster == cluster);
        last.map_or(0, |it| it.sequence).wrapping_add(1)
    }
}

pub(crate) fn save(
    storage: &Storage,
    mut file: SnapshotFile,
    mut details: Details,
) -> Result<Backup> {
    if serde_json::to_string(&details)?.len() > MAX_DETAILS_BYTES {
        details.claim.labels.clear();
    }
    file.description = Some(serde_json::to_string(&details)?);
    // rustic's archiver has already set an id. Clear it, because the id is the checksum of the
    // file, and the file has changed since.
    file.id = Default::default();
    let id = storage.save(FileType::Snapshot, storage.cipher.encode_file(&file)?)?;
    Ok(describe(id, &file).backup)
}

fn describe(id: Id, snapshot: &SnapshotFile) -> Snapshot {
    // A snapshot that restic has written or rewritten has no details. It can be restored, and
    // retention leaves it alone.
    let details: Details = (snapshot.description.as_deref())
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let summary = snapshot.summary.as_ref();
    let unix_ms = snapshot.time.timestamp().as_millisecond();
    let backup = Backup {
        id: id.to_hex().as_str().to_owned(),
        number: details.number,
        unix_ms: unix_ms.max(0).cast_unsigned(),
        cluster: details.cluster,
        node: snapshot.hostname.clone(),
        handle: details.handle,
        claim: details.claim,
        size_bytes: summary.map_or(0, |it| it.total_bytes_processed),
        added_bytes: summary.map_or(0, |it| it.data_added_packed),
        is_consistent: details.is_consistent,
    };
    Snapshot { id, tree: *snapshot.tree, sequence: details.sequence, backup }
}
