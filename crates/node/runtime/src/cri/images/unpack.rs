//! Unpacks the layers of a loaded image, and syncs each layer to disk before committing it.
//!
//! containerd's transfer service could unpack the layers too, but it commits them without syncing.
//! After a power cut, the files of such a layer would be empty in every image that uses the layer.

use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};

use super::content::chain_id;
use super::daemon_config::DEFAULT_SNAPSHOTTER;
use super::{CALL_TIMEOUT, messages as pb, optional};
use crate::cri::Cri;
use crate::images::store::Blob;
use crate::{Error, Result};

const LAYER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

impl Cri {
    /// Unpacks the missing layers of the image `id`, whose manifest or index is `target`. If
    /// containerd does not use the default snapshotter, this does nothing, and CRI unpacks the
    /// layers when it creates the image's first container.
    pub(super) async fn unpack(&self, id: &str, target: &pb::Descriptor) -> Result<()> {
        if self.daemon_config().await.snapshotter != DEFAULT_SNAPSHOTTER {
            return Ok(());
        }
        let absent = || Error::NotFound(format!("no such image: {id}"));
        let manifest = self.manifests(target).await?.into_iter().find(|it| it.config.digest == id);
        let layers = manifest.ok_or_else(absent)?.layers;
        let diff_ids = self.image_config(id).await?.ok_or_else(absent)?.diff_ids();
        if layers.len() != diff_ids.len() {
            return Err(Error::Refused(
                "the image's manifest and config list different layers".into(),
            ));
        }
        let mut parent = String::new();
        for (index, (layer, diff_id)) in layers.into_iter().zip(diff_ids).enumerate() {
            let name = chain_id(&parent, &diff_id);
            self.refer_to_snapshot(id, &index.to_string(), &name).await?;
            let stat = self.snapshot_request(&name).await;
            if optional::<()>(self.unary(pb::STAT_SNAPSHOT, stat, CALL_TIMEOUT).await)?.is_none() {
                let key = format!("kontiki-unpack-{:016x}", SystemRandom.bits());
                self.refer_to_snapshot(id, &key, &key).await?;
                let unpacked = self.unpack_layer(&key, &parent, layer, &diff_id).await;
                // Remove the temporary snapshot. It is already gone if the layer was committed.
                let remove = self.snapshot_request(&key).await;
                let removed = self.unary(pb::REMOVE_SNAPSHOT, remove, CALL_TIMEOUT).await;
                unpacked.and(optional::<()>(removed))?;
                self.refer_to_snapshot(id, &key, "").await?;
            }
            parent = name;
        }
        Ok(())
    }

    async fn unpack_layer(
        &self,
        key: &str,
        parent: &str,
        layer: Blob,
        diff_id: &str,
    ) -> Result<()> {
        let prepare =
            pb::SnapshotRequest { parent: parent.into(), ..self.snapshot_request(key).await };
        let pb::MountsResponse { mounts } =
            self.unary(pb::PREPARE_SNAPSHOT, prepare, CALL_TIMEOUT).await?;
        let Blob { media_type, digest, size } = layer;
        let diff = Some(pb::Descriptor { media_type, digest, size: size.cast_signed() });
        let apply = pb::ApplyRequest { diff, mounts, sync_fs: true };
        let pb::ApplyResponse { applied } =
            self.unary(pb::APPLY_DIFF, apply, LAYER_TIMEOUT).await?;
        if applied.is_none_or(|applied| applied.digest != diff_id) {
            return Err(Error::Refused(format!("the layer {diff_id} does not match its digest")));
        }
        let commit = pb::CommitSnapshotRequest {
            snapshotter: DEFAULT_SNAPSHOTTER.into(),
            name: chain_id(parent, diff_id),
            key: key.into(),
        };
        match self.unary(pb::COMMIT_SNAPSHOT, commit, LAYER_TIMEOUT).await {
            // Another load or a pull has unpacked the same layer meanwhile.
            Err(Error::Conflict(_)) => Ok(()),
            committed => committed,
        }
    }

    /// Labels an image's config, so that containerd's garbage collector keeps a snapshot for as
    /// long as the image exists. An empty `snapshot` removes the label.
    async fn refer_to_snapshot(&self, id: &str, suffix: &str, snapshot: &str) -> Result<()> {
        let label = format!("containerd.io/gc.ref.snapshot.{DEFAULT_SNAPSHOTTER}/{suffix}");
        let update = pb::UpdateContentRequest {
            update_mask: Some(pb::FieldMask { paths: vec![format!("labels.{label}")] }),
            info: Some(pb::ContentInfo {
                digest: id.into(),
                labels: [(label, snapshot.into())].into(),
            }),
        };
        self.unary(pb::UPDATE_CONTENT, update, CALL_TIMEOUT).await
    }
}
