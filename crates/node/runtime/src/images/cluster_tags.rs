//! The tags under which nodes store cluster images in their container runtime. A cluster image is
//! an image that a user has uploaded to the cluster instead of to a registry.
//!
//! Several nodes and clusters can share an engine. Each node therefore has its own tag for an
//! image, `kontiki.internal/CLUSTER/NODE/NAMESPACE/NAME:ID`. The engine deletes the image when the
//! last tag is removed.

use kontiki_cluster_images::{ClusterImage, HOST};

use super::sha256_hex;
use crate::{Result, Runtime};

/// The length of the CLUSTER and NODE parts of a tag. These parts are hashes, because a cluster's
/// id or a node's name may not be valid in a tag.
const HASH_CHARS: usize = 12;

/// The tags of one node.
pub struct NodeTags {
    cluster_prefix: String,
    prefix: String,
}

impl NodeTags {
    pub fn new(cluster_id: &str, node: &str) -> Self {
        let cluster_prefix = cluster_prefix(cluster_id);
        let prefix = format!("{cluster_prefix}{}/", &sha256_hex(node.as_bytes())[..HASH_CHARS]);
        Self { cluster_prefix, prefix }
    }

    pub fn tag(&self, image: &ClusterImage) -> String {
        format!("{}{}/{}:{}", self.prefix, image.namespace(), image.name(), image.id())
    }

    /// Parses the tag of any node of this cluster, and returns the image that it stands for.
    pub fn parse(&self, tag: &str) -> Option<ClusterImage> {
        let (_node, rest) = tag.strip_prefix(&self.cluster_prefix)?.split_once('/')?;
        ClusterImage::parse(&format!("{HOST}/{rest}"))
    }

    /// Removes the node's tags. An image that has other names stays.
    pub async fn remove_all(&self, runtime: &dyn Runtime) -> Result<()> {
        remove_below(runtime, &self.prefix).await
    }
}

/// Removes the tags of all of a cluster's nodes, including those that have left it.
pub async fn remove_cluster(runtime: &dyn Runtime, cluster_id: &str) -> Result<()> {
    remove_below(runtime, &cluster_prefix(cluster_id)).await
}

/// Whether an image name is one of these tags, no matter of which node or cluster.
pub fn is_cluster_tag(name: &str) -> bool {
    name.split_once('/').is_some_and(|(registry, _)| registry == HOST)
}

fn cluster_prefix(cluster_id: &str) -> String {
    format!("{HOST}/{}/", &sha256_hex(cluster_id.as_bytes())[..HASH_CHARS])
}

async fn remove_below(runtime: &dyn Runtime, prefix: &str) -> Result<()> {
    let tags = runtime.images().await?.into_iter().flat_map(|image| image.tags);
    for tag in tags.filter(|tag| tag.starts_with(prefix)).collect::<Vec<_>>() {
        runtime.remove_image(&tag).await?;
    }
    Ok(())
}
