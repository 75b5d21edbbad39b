//! Removes pulled images that have been unused for too long, however much space is free (kubelet's
//! `imageMaximumGCAge`).

use std::collections::{BTreeMap, BTreeSet};

use kontiki_agent_core::pod::image_volume_references;
use kontiki_agent_core::resources::ImageGc;
use kontiki_runtime::{Result, labels};

use super::{PERIOD_MS, remove_unused};
use crate::ImageManager;

/// Tracks when images were last in use. All times are on the monotonic clock.
#[derive(Default)]
pub(super) struct AgeLimit {
    /// The time of the first check. Earlier use is unknown, so every image counts as used at this
    /// time.
    began_ms: Option<u64>,
    next_check_ms: u64,
    /// When each image was last seen in use, by id. The records of pulled images are not enough,
    /// because they only say when a container last started from the image.
    in_use_ms: BTreeMap<String, u64>,
}

impl AgeLimit {
    pub(super) async fn enforce(&mut self, images: &ImageManager) -> Result<()> {
        let node = &images.node;
        let now_ms = node.monotonic_ms();
        let Some(max_age) = node.max_unused_image_age else {
            return Ok(());
        };
        if node.image_gc == ImageGc::Off || now_ms < self.next_check_ms {
            return Ok(());
        }
        self.next_check_ms = now_ms + PERIOD_MS;
        let max_age_ms = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let began_ms = *self.began_ms.get_or_insert(now_ms);
        self.in_use_ms.extend(in_use(images).await?.into_iter().map(|id| (id, now_ms)));
        self.in_use_ms.retain(|_, seen_ms| now_ms - *seen_ms <= max_age_ms);
        if now_ms - began_ms <= max_age_ms {
            return Ok(());
        }
        let pods = images.cache.desired_pods();
        let mounted: BTreeSet<&str> =
            pods.values().flat_map(|pod| image_volume_references(pod)).collect();
        let mut expired = images.pulled.unused(node.now_ms().saturating_sub(max_age_ms));
        expired.retain(|(id, references)| {
            let is_mounted = references.iter().any(|it| mounted.contains(it.as_str()));
            !is_mounted && !self.in_use_ms.contains_key(id)
        });
        remove_unused(images, expired).await.map(drop)
    }
}

/// Returns the ids of the images in use: the images that the node itself needs, the images in pod
/// specs, and the images of existing containers. The pod specs are not enough, because a tag may
/// have moved to another image since a container was created.
async fn in_use(images: &ImageManager) -> Result<BTreeSet<String>> {
    let mut ids: BTreeSet<String> = images.users().await?.into_keys().collect();
    let containers = images.runtime.list(images.node.label_selector()).await?;
    let digests: BTreeSet<&String> =
        containers.iter().filter_map(|it| it.labels.get(labels::DIGEST)).collect();
    for digest in digests {
        ids.extend(images.runtime.image(digest).await?.map(|image| image.id));
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kontiki_agent_core::node::NodeInfo;
    use kontiki_base::clock::ManualClock;
    use kontiki_runtime::Runtime as _;
    use kontiki_runtime::fake::{Fake, exit_if_once};
    use kontiki_runtime::images::{PAUSE_IMAGE, archive_stream};
    use serde_json::json;

    use super::*;
    use crate::CredentialSources;
    use crate::gc::ImageCollector;
    use crate::testing::{self, EPOCH_MS, TempDir, TestAgent};

    const MAX_AGE_MINUTES: u64 = 60;

    struct Node {
        agent: TestAgent,
        engine: Fake,
        clock: Arc<ManualClock>,
        collector: ImageCollector,
        _dir: TempDir,
    }

    impl Node {
        /// A node that has just pulled these images.
        async fn new(image_gc: ImageGc, pulled: &[&str]) -> Self {
            let dir = TempDir::new();
            let clock = ManualClock::new(EPOCH_MS);
            let engine = Fake::new(clock.clone(), exit_if_once);
            let node = NodeInfo {
                image_gc,
                max_unused_image_age: Some(Duration::from_secs(60 * MAX_AGE_MINUTES)),
                ..testing::node_info(clock.clone(), Some(dir.clone()))
            };
            let agent = testing::agent(node, &engine, CredentialSources::default());
            for reference in pulled {
                let image = engine.pull(reference, None).await.unwrap();
                agent.images.pulled.pulled(&agent.images.node, reference, &image, None);
            }
            Self { agent, engine, clock, collector: ImageCollector::default(), _dir: dir }
        }

        async fn run_for(&mut self, minutes: u64) {
            for _ in 0..minutes {
                self.collector.collect(&self.agent.images, false).await;
                self.clock.advance(Duration::from_secs(60));
            }
        }

        async fn has(&self, reference: &str) -> bool {
            self.engine.image(reference).await.unwrap().is_some()
        }
    }

    #[tokio::test]
    async fn age_counts_from_the_last_use() {
        let mut node = Node::new(ImageGc::DiskPressure, &["idle:1", "busy:1"]).await;
        let pod = json!({
            "metadata": {"namespace": "a", "name": "p", "uid": "u"},
            "spec": {"containers": [{"name": "c", "image": "busy:1"}]},
        });
        node.agent.cache.apply(true, vec![testing::change("pods", "a", "p", "u", &pod)]);
        node.run_for(MAX_AGE_MINUTES).await;
        assert!(node.has("idle:1").await);
        node.run_for(10).await;
        assert!(!node.has("idle:1").await);
        node.agent.cache.apply(true, Vec::new());
        node.run_for(MAX_AGE_MINUTES - 10).await;
        assert!(node.has("busy:1").await);
        node.run_for(20).await;
        assert!(!node.has("busy:1").await);
    }

    #[tokio::test]
    async fn age_starts_again_with_the_agent() {
        let mut node = Node::new(ImageGc::DiskPressure, &["idle:1"]).await;
        node.clock.advance(Duration::from_secs(86_400));
        node.run_for(MAX_AGE_MINUTES).await;
        assert!(node.has("idle:1").await);
    }

    #[tokio::test]
    async fn protected_images_never_expire() {
        let mut node = Node::new(ImageGc::DiskPressure, &[PAUSE_IMAGE, "idle:1"]).await;
        node.agent.images.load(archive_stream("loaded:1".into())).await.unwrap();
        node.run_for(2 * MAX_AGE_MINUTES).await;
        assert!(!node.has("idle:1").await);
        assert!(node.has(PAUSE_IMAGE).await && node.has("loaded:1").await);

        let mut node = Node::new(ImageGc::Off, &["idle:1"]).await;
        node.run_for(2 * MAX_AGE_MINUTES).await;
        assert!(node.has("idle:1").await);
    }
}
