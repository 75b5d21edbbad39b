//! Reads an image from the output of `docker save`, or from an OCI archive.
//!
//! The entries of an archive come in any order, so the archive is first written to a temporary
//! file. The file has no name, and so disappears even if the process is killed.

mod index;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_cluster_images::Description;
use tokio::io::AsyncWriteExt as _;

use crate::encode::{encode_blob, encode_bytes};
use crate::{ByteStream, CHUNK_BYTES, Error, MAX_IMAGE_BYTES, Result};

/// Chooses among the images of an archive, such as the variants for several platforms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// The image with this id, in hex.
    Id(String),
    /// The Linux image for the first of these architectures that the archive has. If none matches,
    /// the archive's first image is chosen, so that the caller can report what was built instead.
    Architectures(Vec<String>),
}

/// An image in a temporary file.
pub struct SavedImage {
    id: String,
    description: Description,
    config: Bytes,
    /// The layers, by diff id. A layer may be compressed.
    layers: BTreeMap<String, Section>,
}

impl SavedImage {
    /// Writes an uncompressed archive to a temporary file in `spool_dir`, and finds an image in it.
    pub async fn read(
        mut archive: ByteStream,
        spool_dir: &Path,
        selector: Selector,
    ) -> Result<Self> {
        let failed = |source| Error::Spool { dir: spool_dir.to_owned(), source };
        let file = tokio::fs::File::from_std(tempfile::tempfile_in(spool_dir).map_err(failed)?);
        let mut file = tokio::io::BufWriter::with_capacity(CHUNK_BYTES, file);
        let mut n_bytes = 0;
        while let Some(chunk) = archive.try_next().await? {
            n_bytes += chunk.len() as u64;
            if n_bytes > MAX_IMAGE_BYTES {
                return Err(Error::TooLarge { what: "the archive", limit_bytes: MAX_IMAGE_BYTES });
            }
            file.write_all(&chunk).await.map_err(failed)?;
        }
        file.flush().await.map_err(failed)?;
        let file = file.into_inner().into_std().await;
        blocking(move || index::find_image(file, &selector)).await?
    }

    /// The SHA-256 of the config in hex, as `ClusterImage::new` takes it.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The image's description. The size counts each layer as the archive stores it, which may be
    /// compressed.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Encodes the layers with these diff ids for sending, preceded by the config if `has_config`
    /// is true. Each layer is sent once, in the image's order. The stream may outlive `self`.
    pub fn transfer(&self, has_config: bool, layers: &[String]) -> Result<ByteStream> {
        if let Some(unknown) = layers.iter().find(|it| !self.layers.contains_key(*it)) {
            return Err(Error::UnknownLayer(unknown.clone()));
        }
        let mut wanted = self.layers.clone();
        wanted.retain(|diff_id, _| layers.contains(diff_id));
        let ordered: Vec<_> =
            self.description.layers.iter().filter_map(|it| wanted.remove_entry(it)).collect();
        let layers = stream::iter(ordered)
            .then(|(diff_id, section)| encode_layer(diff_id, section))
            .try_flatten();
        let config = has_config.then(|| encode_bytes(self.config.clone()));
        Ok(stream::iter(config).flatten().chain(layers).boxed())
    }
}

async fn encode_layer(diff_id: String, section: Section) -> io::Result<ByteStream> {
    let (size, reader) = blocking(move || section.uncompressed()).await??;
    let content = stream::try_unfold(reader, |mut reader| async move {
        let read = move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let n_bytes = reader.read(&mut chunk)?;
            chunk.truncate(n_bytes);
            io::Result::Ok((n_bytes > 0).then(|| (Bytes::from(chunk), reader)))
        };
        blocking(read).await?
    });
    Ok(encode_blob(&diff_id, size, content.boxed()))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// The content of one entry of the archive.
#[derive(Clone)]
struct Section {
    file: Arc<File>,
    offset: u64,
    size: u64,
}

type Reader = Box<dyn Read + Send>;

impl Section {
    /// The size and the content of a layer. A tar header needs the size before the content, so a
    /// compressed layer is decoded twice.
    fn uncompressed(self) -> io::Result<(u64, Reader)> {
        let (Some(first), Some(second)) = (self.decoder()?, self.decoder()?) else {
            return Ok((self.size, Box::new(self)));
        };
        let size = io::copy(&mut first.take(MAX_IMAGE_BYTES + 1), &mut io::sink())?;
        if size > MAX_IMAGE_BYTES {
            let error = Error::TooLarge { what: "a layer", limit_bytes: MAX_IMAGE_BYTES };
            return Err(io::Error::other(error));
        }
        Ok((size, second))
    }

    /// Returns a decoder for compressed content, or `None` for uncompressed content. The format is
    /// detected from the first bytes, because `manifest.json` has no media types.
    fn decoder(&self) -> io::Result<Option<Reader>> {
        let mut magic = Vec::new();
        self.clone().take(4).read_to_end(&mut magic)?;
        Ok(match magic[..] {
            [0x1f, 0x8b, 0x08, _] => {
                Some(Box::new(flate2::read::MultiGzDecoder::new(self.clone())))
            }
            // The second pattern is a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
                Some(Box::new(zstd::Decoder::new(self.clone())?))
            }
            _ => None,
        })
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = buffer.len().min(usize::try_from(self.size).unwrap_or(usize::MAX));
        let n_bytes = self.file.read_at(&mut buffer[..limit], self.offset)?;
        self.offset += n_bytes as u64;
        self.size -= n_bytes as u64;
        Ok(n_bytes)
    }
}
