//! A move or a restore of a local volume leaves its claim with several copies of the data. This
//! module keeps a record on the node's disk of which copy is current (a [`Choice`]), and keeps pods
//! and backups from using the superseded copies. `kontiki_volume_copies` describes the protocol.
//!
//! A record is kept even after the claim's directories are deleted, because restoring a snapshot of
//! the cluster can bring back a PersistentVolume that refers to a deleted directory.

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::NodeInfo;
use kontiki_apimachinery::meta::annotation;
use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_volume_copies::{Choice, Location, UNCHECKED, claim_of};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::{Error, local_path};

/// The subdirectory of the data directory that has one [`Choice`] for each claim.
const CHOICES: &str = "volume-copies";

/// Held from reading a record until replacing it, so that no update is lost.
static RECORDING: Mutex<()> = Mutex::new(());

/// The path of a claim's record. The file is named by a digest, because a namespace and a name
/// together can be too long for a file name.
fn path(node: &NodeInfo, claim: &str) -> PathBuf {
    node.data_dir.join(CHOICES).join(hex::encode(Sha256::digest(claim)) + ".json")
}

fn read(node: &NodeInfo, claim: &str) -> Result<Option<Choice>, PathError> {
    let path = path(node, claim);
    match files::read_json(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        choice => choice.map(Some).map_err(with_path(&path)),
    }
}

/// Returns all records that can be read. `read_json` logs the others, and [`record`] refuses to
/// overwrite them.
pub(super) fn list(node: &NodeInfo) -> Vec<Choice> {
    files::list(&node.data_dir.join(CHOICES))
        .filter(|path| path.extension().is_some_and(|it| it == "json"))
        .filter_map(|path| files::read_json(&path).ok())
        .collect()
}

/// Merges a choice into its claim's record, durably.
pub(super) fn record(node: &NodeInfo, choice: Choice) -> Result<(), PathError> {
    let _guard = RECORDING.lock();
    let stored = read(node, &choice.claim)?;
    let merged = stored.clone().unwrap_or_else(|| choice.clone()).merge(choice);
    if stored.as_ref() == Some(&merged) {
        return Ok(());
    }
    let folder = node.data_dir.join(CHOICES);
    let path = path(node, &merged.claim);
    let write = || {
        fs::create_dir_all(&folder)?;
        let temporary = path.with_extension("new");
        let durability = Durability::SyncFileAndDirectory;
        atomic_file::replace(&path, &temporary, Mode::DEFAULT, durability, |file| {
            file.write_all(merged.to_json().as_bytes())
        })?;
        atomic_file::sync_parent(&folder)
    };
    write().map_err(with_path(&path))
}

/// Fails if a volume refers to a superseded directory, or if the cluster has been restored and the
/// nodes have not yet reported whether they have a newer copy.
pub fn check_current(node: &NodeInfo, volume: &PersistentVolume) -> Result<(), Error> {
    let Some((location, claim)) = Location::of(volume).zip(claim_of(volume)) else {
        return Ok(());
    };
    let annotated = Choice::of(volume).map_err(Error::InvalidChoice)?;
    let known = annotated.iter().cloned().chain(read(node, &claim)?).reduce(Choice::merge);
    if let Some(choice) = known.filter(|choice| choice.superseded.contains(&location)) {
        return Err(Error::Superseded { claim, stale: location, current: choice.current });
    }
    if annotation(&volume.metadata, UNCHECKED).is_some() {
        return Err(Error::Unchecked);
    }
    // Store the choice on this disk before a pod can write data that the other copies lack.
    Ok(annotated.map_or(Ok(()), |choice| record(node, choice))?)
}

/// Runs [`check_current`] for each volume that refers to the directory `handle`. Backups need this
/// check, because a backup of a superseded directory would become the claim's newest backup.
pub(crate) fn check_directory(
    node: &NodeInfo,
    cache: &ObjectCache,
    handle: &str,
) -> Result<(), Error> {
    local_path::assigned_volumes(cache)
        .filter(|volume| local_path::handle(node, volume) == Some(handle))
        .try_for_each(|volume| check_current(node, &volume))
}
