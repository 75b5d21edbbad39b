//! A claim's repository: taking, listing, restoring and removing its backups. All calls block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{Chunker, ConfigFile, KeyId, SnapshotFile, SnapshotId};
use rustic_core::{
    ConfigOptions, Credentials, KeyOptions, OpenStatus, PruneOptions, RepositoryBackends,
    RepositoryOptions,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::backend::{Backend, Failure};
use crate::files::Files;
use crate::password::Password;
use crate::source::{ROOT, Source};

/// Databases overwrite scattered pages of 4 to 16 KiB. With restic's chunks of about 1 MiB, a
/// change of 1% of the pages would store most of the volume again.
const MIN_CHUNK_BYTES: usize = 16 << 10;
const MAX_CHUNK_BYTES: usize = 1 << 20;
/// A backup takes some hundred bytes of memory for each chunk, so a volume that would have more
/// chunks than this gets larger chunks.
const TARGET_CHUNKS: u64 = 1 << 20;
/// A pack is in memory as a whole, on the node and on the replica.
const PACK_BYTES: u32 = 8 << 20;
/// Pruning reads the trees of all backups, so it only runs once in this many backups, or in `keep`
/// backups if that is fewer.
const MAX_BACKUPS_PER_PRUNE: u64 = 24;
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

/// One of restic's snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    pub id: String,
    /// Orders the backups of a repository, whatever the nodes' clocks said. It is 0 if another
    /// program took the backup.
    pub number: u64,
    pub unix_ms: u64,
    /// The full id of the cluster that took it.
    pub cluster: String,
    pub node: String,
    /// The name of the volume's directory on that node.
    pub handle: String,
    pub claim: Claim,
    pub size_bytes: u64,
    /// The bytes of the packs that it added to the repository.
    pub added_bytes: u64,
    /// Whether no file changed while the backup ran, so that the backup shows a single point in
    /// time.
    pub is_consistent: bool,
}

pub struct BackupOptions {
    pub volume: PathBuf,
    /// A subdirectory to back up instead of the whole volume; empty for the whole volume.
    pub within: PathBuf,
    pub cluster: String,
    pub node: String,
    pub claim: Claim,
    pub unix_ms: u64,
    /// Reads all files, whatever their timestamps, and fails if one changes meanwhile.
    pub is_strict: bool,
}

pub struct Repository {
    inner: rustic_core::Repository<OpenStatus>,
    backend: Arc<Backend>,
    failure: Failure,
}

impl Repository {
    /// Returns `None` if the repository does not exist. `runtime` runs the operations of `files`.
    pub fn open(
        files: Arc<dyn Files>,
        password: &Password,
        runtime: Handle,
        failure: Failure,
    ) -> Result<Option<Self>> {
        let backend = Arc::new(Backend::new(files, runtime, failure.clone()));
        let closed = closed(&backend, &failure)?;
        if failure.explain(closed.config_id())?.is_none() {
            return Ok(None);
        }
        let key = Credentials::Masterkey(password.master_key());
        Ok(Some(Self { inner: failure.explain(closed.open(&key))?, backend, failure }))
    }

    pub fn open_or_create(
        files: Arc<dyn Files>,
        password: &Password,
        runtime: Handle,
        failure: Failure,
    ) -> Result<Self> {
        let backend = Arc::new(Backend::new(files, runtime, failure.clone()));
        let closed = closed(&backend, &failure)?;
        let key = Credentials::Masterkey(password.master_key());
        let opened = match failure.explain(closed.config_id())? {
            Some(_) => closed.open(&key),
            None => closed.init(&key, &KeyOptions::default(), &config(MIN_CHUNK_BYTES)?),
        };
        let inner = failure.explain(opened)?;
        if failure.explain(inner.list::<KeyId>())?.next().is_none() {
            failure.explain(inner.add_key(password.expose(), &KeyOptions::default()))?;
        }
        Ok(Self { inner, backend, failure })
    }

    /// All backups, from the oldest to the newest.
    pub fn backups(&self) -> Result<Vec<Backup>> {
        let mut backups = Vec::new();
        for id in self.failure.explain(self.inner.list::<SnapshotId>())? {
            backups.push(describe(id, &self.snapshot(id)?));
        }
        backups.sort_by_key(|backup| (backup.number, backup.unix_ms));
        Ok(backups)
    }

    /// Backs up a volume completely or not at all.
    pub fn back_up(&mut self, options: BackupOptions) -> Result<Backup> {
        let failure = self.failure.clone();
        let now = Timestamp::from_millisecond(options.unix_ms.try_into()?)?;
        let source = Source::open(&options.volume, &options.within, now, failure.clone())?;
        let before = source.survey()?;
        if let Some(chunk_bytes) = larger_chunks(self.inner.config(), before.size_bytes) {
            failure.explain(self.inner.apply_config(&config(chunk_bytes)?))?;
        }
        let handle = options
            .volume
            .file_name()
            .context("the volume has no name")?
            .to_string_lossy()
            .into_owned();
        let earlier = self.backups()?;
        let mut archiving = rustic_core::BackupOptions::default();
        // The times of files are only comparable within one directory of one node.
        let is_parent = |backup: &&Backup| backup.handle == handle && backup.node == options.node;
        match earlier.iter().rfind(is_parent) {
            Some(parent) if !options.is_strict => {
                archiving.parent_opts.parents = vec![parent.id.clone()];
            }
            _ => archiving.parent_opts.force = true,
        }
        let snapshot = SnapshotFile {
            time: now.to_zoned(TimeZone::UTC),
            hostname: options.node,
            ..SnapshotFile::default()
        };
        let indexed = failure.explain(self.reopen()?.to_indexed_ids())?;
        let discards_snapshots = &self.backend.discards_snapshots;
        discards_snapshots.store(true, Ordering::SeqCst);
        let archived = indexed.archive(&archiving, &source, snapshot, &[Path::new("/").join(ROOT)]);
        discards_snapshots.store(false, Ordering::SeqCst);
        let mut snapshot = failure.explain(archived)?;

        let is_consistent = source.survey()? == before;
        ensure!(
            is_consistent || !options.is_strict,
            "files of the volume changed during the backup"
        );
        let mut details = Details {
            number: earlier.last().map_or(0, |last| last.number).saturating_add(1),
            cluster: options.cluster,
            handle,
            claim: options.claim,
            is_consistent,
        };
        let mut description = serde_json::to_string(&details)?;
        if description.len() > MAX_DETAILS_BYTES {
            details.claim.labels.clear();
            description = serde_json::to_string(&details)?;
        }
        snapshot.description = Some(description);
        failure.explain(self.inner.save_snapshots(vec![snapshot.clone()]))?;
        let id = *self.backend.saved_snapshot.lock();
        Ok(describe(id.into(), &snapshot))
    }

    /// Removes all but the last `keep` backups of the claim that `newest` belongs to; 0 keeps all.
    /// Backups of an earlier claim with the same name stay, so that an empty claim that replaces
    /// one deleted by mistake does not displace them. Backups by the cluster that this one was
    /// restored from stay too, because that cluster may still be running.
    pub fn apply_retention(&self, newest: &Backup, keep: usize) -> Result<()> {
        if keep == 0 {
            return Ok(());
        }
        let mut own = self.backups()?;
        own.retain(|backup| {
            backup.claim.uid == newest.claim.uid && backup.cluster == newest.cluster
        });
        own.truncate(own.len().saturating_sub(keep));
        let ids: Vec<SnapshotId> = own
            .iter()
            .map(|backup| self.failure.explain(backup.id.parse()))
            .collect::<Result<_>>()?;
        self.failure.explain(self.inner.delete_snapshots(&ids))?;
        let period = MAX_BACKUPS_PER_PRUNE.min(keep as u64);
        if !ids.is_empty() && newest.number.is_multiple_of(period) {
            // By default, packs are only deleted 23 hours after a prune has marked them, so pruning
            // is safe while other jobs run.
            let options = PruneOptions::default();
            let plan = self.failure.explain(self.inner.prune_plan(&options))?;
            self.failure.explain(self.inner.prune(&options, plan))?;
        }
        Ok(())
    }

    /// Writes a backup to the new directory `target`, whose parent only the caller may write to.
    pub fn restore(&self, id: &str, target: &Path) -> Result<Backup> {
        let id = self.failure.explain(id.parse())?;
        let snapshot = self.snapshot(id)?;
        let indexed = self.failure.explain(self.reopen()?.to_indexed())?;
        crate::restore::restore(&indexed, &self.failure, &snapshot, target)?;
        Ok(describe(id, &snapshot))
    }

    /// Opens another handle to the repository, because loading the index consumes a handle.
    fn reopen(&self) -> Result<rustic_core::Repository<OpenStatus>> {
        let key = Credentials::Masterkey(self.inner.key());
        self.failure.explain(closed(&self.backend, &self.failure)?.open(&key))
    }

    fn snapshot(&self, id: SnapshotId) -> Result<SnapshotFile> {
        let snapshot = self.failure.explain(self.inner.get_file(&id));
        snapshot.with_context(|| format!("cannot read the backup {id}"))
    }
}

/// The properties of a backup that restic's format has no field for. They are stored as the
/// snapshot's description.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Details {
    number: u64,
    cluster: String,
    handle: String,
    claim: Claim,
    is_consistent: bool,
}

fn describe(id: SnapshotId, snapshot: &SnapshotFile) -> Backup {
    // A snapshot that restic has written or rewritten has no details. It can be restored, and
    // retention leaves it alone.
    let details: Details = (snapshot.description.as_deref())
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let summary = snapshot.summary.as_ref();
    let unix_ms = snapshot.time.timestamp().as_millisecond();
    Backup {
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
    }
}

fn closed(backend: &Arc<Backend>, failure: &Failure) -> Result<rustic_core::Repository<()>> {
    let options = RepositoryOptions::default().no_cache(true);
    let backends = RepositoryBackends::new(backend.clone(), None);
    failure.explain(rustic_core::Repository::new(&options, &backends))
}

fn config(chunk_bytes: usize) -> Result<ConfigOptions> {
    let size = |n_bytes: String| n_bytes.parse().map(Some).map_err(anyhow::Error::msg);
    let mut options = ConfigOptions::default();
    options.set_chunker = Some(Chunker::FixedSize);
    options.set_chunk_size = size(chunk_bytes.to_string())?;
    options.set_datapack_size = size(PACK_BYTES.to_string())?;
    options.set_datapack_growfactor = Some(0);
    options.set_treepack_growfactor = Some(0);
    Ok(options)
}

/// The new chunk size, if a volume has outgrown the current size. The size grows in large steps,
/// because after each step, changed files are stored again in full.
fn larger_chunks(config: &ConfigFile, volume_bytes: u64) -> Option<usize> {
    let mut chunk_bytes = MIN_CHUNK_BYTES;
    while chunk_bytes < MAX_CHUNK_BYTES && volume_bytes > chunk_bytes as u64 * TARGET_CHUNKS {
        chunk_bytes *= 4;
    }
    (chunk_bytes > config.chunk_size()).then_some(chunk_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_with_the_volume_and_never_shrink() {
        let larger = |chunk_kib: usize, volume_gib: u64| {
            let config = ConfigFile { chunk_size: Some(chunk_kib << 10), ..ConfigFile::default() };
            larger_chunks(&config, volume_gib << 30).map(|n_bytes| n_bytes >> 10)
        };
        assert_eq!(larger(16, 16), None);
        assert_eq!(larger(16, 17), Some(64));
        assert_eq!(larger(64, 4000), Some(1024));
        assert_eq!(larger(256, 1), None);
    }
}
