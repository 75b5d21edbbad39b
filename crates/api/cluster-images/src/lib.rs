//! Defines the names of the images that a cluster stores itself, and the requests that carry these
//! images between the CLI, the control-plane replicas and the nodes.
//!
//! ```text
//! command ─ /images/… ─▶ replica ─ /clusterImages/…, through tunnels ─▶ the runtimes of agents
//! ```
//! Processes of different versions exchange these types as JSON, so fields may only be added.
//!
//! Blobs travel as a *transfer*: a tar stream without an end marker, whose entries are named
//! `blobs/sha256/HEX` as in an OCI layout. The config comes first, and then the uncompressed layers
//! that the receiver lacks, in the image's order. Each entry is one zstd frame, so replicas can
//! store and concatenate entries without decoding them.

pub mod api;
mod name;
pub mod node;

use serde::{Deserialize, Serialize};

pub use self::name::{ClusterImage, HOST};

/// The maximum number of layers in an image. Docker's own limit is 125.
pub const MAX_LAYERS: usize = 256;
/// An agent lists this feature in its Node's `declaredFeatures` if it can store cluster images.
pub const FEATURE: &str = "KontikiClusterImages";

/// An image's platform and layers, as its config lists them, and the image's size.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Description {
    pub os: String,
    pub architecture: String,
    /// The digests of the uncompressed layers, as `sha256:HEX`, starting with the lowest.
    pub layers: Vec<String>,
    /// The size of the uncompressed layers, as far as the sender knows it.
    pub size_bytes: u64,
}

/// Announces an image before its transfer, so that the receiver can say which layers it lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Offer {
    pub description: Description,
    /// The image's id in the sender's Docker Engine. A node that shares that engine needs no
    /// transfer.
    pub engine_id: Option<String>,
}
