//! Backs up the cluster's images. Each image is uploaded to the backup destination. An image
//! expires after it has been unused for some time, and its backup is deleted once no snapshot of
//! the cluster needs the image any more.
//!
//! One replica (the uploader) does all of this in a single task, so a deletion cannot remove a
//! layer that an upload relies on.

mod destination;
mod encryption;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use kontiki_backup_store::Content;
use kontiki_base::ticks;
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::node::Export;

pub use self::destination::Destination;
use self::destination::Folder;
use crate::record::{self, BackupState, Record, hex_of};
use crate::{ImageStore, PERIOD};

pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often a backup is read in full to detect damaged files. Only one image is read each time,
/// and the images take turns.
pub(crate) const SCRUB_PERIOD: Duration = Duration::from_secs(6 * 3600);
const MAX_ERROR_CHARS: usize = 500;

/// What the uploading replica remembers between calls of `back_up`. Times are monotonic.
#[derive(Default)]
pub(crate) struct Uploader {
    /// The number of the newest snapshot at the time when the files were last checked. The check is
    /// repeated after each new snapshot.
    checked_after: Option<u64>,
    retry_at: BTreeMap<ClusterImage, Duration>,
    scrub_at: Option<Duration>,
}

/// The outcome of reading the backups of all images.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verification {
    pub intact: Vec<ClusterImage>,
    pub damaged: Vec<ClusterImage>,
    /// The images that have not reached this destination yet, or whose backups are on another
    /// replica's disk.
    pub pending: Vec<ClusterImage>,
}

impl ImageStore {
    /// Keeps the backups of images up to date. Every replica runs this task, but only the uploader
    /// does any work.
    pub async fn keep_backups(&self) -> Infallible {
        let mut uploader = Uploader::default();
        loop {
            ticks::next(PERIOD).await;
            if let Err(error) = self.back_up(&mut uploader).await {
                tracing::warn!("failed to maintain the backups of images: {error:#}");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Reads an image from the backups, in the same format in which a node would export it.
    pub(crate) async fn read_backup(
        &self,
        image: &ClusterImage,
        export: &Export,
    ) -> Result<Content> {
        let destination = self.backups.destination().await?;
        let destination = destination.context("backups are off or paused")?;
        let config = export.has_config.then_some(image.id());
        let blobs = config.into_iter().chain(export.layers.iter().map(|it| hex_of(it)));
        let blobs: Vec<_> = blobs.map(str::to_owned).collect();
        // Each cluster writes to its own directory, which is named after its series. The other
        // series are searched too, so the image is found even if the series is unknown.
        let series = self.backups.last_snapshot().unwrap_or_default().series;
        destination.read(&series, image.namespace(), blobs).await
    }

    /// Runs one round of uploads and maintenance. It contacts the destination only for a new image,
    /// once after each snapshot, and once per `SCRUB_PERIOD`.
    pub(crate) async fn back_up(&self, uploader: &mut Uploader) -> Result<()> {
        let records = record::all(&self.snapshot());
        if records.is_empty() || !self.backups.is_uploader() {
            return Ok(());
        }
        let last = self.backups.last_snapshot()?;
        let now = self.clock.monotonic();
        let destination = match self.backups.destination().await {
            Ok(Some(destination)) if !last.series.is_empty() => destination,
            Ok(_) => return Ok(()),
            Err(error) => {
                for record in &records {
                    if record.backup.folder.is_none() {
                        self.record_failure(&record.image, &error).await?;
                    }
                }
                return Err(error);
            }
        };
        uploader.retry_at.retain(|_, time| *time > now);
        for record in &records {
            let folder = destination.folder(&last.series, record.image.namespace());
            if record.is_wanted()
                && record.backup.folder != Some(folder.location())
                && !uploader.retry_at.contains_key(&record.image)
            {
                // Set the retry time in advance, so that it also applies if no node has the image
                // at the moment.
                uploader.retry_at.insert(record.image.clone(), now + RETRY_DELAY);
                match self.upload_image(&record.image, &folder).await {
                    Ok(true) => drop(uploader.retry_at.remove(&record.image)),
                    Ok(false) => {}
                    Err(error) => self.record_failure(&record.image, &error).await?,
                }
            }
        }
        if uploader.checked_after != Some(last.number) {
            self.backups.ensure_writable().await?;
            let oldest = self.backups.oldest_snapshot().await?;
            for records in record::by_namespace(&records) {
                let namespace = records[0].image.namespace();
                let folder = destination.folder(&last.series, namespace);
                self.check_files(namespace, &folder).await?;
                if let Some(oldest) = oldest {
                    self.prune(namespace, &folder, &last.series, oldest).await?;
                }
            }
            uploader.checked_after = Some(last.number);
        }
        if now >= *uploader.scrub_at.get_or_insert(now + SCRUB_PERIOD) {
            uploader.scrub_at = Some(now + SCRUB_PERIOD);
            // The wall clock selects the image, so that the rotation continues when another replica
            // becomes the uploader.
            let turn = self.clock.unix_ms() / 1000 / SCRUB_PERIOD.as_secs();
            let wanted = Vec::from_iter(records.iter().filter(|it| it.is_wanted()).cloned());
            if let Some(index) = (turn as usize).checked_rem(wanted.len()) {
                self.verify_images(&destination, &wanted[index..][..1]).await?;
            }
        }
        Ok(())
    }

    async fn record_failure(&self, image: &ClusterImage, error: &anyhow::Error) -> Result<()> {
        let message: String = format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect();
        tracing::warn!(%image, "failed to back up an image: {message}");
        self.modify(image, |_, record| record.backup.error = Some(message.clone())).await
    }

    /// Uploads the blobs that the directory lacks. Returns false if no connected node has them.
    async fn upload_image(&self, image: &ClusterImage, folder: &Folder) -> Result<bool> {
        // Read the record again, because earlier uploads of this round may have taken a long time.
        let Some(record) = record::find(&self.snapshot(), image) else {
            return Ok(false);
        };
        self.backups.ensure_writable().await?;
        let stored = folder.list().await?;
        let sources = self.sources(&record, "");
        for blob in record.blobs() {
            let is_damaged = record.backup.damaged.contains(&blob);
            // The upload of another image may have repaired the file.
            if stored.contains(&blob) && (!is_damaged || folder.is_intact(&blob).await?) {
                continue;
            }
            if sources.is_empty() {
                return Ok(false);
            }
            self.upload_blob(image, &blob, &sources, folder).await?;
            // Read the file back, and mark it as damaged unless that succeeds. Otherwise the next
            // attempt would accept the file just because it exists.
            let is_intact = folder.is_intact(&blob).await;
            if !matches!(is_intact, Ok(true)) {
                self.record_damage(image.namespace(), &blob).await?;
            }
            let location = folder.location();
            ensure!(is_intact?, "the destination did not store {location}{blob} intact");
        }
        let backup = BackupState { folder: Some(folder.location()), ..BackupState::default() };
        self.modify(image, |_, record| record.backup = backup.clone()).await?;
        tracing::info!(%image, "backed up an image");
        Ok(true)
    }

    async fn upload_blob(
        &self,
        image: &ClusterImage,
        blob: &str,
        sources: &[String],
        folder: &Folder,
    ) -> Result<()> {
        let has_config = blob == image.id();
        let layers = if has_config { Vec::new() } else { vec![format!("sha256:{blob}")] };
        let export = Export { has_config, layers };
        let mut failure = anyhow!("no node has the image");
        for source in sources {
            let writing = async {
                folder.write(blob, self.agent(source).export(image, &export).await?).await
            };
            match writing.await {
                Ok(()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Marks a blob as damaged in each image of the namespace that contains it. The next upload of
    /// any of these images repairs the blob.
    async fn record_damage(&self, namespace: &str, blob: &str) -> Result<()> {
        for record in record::in_namespace(&self.snapshot(), namespace) {
            if record.blobs().contains(blob) {
                self.modify(&record.image, |_, record| {
                    record.backup.folder = None;
                    record.backup.damaged.insert(blob.to_owned());
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Looks for images whose files are missing, and marks them for another upload.
    async fn check_files(&self, namespace: &str, folder: &Folder) -> Result<()> {
        let records = record::in_namespace(&self.snapshot(), namespace);
        let stored = folder.list().await?;
        let location = Some(folder.location());
        for record in records {
            let lost = &record.blobs() - &stored;
            if record.backup.folder == location && !lost.is_empty() {
                tracing::warn!(image = %record.image, "the backup of an image has lost files");
                self.modify(&record.image, |_, record| {
                    record.backup.folder = None;
                    record.backup.damaged.extend(lost.iter().cloned());
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Deletes the images that expired before the snapshot with the number `oldest` began.
    async fn prune(
        &self,
        namespace: &str,
        folder: &Folder,
        series: &str,
        oldest: u64,
    ) -> Result<()> {
        let is_unneeded = |record: &Arc<Record>| {
            let expired_at = record.expired_at.as_ref();
            record.holders.is_empty()
                && expired_at.is_some_and(|it| it.series == series && it.number < oldest)
        };
        if !record::in_namespace(&self.snapshot(), namespace).iter().any(is_unneeded) {
            return Ok(());
        }
        self.store.read_barrier().await?;
        // An image whose record cannot be decoded may share any layer with the expired images.
        let Some(records) = record::complete_namespace(&self.snapshot(), namespace) else {
            return Ok(());
        };
        let (unneeded, needed): (Vec<_>, Vec<_>) = records.into_iter().partition(is_unneeded);
        let kept: BTreeSet<_> = needed.iter().flat_map(|it| it.blobs()).collect();
        for record in unneeded {
            for blob in &record.blobs() - &kept {
                folder.delete(&blob).await?;
            }
            self.forget(&record).await?;
        }
        Ok(())
    }

    /// Reads the backups of all images that have not expired. Damaged backups are marked for
    /// another upload.
    ///
    /// `is_shared` tells whether all replicas are known to see the same files at the destination.
    pub async fn verify(&self, is_shared: bool) -> Result<Verification> {
        let records = record::all(&self.snapshot());
        if records.is_empty() {
            return Ok(Verification::default());
        }
        if !is_shared && !self.backups.is_uploader() {
            let wanted = records.iter().filter(|it| it.is_wanted());
            let (pending, damaged): (Vec<_>, _) =
                wanted.partition(|it| it.backup.damaged.is_empty());
            let images =
                |records: Vec<&Arc<Record>>| records.iter().map(|it| it.image.clone()).collect();
            return Ok(Verification {
                intact: Vec::new(),
                damaged: images(damaged),
                pending: images(pending),
            });
        }
        let destination = self.backups.destination().await?;
        self.verify_images(&destination.context("backups are off or paused")?, &records).await
    }

    async fn verify_images(
        &self,
        destination: &Destination,
        records: &[Arc<Record>],
    ) -> Result<Verification> {
        let series = self.backups.last_snapshot()?.series;
        let mut result = Verification::default();
        let mut is_intact = BTreeMap::new();
        for record in records {
            let image = record.image.clone();
            let namespace = record.image.namespace();
            let folder = destination.folder(&series, namespace);
            if !record.is_wanted() {
                continue;
            }
            let mut is_whole = record.backup.damaged.is_empty();
            if is_whole && record.backup.folder != Some(folder.location()) {
                result.pending.push(image);
                continue;
            }
            for blob in record.blobs() {
                let key = (namespace, blob);
                if !is_intact.contains_key(&key) {
                    let outcome = folder.is_intact(&key.1).await?;
                    if !outcome {
                        self.record_damage(namespace, &key.1).await?;
                    }
                    is_intact.insert(key.clone(), outcome);
                }
                is_whole &= is_intact[&key];
            }
            if is_whole { result.intact.push(image) } else { result.damaged.push(image) }
        }
        Ok(result)
    }
}
