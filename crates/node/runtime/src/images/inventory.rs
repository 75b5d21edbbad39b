//! What an agent reports about its node's images, for `kontiki image`.

use serde::{Deserialize, Serialize};

/// The response to a list, a removal or a prune.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ImageList {
    pub images: Vec<NodeImage>,
}

/// An image on a node. Agents of earlier releases report only the id and the tags.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeImage {
    pub id: String,
    pub tags: Vec<String>,
    #[serde(default)]
    pub digests: Vec<String>,
    pub size_bytes: Option<u64>,
    /// What keeps the image from being removed, such as `pod default/web`.
    pub used_by: Option<String>,
}
