//! Stores cluster images on this node, and serves the control-plane replicas' requests for them. A
//! cluster image is a container image that the cluster keeps on its own nodes instead of in a
//! registry.
//!
//! Each node gives its copy of such an image a tag of its own in the container runtime, called a
//! cluster tag. The node *holds* an image if the runtime has that tag and the node has a record of
//! the image. The record is written last, so an image whose load was interrupted does not count. A
//! held image is only removed at a replica's request, because only replicas know where the other
//! copies are.

mod export;
mod pull;
mod receive;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_agent_core::machine;
use kontiki_agent_core::node::NodeInfo;
use kontiki_base::keyed_semaphore::KeyedSemaphore;
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::node::{HeldImage, HeldImages};
use kontiki_runtime::Image;
use kontiki_runtime::images::cluster_tags::{NodeTags, is_cluster_tag};
use kontiki_runtime::images::store::ImageStore;

pub use self::pull::Replica;
use self::records::Records;
use crate::ImageManager;

/// How many images of one namespace a node receives at a time. Exports have a separate limit of the
/// same size.
const TRANSFERS_PER_NAMESPACE: usize = 8;
const MAX_IMAGES_PER_NAMESPACE: usize = 2048;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this node's runtime is simulated, and cannot hold images")]
    Unsupported,
    #[error("this node does not have the image")]
    NotHeld,
    #[error("the image is used by {0}")]
    InUse(String),
    #[error(
        "the image is for {image}, but this node runs {node}. Build the image for the node's \
         platform."
    )]
    WrongPlatform { image: String, node: String },
    #[error(
        "this node already holds the maximum of {MAX_IMAGES_PER_NAMESPACE} images of the namespace"
    )]
    TooManyImages,
    /// The request is invalid.
    #[error(transparent)]
    Transfer(#[from] kontiki_image_transfer::Error),
    #[error("failed to export the image: {0}")]
    Export(#[source] kontiki_image_transfer::Error),
    #[error(transparent)]
    Runtime(#[from] kontiki_runtime::Error),
    #[error("failed to write the record of the cluster's images: {0}")]
    Record(#[source] std::io::Error),
}

pub type Result<T> = std::result::Result<T, Error>;

pub(crate) struct State {
    pub(crate) tags: NodeTags,
    records: Arc<Records>,
    replica: Arc<dyn Replica>,
    /// A lock for each image, taken while the image is added or removed.
    changes: KeyedSemaphore<ClusterImage, 1>,
    receives: KeyedSemaphore<String, TRANSFERS_PER_NAMESPACE>,
    exports: KeyedSemaphore<String, TRANSFERS_PER_NAMESPACE>,
    last_saved: export::LastSaved,
}

impl State {
    pub(crate) fn new(node: &NodeInfo, dir: Option<&Path>, replica: Arc<dyn Replica>) -> Self {
        Self {
            tags: NodeTags::new(&node.cluster_id, &node.name),
            records: Arc::new(Records::read(dir)),
            replica,
            changes: KeyedSemaphore::default(),
            receives: KeyedSemaphore::default(),
            exports: KeyedSemaphore::default(),
            last_saved: export::LastSaved::default(),
        }
    }
}

/// Whether the image has the cluster tag of any node. Several nodes can share one runtime.
pub(crate) fn is_held(image: &Image) -> bool {
    image.tags.iter().any(|tag| is_cluster_tag(tag))
}

impl ImageManager {
    /// Lists the recorded images that the runtime still has. The runtime loses images when its
    /// store is rebuilt.
    pub async fn held_images(&self) -> Result<HeldImages> {
        let mut items = self.cluster.records.all();
        if !items.is_empty() {
            let listed = self.runtime.images().await?;
            let tags: BTreeSet<String> = listed.into_iter().flat_map(|it| it.tags).collect();
            items.retain(|held| tags.contains(&self.cluster.tags.tag(&held.image)));
        }
        Ok(HeldImages { items })
    }

    /// Removes this node's tag and record of an image. Succeeds if the node does not have the
    /// image.
    pub async fn release(&self, image: &ClusterImage) -> Result<()> {
        let records = &self.cluster.records;
        let tag = self.cluster.tags.tag(image);
        let _change = self.cluster.changes.acquire(image.clone()).await;
        if let Some(pod) = self.pods_by_image().remove(&image.to_string()) {
            return Err(Error::InUse(pod));
        }
        let _exclusive =
            records.lock_for_removal(image).ok_or_else(|| Error::InUse("a transfer".into()))?;
        self.runtime.remove_image(&tag).await?;
        if self.runtime.image(&tag).await?.is_some() {
            return Err(Error::InUse("a container".into()));
        }
        records.set(image, None).await.map_err(Error::Record)
    }

    /// Removes this node's tags that have no record. An interrupted load leaves such a tag.
    /// Replicas do not know these images, so they would never ask for their removal.
    pub(crate) async fn remove_unrecorded(&self) -> kontiki_runtime::Result<()> {
        for tag in self.runtime.images().await?.into_iter().flat_map(|it| it.tags) {
            if let Some(image) = self.cluster.tags.parse(&tag)
                && tag == self.cluster.tags.tag(&image)
                && let Some(_change) = self.cluster.changes.acquire(image.clone()).now_or_never()
                && self.cluster.records.get(&image).is_none()
                && !self.pods_by_image().contains_key(&image.to_string())
            {
                self.runtime.remove_image(&tag).await?;
            }
        }
        Ok(())
    }

    /// Finds the local image for an image reference in a pod. If the reference names a cluster
    /// image, the caller has already checked that the image belongs to the pod's namespace.
    ///
    /// A runtime also finds an image by its id, or by a prefix of the id. A pod could use an id to
    /// bypass the namespace check, so a lookup by id does not find an image that has only cluster
    /// tags.
    pub(crate) async fn find(&self, reference: &str) -> kontiki_runtime::Result<Option<Image>> {
        if let Some(image) = self.cluster_image(reference) {
            // Drop the digests, because they name this node's tag, which is in no registry.
            return Ok(self.held(&image).await?.map(|(_, it)| Image { digests: Vec::new(), ..it }));
        }
        let has_other_name =
            |it: &Image| it.tags.iter().chain(&it.digests).any(|name| !is_cluster_tag(name));
        Ok(self.runtime.image(reference).await?.filter(|it| !is_held(it) || has_other_name(it)))
    }

    /// Parses a reference to a cluster image. Returns `None` for any other reference. Also returns
    /// `None` on a simulated node, whose runtime pretends to pull every image.
    pub(crate) fn cluster_image(&self, reference: &str) -> Option<ClusterImage> {
        if self.runtime.image_store().is_some() { ClusterImage::parse(reference) } else { None }
    }

    async fn held(
        &self,
        image: &ClusterImage,
    ) -> kontiki_runtime::Result<Option<(HeldImage, Image)>> {
        let Some(record) = self.cluster.records.get(image) else {
            return Ok(None);
        };
        let held = HeldImage { image: image.clone(), description: record.description.clone() };
        Ok(self.runtime.image(&self.cluster.tags.tag(image)).await?.map(|found| (held, found)))
    }

    fn store(&self) -> Result<&dyn ImageStore> {
        self.runtime.image_store().ok_or(Error::Unsupported)
    }

    /// The directory in which the runtime stores images. Falls back to the node's data directory if
    /// the runtime's directory is not visible to this process.
    async fn runtime_dir(&self) -> Result<PathBuf> {
        let root = PathBuf::from(self.runtime.info().await?.root_dir);
        Ok(if root.exists() { root } else { self.node.data_dir.clone() })
    }

    /// How much can be written to a directory before pods would be evicted.
    fn room_bytes(&self, dir: &Path) -> u64 {
        match machine::disk(dir) {
            // The file system does not report its size.
            (0, _) => u64::MAX,
            (size, free) => free.saturating_sub(self.node.thresholds.disk.resolve(size)),
        }
    }
}
