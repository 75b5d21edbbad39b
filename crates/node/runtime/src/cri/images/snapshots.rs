//! The unpacked layers of images, for image volumes and for filling volumes.
//!
//! Layers are reached through a view, a read-only snapshot on top of them. The view is a root for
//! containerd's garbage collector, so mounted layers survive even if somebody removes their image.
//! It is released once the image is gone and nothing mounts it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::TryStreamExt as _;

use super::{CALL_TIMEOUT, copy, messages as pb, only, optional, within};
use crate::cri::Cri;
use crate::images::layers;
use crate::{Error, Fill, Result};

/// The key of a view is this prefix and the image's id.
const VIEW_PREFIX: &str = "kontiki-view-";

impl Cri {
    pub(crate) async fn layers_inner(&self, id: &str) -> Result<Option<Vec<PathBuf>>> {
        self.view(id).await.map(Some)
    }

    pub(crate) async fn fill_inner(&self, fill: &Fill) -> Result<()> {
        let layers = self.view(&fill.image).await?;
        let path = fill.path.clone();
        let directory = fill.directory.clone();
        let copy = move || copy::from_layers(&layers, Path::new(&path), Path::new(&directory));
        let copied = tokio::task::spawn_blocking(copy).await.map_err(std::io::Error::other);
        copied.and_then(|result| result).map_err(|error| {
            Error::Refused(format!("failed to copy {} of {}: {error}", fill.path, fill.image))
        })
    }

    async fn view(&self, reference: &str) -> Result<Vec<PathBuf>> {
        let absent = || Error::NotFound(format!("no such image: {reference}"));
        let pb::CriImage { id, repo_tags, .. } =
            self.image_status(reference).await?.ok_or_else(absent)?;
        let parent = self.image_config(&id).await?.ok_or_else(absent)?.chain_id();
        let stat = self.snapshot_request(&parent).await;
        if let Err(Error::NotFound(_)) =
            self.unary::<_, ()>(pb::STAT_SNAPSHOT, stat, CALL_TIMEOUT).await
        {
            // The image's load was interrupted, or is still running.
            self.unpack(&id, &self.target_of(repo_tags.first().unwrap_or(&id)).await?).await?;
        }
        let view = pb::SnapshotRequest {
            parent,
            labels: BTreeMap::from([("containerd.io/gc.root".into(), "kontiki".into())]),
            ..self.snapshot_request(&format!("{VIEW_PREFIX}{id}")).await
        };
        match self.unary(pb::VIEW_SNAPSHOT, view, CALL_TIMEOUT).await {
            Ok(mounts) => directories(mounts),
            Err(Error::Conflict(_)) => self.existing_view(&id).await?.ok_or_else(absent),
            Err(Error::NotFound(cause)) => Err(Error::Refused(format!(
                "containerd has not unpacked {reference} ({cause}). Remove the image, and pull it \
                 again."
            ))),
            Err(error) => Err(error),
        }
    }

    async fn existing_view(&self, id: &str) -> Result<Option<Vec<PathBuf>>> {
        let view = self.snapshot_request(&format!("{VIEW_PREFIX}{id}")).await;
        let mounts = optional(self.unary(pb::SNAPSHOT_MOUNTS, view, CALL_TIMEOUT).await)?;
        mounts.map(directories).transpose()
    }

    pub(super) async fn is_view_mounted(&self, id: &str) -> Result<bool> {
        let view = match self.existing_view(id).await {
            // A view that consists of no directories cannot have been mounted.
            Err(Error::Refused(_)) => None,
            other => other?,
        };
        let Some(view) = view else {
            return Ok(false);
        };
        layers::is_mounted(&view)
            .map_err(|error| Error::Refused(format!("failed to read the mount table: {error}")))
    }

    /// Removes the views that are no longer needed.
    pub(super) async fn release_views(&self) -> Result<()> {
        for key in self.snapshots_named(VIEW_PREFIX).await? {
            let id = key.trim_start_matches(VIEW_PREFIX);
            if self.image_status(id).await?.is_none() && !self.is_view_mounted(id).await? {
                self.remove_view(id).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn remove_view(&self, id: &str) -> Result<()> {
        let view = self.snapshot_request(&format!("{VIEW_PREFIX}{id}")).await;
        optional::<()>(self.unary(pb::REMOVE_SNAPSHOT, view, CALL_TIMEOUT).await).map(drop)
    }

    pub(super) async fn snapshot_request(&self, key: &str) -> pb::SnapshotRequest {
        let snapshotter = self.daemon_config().await.snapshotter;
        pb::SnapshotRequest { snapshotter, key: key.to_owned(), ..pb::SnapshotRequest::default() }
    }

    /// The keys of the snapshots that begin with `prefix`.
    pub(super) async fn snapshots_named(&self, prefix: &str) -> Result<Vec<String>> {
        let list = pb::ListSnapshotsRequest {
            snapshotter: self.daemon_config().await.snapshotter,
            filters: vec![format!("name~=\"^{prefix}\"")],
        };
        let pages = self.call_streams(pb::LIST_SNAPSHOTS, only(list)).await?;
        let pages: Vec<pb::ListSnapshotsResponse> =
            within(CALL_TIMEOUT, pb::LIST_SNAPSHOTS, pages.try_collect()).await?;
        Ok(pages.into_iter().flat_map(|page| page.info).map(|info| info.name).collect())
    }
}

/// The directories of a view, the topmost first.
fn directories(view: pb::MountsResponse) -> Result<Vec<PathBuf>> {
    if let [mount] = &view.mounts[..] {
        if mount.kind == "bind" {
            return Ok(vec![PathBuf::from(&mount.source)]);
        }
        let lower = mount.options.iter().find_map(|option| option.strip_prefix("lowerdir="));
        if mount.kind == "overlay"
            && let Some(lower) = lower
        {
            return Ok(lower.split(':').map(PathBuf::from).collect());
        }
    }
    Err(Error::Refused(
        "containerd's snapshotter does not keep layers as directories. Use the overlayfs \
         snapshotter."
            .into(),
    ))
}
