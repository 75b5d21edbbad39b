//! The HTTP API for the images that a cluster stores. Control-plane replicas serve it to the CLI
//! and to nodes.
//!
//! In the table, `IMAGE` stands for `NAMESPACE/NAME/ID`, and a transfer is a tar stream of the
//! image's config and layers. Errors are returned as a Kubernetes `Status`.
//!
//! | request | body | response |
//! |---|---|---|
//! | `GET /images/NAMESPACE` | | [`ImageList`] |
//! | `POST /images/IMAGE/offer` | [`Offer`](crate::Offer) | [`Need`] |
//! | `PUT /images/IMAGE?node=NODE` | a transfer | [`StoredImage`] |
//! | `POST /images/IMAGE/pull`, by a node | | [`StoredImage`], once that node has the image |

use serde::{Deserialize, Serialize};

use crate::{ClusterImage, Description};

pub const PATH: &str = "/images";
pub const OFFER: &str = "offer";
pub const PULL: &str = "pull";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageList {
    pub items: Vec<StoredImage>,
    /// The architectures of the nodes, as in `kubernetes.io/arch`.
    pub architectures: Vec<String>,
    /// How many nodes can run images that the cluster stores.
    pub capable_nodes: usize,
    /// How many nodes cannot run these images, because they run a stock kubelet or an older agent.
    pub other_nodes: usize,
    /// How many machines the nodes run on.
    pub machines: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredImage {
    pub image: ClusterImage,
    pub description: Description,
    /// The nodes that have the image.
    #[serde(default)]
    pub nodes: Vec<String>,
    #[serde(default)]
    pub is_backed_up: bool,
    /// Warnings for the user, such as why the image has no second copy yet.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A replica's response to an offer: what the client has to send, and to which node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Need {
    /// Set if the cluster already has the image. The client then sends no transfer.
    pub stored: Option<StoredImage>,
    /// The node that is to receive the transfer.
    pub node: String,
    /// The layers that the transfer has to contain.
    pub layers: Vec<String>,
}
