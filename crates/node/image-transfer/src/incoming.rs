//! Verifies a transfer (an image that another machine sends), and turns it into an archive that a
//! container runtime can load.
//!
//! Layers are passed to the runtime as they arrive. The config and the manifests are written last,
//! after all layers are verified. A runtime therefore never creates an image from a bad or
//! incomplete transfer.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _};
use kontiki_cluster_images::Description;
use ring::digest::{Context, SHA256};

use crate::config::{describe, digest, format_digest, is_digest};
use crate::frames::Frames;
use crate::oci::{self, Descriptor};
use crate::{
    BLOCK_BYTES, ByteStream, CHUNK_BYTES, Error, MAX_CONFIG_BYTES, MAX_IMAGE_BYTES, Result,
};

/// A transfer whose config has been read and verified.
pub struct Incoming {
    frames: Frames,
    config: Bytes,
    description: Description,
}

impl Incoming {
    /// Reads the config at the start of a transfer, and verifies it against the image's hex `id`.
    pub async fn open(transfer: ByteStream, id: &str) -> Result<Self> {
        let mut frames = Frames::new(transfer)?;
        let (name, size) = read_header(&mut frames).await?.ok_or(Error::Truncated)?;
        if name != format!("sha256:{id}") {
            return Err(Error::Invalid(format!(
                "the transfer starts with {name} instead of the image's config"
            )));
        }
        if size > MAX_CONFIG_BYTES {
            return Err(Error::TooLarge { what: "the config", limit_bytes: MAX_CONFIG_BYTES });
        }
        let config = frames.read_exact(size as usize).await?;
        frames.read_exact(oci::padding(size).len()).await?;
        if digest(&config) != name {
            return Err(Error::DigestMismatch(name));
        }
        Ok(Self { frames, description: describe(&config)?, config })
    }

    /// The image's description. Its size is not set, because the layers have not arrived yet.
    pub fn description(&self) -> &Description {
        &self.description
    }

    /// Returns an archive of the image under the name `tag`, and a future that fills the archive.
    /// The caller must poll the future while the runtime loads the archive. The future returns the
    /// image's layers.
    ///
    /// `present` lists the layers that the runtime already has, by diff id. The transfer may omit
    /// them. The layers in the transfer may take up to `room_bytes` in total.
    pub fn into_archive(
        self,
        tag: String,
        present: BTreeMap<String, Descriptor>,
        room_bytes: u64,
    ) -> (ByteStream, impl Future<Output = Result<Vec<Descriptor>>> + Send) {
        let (mut archive, chunks) = mpsc::channel(1);
        let fill = async move {
            let copied = self.copy(&mut archive, &tag, present, room_bytes).await;
            if let Err(error) = &copied {
                // Pass the error on, or the runtime would mistake the end of the stream for the end
                // of the archive. A cloned sender always has room for one message, so sending only
                // fails if the runtime has stopped reading.
                let _ = archive.clone().try_send(Err(io::Error::other(error.to_string())));
            }
            copied
        };
        (chunks.boxed(), fill)
    }

    async fn copy(
        mut self,
        archive: &mut Sender,
        tag: &str,
        mut layers: BTreeMap<String, Descriptor>,
        room_bytes: u64,
    ) -> Result<Vec<Descriptor>> {
        let mut n_bytes = 0u64;
        let mut n_entries = 0;
        while let Some((diff_id, size)) = read_header(&mut self.frames).await? {
            if !self.description.layers.contains(&diff_id) {
                return Err(Error::UnknownLayer(diff_id));
            }
            n_bytes = n_bytes.saturating_add(size);
            n_entries += 1;
            if n_entries > self.description.layers.len() {
                return Err(Error::Invalid(
                    "the transfer has more layers than the config lists".into(),
                ));
            }
            if n_bytes > MAX_IMAGE_BYTES {
                return Err(Error::TooLarge { what: "the image", limit_bytes: MAX_IMAGE_BYTES });
            }
            if n_bytes > room_bytes {
                return Err(Error::NoSpace { room_bytes });
            }
            self.copy_layer(archive, &diff_id, size).await?;
            layers.insert(diff_id.clone(), Descriptor::layer(&diff_id, size));
        }
        let find = |it: &String| layers.get(it).cloned().ok_or(Error::MissingLayer(it.clone()));
        let layers = self.description.layers.iter().map(find).collect::<Result<Vec<_>>>()?;
        send(archive, oci::trailer(tag, &self.config, &layers)).await?;
        Ok(layers)
    }

    async fn copy_layer(&mut self, archive: &mut Sender, diff_id: &str, size: u64) -> Result<()> {
        // Reject a layer that is too short to be a tar archive, because it could be an attack. A
        // runtime identifies a stack of unpacked layers by its chain ID, which is the digest of a
        // short text. A "layer" that consists of this text would have the same digest, so the
        // runtime would give the image the unpacked files of another namespace's image.
        if (1..BLOCK_BYTES as u64).contains(&size) {
            return Err(Error::Invalid(format!("the layer {diff_id} is not a tar archive")));
        }
        send(archive, oci::header(&oci::blob_path(diff_id), size)).await?;
        let mut hash = Context::new(&SHA256);
        let mut n_left = size;
        while n_left > 0 {
            let chunk = self.frames.read_exact(n_left.min(CHUNK_BYTES as u64) as usize).await?;
            n_left -= chunk.len() as u64;
            hash.update(&chunk);
            send(archive, chunk).await?;
        }
        if format_digest(hash.finish()) != diff_id {
            return Err(Error::DigestMismatch(diff_id.into()));
        }
        let padding = oci::padding(size);
        self.frames.read_exact(padding.len()).await?;
        send(archive, padding).await
    }
}

type Sender = mpsc::Sender<io::Result<Bytes>>;

async fn send(archive: &mut Sender, chunk: Bytes) -> Result<()> {
    if chunk.is_empty() {
        return Ok(());
    }
    archive.feed(Ok(chunk)).await.map_err(|_| Error::Abandoned)
}

/// The digest and the size of the next blob.
async fn read_header(frames: &mut Frames) -> Result<Option<(String, u64)>> {
    let Some(block) = frames.read(BLOCK_BYTES).await? else {
        return Ok(None);
    };
    let header = tar::Header::from_byte_slice(&block);
    let name = String::from_utf8_lossy(&header.path_bytes()).into_owned();
    let digest = name.strip_prefix("blobs/sha256/").map(|hex| format!("sha256:{hex}"));
    match (digest, header.entry_size()) {
        (Some(digest), Ok(size)) if is_digest(&digest) && header.entry_type().is_file() => {
            Ok(Some((digest, size)))
        }
        _ => Err(Error::Invalid(format!("the transfer has the unexpected entry {name:?}"))),
    }
}
