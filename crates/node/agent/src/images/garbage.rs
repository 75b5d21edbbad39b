//! Deletes unused images when the disk fills up (kubelet's image garbage collection).
//!
//! Only images that this node has pulled are removed, because the store of the engine may also contain images of the machine's
//! users.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kontiki_runtime::Result;

use crate::machine;
use crate::node::Node;
use crate::pod::image_volume;

/// From this use of the disk on images go, in hundredths (`imageGCHighThresholdPercent`) ...
const HIGH_PERCENT: u64 = 85;
/// ... until this is reached (`imageGCLowThresholdPercent`).
const LOW_PERCENT: u64 = 80;
/// An image that was used so lately stays (`imageMinimumGCAge`).
const MIN_AGE_MS: u64 = 120_000;
/// Between two looks, unless the disk is short.
const PERIOD_MS: u64 = 300_000;

/// Looks now and then.
#[derive(Default)]
pub struct Collector {
    last_ms: u64,
}

impl Collector {
    /// Removes what it takes; all that is unused when the disk `is_low`.
    pub async fn collect(&mut self, node: &Node, is_low: bool) {
        let now_ms = node.now_ms();
        if !is_low && now_ms.saturating_sub(self.last_ms) < PERIOD_MS {
            return;
        }
        self.last_ms = now_ms;
        let info = node.runtime.info().await.unwrap_or_default();
        let root = match info.root_dir.as_str() {
            "" => node.data_dir.clone(),
            root => PathBuf::from(root),
        };
        let used_percent = || {
            let (size, free) = machine::disk(&root);
            (size.saturating_sub(free) * 100)
                .checked_div(size)
                .unwrap_or(0)
        };
        if !is_low && used_percent() < HIGH_PERCENT {
            return;
        }
        let pods = node.pods();
        let shown: Vec<&str> = pods
            .values()
            .flat_map(|pod| image_volume::references(pod))
            .collect();
        let since_ms = now_ms.saturating_sub(MIN_AGE_MS);
        for (id, references) in node.pulled.unused(node, since_ms) {
            if references.iter().any(|it| shown.contains(&it.as_str())) {
                continue;
            }
            if !is_low && used_percent() <= LOW_PERCENT {
                return;
            }
            // One that a container needs stays, and is looked at again the next time.
            if remove(node, &id, &references).await == Ok(true) {
                tracing::info!(id, ?references, "removed an unused image");
                node.pulled.removed(node, &id);
            }
        }
    }
}

/// Removes an image, unless somebody else has named or uses it. Returns whether it is gone.
async fn remove(node: &Node, id: &str, references: &BTreeSet<String>) -> Result<bool> {
    for reference in references {
        let named = node.runtime.image(reference).await?;
        // The name may belong to a newer image by now. Old records have it in place of an id.
        if named.is_some_and(|named| named.id == id || reference == id) {
            node.runtime.remove_image(reference).await?;
        }
    }
    let left = node.runtime.image(id).await?;
    if left.is_some_and(|left| left.tags.is_empty()) {
        node.runtime.remove_image(id).await?;
    }
    Ok(node.runtime.image(id).await?.is_none())
}
