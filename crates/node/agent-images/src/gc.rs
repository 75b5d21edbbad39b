//! Deletes unused images when the disk fills up, or when they reach their maximum age (the
//! kubelet's image garbage collection).
//!
//! The container engine may also store images that belong to the machine's users, so only two kinds
//! of images are removed:
//!
//! - images that this node has pulled;
//! - images that this node has loaded, once a newer version has taken over their tags.
//!
//! Cluster images, which the node stores on behalf of the cluster, are left alone. The control
//! plane decides when to remove them.

mod age;

use std::collections::BTreeSet;
use std::path::PathBuf;

use kontiki_agent_core::machine;
use kontiki_agent_core::pod::image_volume_references;
use kontiki_agent_core::resources::ImageGc;
use kontiki_apimachinery::pod::image::Reference;
use kontiki_runtime::{Image, Result};

use self::age::AgeLimit;
use crate::{ImageManager, archives, cluster};

/// Disk usage at which collection starts (`imageGCHighThresholdPercent`).
const HIGH_PERCENT: u64 = 85;
/// Disk usage at which collection stops (`imageGCLowThresholdPercent`).
const LOW_PERCENT: u64 = 80;
/// An image is kept if it was used within this time (`imageMinimumGCAge`).
const MIN_AGE_MS: u64 = 120_000;
/// Interval between collections, unless there is disk pressure.
const PERIOD_MS: u64 = 300_000;

/// The id of an image, and the references that it was pulled or loaded by.
type Candidate = (String, BTreeSet<String>);

#[derive(Default)]
pub struct ImageCollector {
    last_ms: u64,
    age_limit: AgeLimit,
}

impl ImageCollector {
    /// Whether `PERIOD_MS` has passed since the last collection. A collection is also due if the
    /// clock was set back by that much, because it would otherwise wait until the clock has caught
    /// up.
    fn is_due(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.last_ms) >= PERIOD_MS
    }

    fn should_collect(&self, policy: ImageGc, is_low: bool, now_ms: u64) -> bool {
        match policy {
            ImageGc::DiskUsage => is_low || self.is_due(now_ms),
            ImageGc::DiskPressure => is_low,
            ImageGc::Off => false,
        }
    }

    /// Removes the images that have been unused for too long. If the disk is too full, also removes
    /// unused images until its usage is down to `LOW_PERCENT`. If `is_low` is set, the node is
    /// under disk pressure, and all unused images are removed.
    pub async fn collect(&mut self, images: &ImageManager, is_low: bool) {
        if let Err(error) = self.age_limit.enforce(images).await {
            tracing::warn!(%error, "failed to remove images that have reached their maximum age");
        }
        let now_ms = images.node.now_ms();
        if !self.should_collect(images.node.image_gc, is_low, now_ms) {
            return;
        }
        self.last_ms = now_ms;
        collect_replaced(images).await;
        let info = images.runtime.info().await.unwrap_or_default();
        let root = match info.root_dir.as_str() {
            "" => images.node.data_dir.clone(),
            root => PathBuf::from(root),
        };
        let used_percent = || {
            let (size, free) = machine::disk(&root);
            (size.saturating_sub(free) * 100).checked_div(size).unwrap_or(0)
        };
        if !is_low && used_percent() < HIGH_PERCENT {
            return;
        }
        if let Err(error) = images.remove_unrecorded().await {
            tracing::warn!(%error, "failed to remove the images of interrupted transfers");
        }
        let pods = images.cache.desired_pods();
        let mounted: Vec<&str> =
            pods.values().flat_map(|pod| image_volume_references(pod)).collect();
        let imported = archives::imported_ids(&images.node);
        let since_ms = now_ms.saturating_sub(MIN_AGE_MS);
        for (id, references) in images.pulled.unused(since_ms) {
            if imported.contains_key(&id)
                || references.iter().any(|it| mounted.contains(&it.as_str()))
            {
                continue;
            }
            if !is_low && used_percent() <= LOW_PERCENT {
                return;
            }
            // An image that a container uses is kept, and tried again in the next collection.
            if remove(images, &id, &references).await == Ok(true) {
                tracing::info!(id, ?references, "removed an unused image");
                images.forget(&id);
            }
        }
    }
}

/// Removes unused loaded images whose tags now point to a newer version. No new pod can name them
/// by a tag, so this does not wait for the disk to fill up.
pub async fn collect_replaced(images: &ImageManager) {
    if matches!(images.node.image_gc, ImageGc::Off) {
        return;
    }
    if let Err(error) = async { remove_unused(images, replaced(images).await?).await }.await {
        tracing::warn!(%error, "failed to remove replaced images");
    }
}

/// The loaded images that have no tag left.
pub(super) async fn replaced(images: &ImageManager) -> Result<Vec<Candidate>> {
    let mut found = Vec::new();
    for (id, references) in images.loaded.all() {
        match images.runtime.image(&id).await? {
            Some(image) if image.tags.is_empty() => found.push((id, references)),
            Some(_) => {}
            None => images.loaded.removed(&id),
        }
    }
    Ok(found)
}

/// Removes the candidates that nothing uses, and returns them.
pub(super) async fn remove_unused(
    images: &ImageManager,
    mut candidates: Vec<Candidate>,
) -> Result<Vec<Image>> {
    let mut removed = Vec::new();
    if candidates.is_empty() {
        return Ok(removed);
    }
    if !images.is_on_containerd().await? {
        // Docker does not know which version of an image the agent has mounted for an image volume.
        // So keep every candidate from the same repository as a mounted image.
        for pod in images.cache.desired_pods().values() {
            for mounted in image_volume_references(pod).filter_map(Reference::parse) {
                let is_same = |it: &String| {
                    Reference::parse(it).is_some_and(|it| it.repository() == mounted.repository())
                };
                candidates.retain(|(_, references)| !references.iter().any(is_same));
            }
        }
    }
    let users = images.users().await?;
    for (id, references) in candidates {
        if let Some(image) = images.runtime.image(&id).await?
            && !users.contains_key(&image.id)
            && remove(images, &id, &references).await?
        {
            tracing::info!(id, ?references, "removed an unused image");
            images.forget(&id);
            removed.push(image);
        }
    }
    Ok(removed)
}

/// Removes an image, unless it has other tags or is in use. Returns whether it is gone.
async fn remove(images: &ImageManager, id: &str, references: &BTreeSet<String>) -> Result<bool> {
    if images.runtime.image(id).await?.is_some_and(|image| cluster::is_held(&image)) {
        return Ok(false);
    }
    for reference in references {
        let named = images.runtime.image(reference).await?;
        // Only remove the reference if it still points to this image and not to a newer version. In
        // records of earlier releases, `id` is the reference itself.
        if named.is_some_and(|named| named.id == id || reference == id) {
            images.runtime.remove_image(reference).await?;
        }
    }
    let left = images.runtime.image(id).await?;
    if left.is_some_and(|left| left.tags.is_empty()) {
        images.runtime.remove_image(id).await?;
    }
    Ok(images.runtime.image(id).await?.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::EPOCH_MS;

    #[test]
    fn policy_limits_the_occasions() {
        let collector = ImageCollector::default();
        let occasions =
            |policy| [false, true].map(|it| collector.should_collect(policy, it, EPOCH_MS));
        assert_eq!(occasions(ImageGc::DiskUsage), [true, true]);
        assert_eq!(occasions(ImageGc::DiskPressure), [false, true]);
        assert_eq!(occasions(ImageGc::Off), [false, false]);
    }

    #[test]
    fn collection_is_due_after_a_period_or_when_the_clock_is_set_back() {
        let collector = ImageCollector { last_ms: EPOCH_MS, ..ImageCollector::default() };
        assert!(!collector.is_due(EPOCH_MS + PERIOD_MS - 1));
        assert!(collector.is_due(EPOCH_MS + PERIOD_MS));
        assert!(collector.is_due(EPOCH_MS - 3_600_000));
    }
}
