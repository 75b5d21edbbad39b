//! Manages encryption at rest on this replica: rotates keys when the cluster asks for it, and
//! re-encrypts records on disk until all of them match the configuration.
//!
//! A key rotation is requested through a number in the replicated state. A replica whose key
//! belongs to an earlier rotation makes a new key. So a rotation only needs a quorum, and a replica
//! that was down rotates when it returns. Everything else is local: rewrite the state, rewrite the
//! log, replace the snapshot, delete the old keys. The work can be interrupted at any point: the
//! keyring records that it is unfinished, and the next start begins it again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_base::limits;
use kontiki_replication::{
    IfUndecodable, ProposeError, ReadError, Record, RecordError, ReplicatedStore,
};
use kontiki_state::Snapshot;
use kontiki_storage::{Error, KeyInfo, KeyUsage, SnapshotDir};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::disk::files::Files;
use crate::replica::Replica;

/// How often a replica checks for a new rotation or unfinished work.
const PERIOD: Duration = Duration::from_secs(1);
/// Delay after a failed pass.
const RETRY: Duration = Duration::from_secs(30);
/// The sequence number of the requested key rotation. An undecodable record is an error, because
/// counting from zero again would not rotate any key.
const ROTATION: Record<u64> = Record::new("encryption-rotation", IfUndecodable::Refuse);

/// The status of encryption at rest on a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// The configured resources to encrypt.
    pub resources: String,
    /// The number of the rotation that created the current key.
    pub rotation: u64,
    /// Whether every record is stored as configured, and encrypted ones use the current key.
    pub is_migrated: bool,
    /// All keys, the current one first.
    pub keys: Vec<KeyInfo>,
    pub objects: KeyUsage,
    pub entries: KeyUsage,
}

/// Rotates keys and migrates records until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, files: Files) {
    let encryptor = files.dir.encryptor();
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let requested = requested_rotation(&replica.machine.store.snapshot());
        // Rewriting needs free space.
        if replica.disk_full.load(Ordering::Relaxed) {
            continue;
        }
        let result = match (encryptor.is_migrated(), requested > encryptor.rotation()) {
            (true, false) => continue,
            // The previous rotation is finished first, so that the keyring stays short.
            (true, true) => encryptor.rotate(requested),
            (false, _) => migrate(&replica, &files).await,
        };
        if let Err(error) = result {
            tracing::error!(%error, "some records on the disk are not encrypted as configured");
            sleep(RETRY).await;
        }
    }
}

/// Rewrites every record on disk that is not encrypted as configured. If new such records appear
/// meanwhile, the next pass handles them.
async fn migrate(replica: &Replica, files: &Files) -> Result<(), Error> {
    let encryptor = files.dir.encryptor();
    let epoch = encryptor.epoch();
    let state = files.state.clone();
    let log = files.log.clone();
    let mut from = None;
    loop {
        let state = state.clone();
        from = blocking(move || state.reencrypt(from.as_deref())).await?;
        if from.is_none() {
            break;
        }
    }
    let mut from = Some(0);
    while let Some(index) = from {
        let log = log.clone();
        from = blocking(move || log.reencrypt(index)).await?;
    }
    blocking(move || {
        state.compact_encrypted()?;
        log.compact_entries()?;
        state.flush();
        // This fails if the state was closed meanwhile, in which case nothing was flushed.
        state.key_usage().map(|_| ())
    })
    .await?;
    replace_snapshot(replica, files).await?;
    if encryptor.finish_migration(epoch)? {
        tracing::info!(key = %encryptor.keys()[0].id, "all encrypted records use the current key");
    }
    Ok(())
}

/// Makes a new snapshot and waits until all others are gone, since they may need old keys.
async fn replace_snapshot(replica: &Replica, files: &Files) -> Result<(), Error> {
    let machine = replica.machine.clone();
    blocking(move || machine.rebuild_snapshot().map(drop)).await?;
    loop {
        let dir = files.dir.clone();
        if blocking(move || SnapshotDir::is_only_snapshot(&dir)).await? {
            return Ok(());
        }
        sleep(PERIOD).await;
    }
}

/// Runs work on the blocking pool, which only cancels it when the runtime shuts down. The caller is
/// about to be dropped then, and must not panic, because that would abort the process.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// The number of the latest requested rotation.
pub(crate) fn requested_rotation(snapshot: &Snapshot) -> u64 {
    ROTATION.read_or_log(snapshot).map_or(0, |number| *number)
}

/// Requests new keys on all replicas, and returns the number of the rotation.
pub(crate) async fn rotate(store: &dyn ReplicatedStore) -> Result<u64, RecordError> {
    let mut attempts = limits::UPDATE_POLICY.start();
    while attempts.next().await {
        let snapshot = store.store().snapshot();
        let rotation = requested_rotation(&snapshot) + 1;
        if ROTATION.write(store, ROTATION.revision(&snapshot), &rotation).await? {
            return Ok(rotation);
        }
    }
    Err(ProposeError::Unknown.into())
}

pub(crate) async fn status(replica: &Arc<Replica>) -> Result<EncryptionStatus, ReadError> {
    let files = replica.files.clone();
    let counted = blocking(move || match files {
        Some(files) => Ok((files.state.key_usage()?, files.log.key_usage()?)),
        None => Ok(Default::default()),
    });
    let (objects, entries) = counted.await.map_err(|_| ReadError::Stopping)?;
    let encryptor = &replica.machine.encryptor;
    Ok(EncryptionStatus {
        resources: encryptor.resources().to_string(),
        rotation: encryptor.rotation(),
        is_migrated: encryptor.is_migrated(),
        keys: encryptor.keys(),
        objects,
        entries,
    })
}
