//! Lists and removes the node's images on request, and finds out what uses them.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_agent_core::pod::{PodExt as _, image_volume_references};
use kontiki_apimachinery::pod::image::Reference;
use kontiki_runtime::images::PAUSE_IMAGE;
use kontiki_runtime::images::cluster_tags::is_cluster_tag;
use kontiki_runtime::images::inventory::NodeImage;
use kontiki_runtime::{Error, Image, Result};

use super::{ImageManager, archives, cluster, gc};

/// The length of an abbreviated image id. `:latest` is appended to a shorter name such as `db`,
/// because a runtime would otherwise also treat the name as the prefix of an id.
const SHORT_ID_CHARS: usize = 12;
const CLUSTER: &str = "the cluster";

impl ImageManager {
    pub async fn list(&self) -> Result<Vec<NodeImage>> {
        let mut users = self.users().await?;
        let images = self.runtime.images().await?;
        let listed = |mut image: Image| {
            let held = cluster::is_held(&image).then(|| CLUSTER.to_owned());
            // An image that the node stores for the cluster has an internal tag in the runtime.
            // Show the reference that pods use for the image instead of that tag.
            let references = image.tags.iter().filter_map(|tag| self.cluster.tags.parse(tag));
            let references: BTreeSet<String> = references.map(String::from).collect();
            image.tags.retain(|tag| !is_cluster_tag(tag));
            image.tags.extend(references);
            image.digests.retain(|digest| !is_cluster_tag(digest));
            NodeImage { used_by: users.remove(&image.id).or(held), ..describe(image) }
        };
        Ok(images.into_iter().map(listed).collect())
    }

    /// Removes an image, or only the given tag if the image has other tags. Returns `None` if the
    /// node does not have the image.
    pub async fn remove(&self, name: &str) -> Result<Option<NodeImage>> {
        if Reference::parse(name).is_none() {
            return Err(Error::Refused(format!("{name:?} is not the name or the id of an image")));
        }
        let needs_tag = name.len() < SHORT_ID_CHARS && !name.contains(':');
        let name = if needs_tag { format!("{name}:latest") } else { name.to_owned() };
        let local_name = self.cluster_image(&name).map(|it| self.cluster.tags.tag(&it));
        let Some(image) = self.runtime.image(local_name.as_ref().unwrap_or(&name)).await? else {
            return Ok(None);
        };
        if let Some(user) = self.users().await?.get(&image.id) {
            return Err(Error::Conflict(format!("{name} is used by {user}")));
        }
        if cluster::is_held(&image) {
            return Err(Error::Conflict(format!(
                "{name} is kept by {CLUSTER}. The image is removed automatically once no recent \
                 revision of a workload needs it."
            )));
        }
        self.runtime.remove_image(&name).await?;
        if self.runtime.image(&name).await?.is_some() {
            return Err(Error::Conflict(match &image.tags[..] {
                [] | [_] => format!("{name} is used by a container"),
                tags => format!(
                    "{name} has several tags. To remove the image, remove each of {}.",
                    tags.join(", ")
                ),
            }));
        }
        let mut removed = describe(image);
        match self.runtime.image(&removed.id).await? {
            Some(left) => removed.tags.retain(|tag| !left.tags.contains(tag)),
            None => self.forget(&removed.id),
        }
        Ok(Some(removed))
    }

    /// Removes unused images, regardless of how much space is free. This covers images that the
    /// node has pulled, and loaded images whose tags have moved to a newer version.
    pub async fn prune(&self) -> Result<Vec<NodeImage>> {
        let mut candidates = self.pulled.unused(self.node.now_ms());
        candidates.extend(gc::replaced(self).await?);
        if self.is_on_containerd().await? {
            // Also remove images without a name. That is safe on containerd, but on Docker such
            // images may belong to the machine's users.
            let all = self.runtime.images().await?.into_iter();
            let nameless = all.filter(|it| it.tags.is_empty() && it.digests.is_empty());
            candidates.extend(nameless.map(|it| (it.id, [].into())));
        }
        Ok(gc::remove_unused(self, candidates).await?.into_iter().map(describe).collect())
    }

    /// Returns the images that are in use, as a map from the image id to a description of one user,
    /// such as `pod shop/web`. An image is in use if a pod spec refers to it, or if the node itself
    /// needs it.
    ///
    /// The map misses the image of a container whose tag has since moved to another image. The
    /// runtime itself refuses to remove such an image.
    pub(super) async fn users(&self) -> Result<BTreeMap<String, String>> {
        let mut by_reference = BTreeMap::from([(PAUSE_IMAGE.to_owned(), "sandboxes".to_owned())]);
        by_reference.extend(self.pods_by_image());
        let mut users = archives::imported_ids(&self.node);
        for (reference, user) in by_reference {
            match self.find(&reference).await {
                Ok(found) => users.extend(found.map(|image| (image.id, user))),
                // One pod's unusable reference must not stop the collection of other images.
                Err(Error::Refused(error)) => {
                    tracing::debug!(error, reference, "failed to look up an image")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(users)
    }

    /// Maps each image reference in this node's pods to a description of one pod that uses it.
    pub(super) fn pods_by_image(&self) -> BTreeMap<String, String> {
        let mut by_reference = BTreeMap::new();
        for pod in self.cache.desired_pods().values() {
            let ephemeral = pod.ephemeral_containers();
            let containers =
                pod.spec().containers.iter().chain(pod.init_containers()).chain(&ephemeral);
            let references =
                containers.filter_map(|it| it.image.as_deref()).chain(image_volume_references(pod));
            for reference in references.filter(|it| Reference::parse(it).is_some()) {
                by_reference
                    .insert(reference.into(), format!("pod {}/{}", pod.namespace(), pod.name()));
            }
        }
        by_reference
    }

    pub(super) async fn is_on_containerd(&self) -> Result<bool> {
        Ok(self.runtime.info().await?.version.starts_with("containerd://"))
    }

    /// Removes the records of an image that is gone.
    pub(super) fn forget(&self, id: &str) {
        self.pulled.removed(id);
        self.loaded.removed(id);
    }
}

fn describe(Image { id, tags, digests, size_bytes, .. }: Image) -> NodeImage {
    NodeImage { id, tags, digests, size_bytes: Some(size_bytes), used_by: None }
}
