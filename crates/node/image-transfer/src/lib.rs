//! Converts between image archives and *transfers*, the streams in which images travel between the
//! machines of a cluster. `kontiki_cluster_images` defines their format.
//!
//! ```text
//! docker save ─▶ SavedImage ─▶ transfer ─▶ Incoming ─▶ an archive for the runtime's load
//! ```
//!
//! The receiver trusts nothing: it checks the config against the image's id, and each layer against
//! the config.

mod config;
mod encode;
mod frames;
mod incoming;
mod oci;
mod saved;
pub mod testing;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;

pub use self::config::is_digest;
pub use self::encode::encode_blob;
pub use self::incoming::Incoming;
pub use self::oci::Descriptor;
pub use self::saved::{SavedImage, Selector};

/// The largest config or manifest. Registries have the same limit.
pub const MAX_CONFIG_BYTES: u64 = 4 << 20;
/// The maximum total size of an image's uncompressed layers. This also limits a single layer.
pub const MAX_IMAGE_BYTES: u64 = 128 << 30;
/// How long a receiver waits for the next bytes. A sender may first have to save a large image.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

const CHUNK_BYTES: usize = 256 << 10;
const BLOCK_BYTES: usize = 512;

/// An archive, a transfer or a blob. The same type as `kontiki_runtime::Archive`.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read the image: {0}")]
    Read(#[from] io::Error),
    #[error("failed to write the image to a temporary file in {}: {source}", dir.display())]
    Spool { dir: std::path::PathBuf, source: io::Error },
    #[error("the transfer made no progress for {}s", IDLE_TIMEOUT.as_secs())]
    Stalled,
    #[error("the transfer is incomplete")]
    Truncated,
    #[error("the runtime has stopped reading the image")]
    Abandoned,
    #[error("the transfer is not valid zstd: {0}")]
    Compression(#[source] io::Error),
    #[error("failed to decode {name}: {source}")]
    Json { name: String, source: serde_json::Error },
    #[error("invalid image: {0}")]
    Invalid(String),
    #[error("the archive has no complete image {0}")]
    NoImage(String),
    #[error("the image has no layer {0:?}")]
    UnknownLayer(String),
    #[error("the transfer lacks the layer {0}")]
    MissingLayer(String),
    #[error("the content of {0} does not match its digest")]
    DigestMismatch(String),
    #[error("{what} is larger than the limit of {} MiB", limit_bytes >> 20)]
    TooLarge { what: &'static str, limit_bytes: u64 },
    #[error(
        "the disk only has room for {} MiB of layers. Free some disk space on the node.",
        room_bytes >> 20
    )]
    NoSpace { room_bytes: u64 },
}

pub type Result<T> = std::result::Result<T, Error>;
