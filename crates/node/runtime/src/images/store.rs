//! Low-level access to the layers and tags of a runtime's images. A node needs this access to store
//! and export the images that users upload to the cluster.

use futures::future::BoxFuture;
use serde::Deserialize;

use crate::{Archive, Result};

pub trait ImageStore: Send + Sync {
    /// The platform and the layers of a local image, or `None` if the runtime does not have the
    /// image.
    fn content<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<ImageContent>>>;
    /// Reads one of the blobs in [`ImageContent::blobs`].
    fn read_blob<'a>(&'a self, digest: &'a str) -> BoxFuture<'a, Result<Archive>>;
    /// Gives an image a further name.
    fn tag<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageContent {
    pub id: String,
    pub os: String,
    pub architecture: String,
    /// The digests of the uncompressed layers, the lowest first.
    pub diff_ids: Vec<String>,
    pub blobs: Blobs,
}

/// How a runtime stores an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blobs {
    /// Docker's classic store keeps only unpacked layers, each on top of those below it. An image's
    /// id is the digest of its config.
    Unpacked,
    /// Docker's containerd image store has blobs, but Docker's API cannot read them. An image's id
    /// is the digest of its manifest or index.
    Hidden,
    /// containerd has a blob for each layer, unless `discard_unpacked_layers` or a power cut has
    /// removed it. An image's id is the digest of its config.
    Readable { config: Blob, layers: Vec<Option<Blob>> },
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Blob {
    #[serde(default, rename = "mediaType")]
    pub media_type: String,
    pub digest: String,
    pub size: u64,
}
