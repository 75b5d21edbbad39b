//! The HTTP API through which control-plane replicas manage the cluster's images on a node. The
//! node's agent serves it.
//!
//! In the table, `IMAGE` stands for `NAMESPACE/NAME/ID`, and a transfer is a tar stream of the
//! image's config and layers. Errors are returned as plain text.
//!
//! | request | body | response |
//! |---|---|---|
//! | `GET /clusterImages` | | [`HeldImages`] |
//! | `POST /clusterImages/IMAGE/offer` | [`Offer`](crate::Offer) | [`Missing`] |
//! | `PUT /clusterImages/IMAGE` | a transfer | [`HeldImage`], once it is verified and on disk |
//! | `POST /clusterImages/IMAGE/export` | [`Export`] | a transfer; 404 without the image |
//! | `DELETE /clusterImages/IMAGE` | | nothing; 409 while a container uses the image |

use serde::{Deserialize, Serialize};

use crate::{ClusterImage, Description};

pub const PATH: &str = "/clusterImages";
pub const OFFER: &str = "offer";
pub const EXPORT: &str = "export";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeldImages {
    pub items: Vec<HeldImage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeldImage {
    pub image: ClusterImage,
    pub description: Description,
}

/// An agent's response to an offer: the layers that the node lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Missing {
    /// Whether the node has the image now. The replica then sends no transfer.
    pub is_held: bool,
    /// The layers that the transfer has to contain. A layer can only be left out if the node has it
    /// in an image of the same namespace.
    pub layers: Vec<String>,
}

/// Selects the parts of an image that the node should send to the replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Export {
    pub has_config: bool,
    pub layers: Vec<String>,
}
