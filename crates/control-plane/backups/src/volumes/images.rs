//! Lets the cluster's store of container images use the backup destination. Images are backed up to
//! the same destination as volumes, and with the same key.

use std::sync::Arc;

use anyhow::Result;
use async_trait::async_trait;
use kontiki_backup_store::is_not_found;
use kontiki_cluster_images::ClusterImage;
use kontiki_image_store::{Backups, Destination, ImageStore, SnapshotId, Verification};
use kontiki_volume_backup::api::ImageVerification;

use super::VolumeBackups;
use crate::record::{self, Record};

impl VolumeBackups {
    /// Creates the cluster's image store, which backs up its images through `self`.
    pub fn image_store(self: &Arc<Self>) -> ImageStore {
        let agents = self.api.node_client();
        let is_local = self.settings.is_local_cluster();
        ImageStore::new(self.consensus.clone(), agents, is_local, self.clone(), self.clock.clone())
    }

    /// Backs up images until it is aborted. A change of the settings cancels the running upload, so
    /// that new settings need not wait for the old destination.
    pub async fn back_up_images(self: Arc<Self>, images: Arc<ImageStore>) {
        loop {
            let policy = self.settings.backup_policy();
            tokio::select! {
                never = images.keep_backups(), if policy.is_some() => match never {},
                () = self.settings.backup_policy_changed(policy.as_ref()) => {}
            }
        }
    }

    /// Verifies the backups of images. Returns `None` if the cluster has no images.
    pub(super) async fn verify_images(self: &Arc<Self>) -> Result<Option<ImageVerification>> {
        let images = self.image_store();
        let is_shared = self.checker(&*self.snapshot_policy()?).is_destination_shared()?;
        let result = images.verify(is_shared).await?;
        let names = |images: &[ClusterImage]| images.iter().map(ToString::to_string).collect();
        Ok((result != Verification::default()).then(|| ImageVerification {
            intact: names(&result.intact),
            damaged: names(&result.damaged),
            unchecked: names(&result.pending),
        }))
    }
}

#[async_trait]
impl Backups for VolumeBackups {
    fn last_snapshot(&self) -> Result<SnapshotId> {
        let Record { series, number, .. } = Record::read(&self.consensus)?;
        Ok(SnapshotId { series, number })
    }

    /// Whether this replica uploads the images. If backups are configured in the cluster settings,
    /// the leader uploads them. If each replica has its own config file, the leader may have no
    /// backup settings or a different destination. In that case, the replica that took the last
    /// snapshot uploads the images.
    fn is_uploader(&self) -> bool {
        match self.settings.backup_policy() {
            Some(policy) if policy.is_cluster_wide => {
                self.consensus.leadership().borrow().is_leader
            }
            Some(_) => {
                let last = Record::read_status(&self.consensus, record::NAME).last;
                last.is_some_and(|it| it.replica == self.replica)
            }
            None => false,
        }
    }

    async fn destination(&self) -> Result<Option<Destination>> {
        let Some(policy) = self.settings.backup_policy() else {
            return Ok(None);
        };
        let is_new = !self.has_key();
        let key = self.key().await?;
        // The key has just been generated, so no snapshot of the cluster contains it. Take a new
        // snapshot now, so that a restored cluster has the key.
        if is_new {
            Record::update(&self.consensus, record::NAME, |it| it.is_due_now = true).await?;
        }
        Ok(Some(key.into_destination(policy.store.files.clone())))
    }

    async fn ensure_writable(&self) -> Result<()> {
        self.checker(&*self.snapshot_policy()?).ensure_not_emptied().await
    }

    async fn oldest_snapshot(&self) -> Result<Option<u64>> {
        let policy = self.snapshot_policy()?;
        let series = self.last_snapshot()?.series;
        if policy.keep == 0 {
            return Ok(None);
        }
        match policy.store.list().await {
            Err(error) if is_not_found(&error) => Ok(None),
            names => Ok(names?.iter().filter(|it| it.series == series).map(|it| it.number).min()),
        }
    }
}
