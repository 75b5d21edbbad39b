//! Reads an image from the Docker Engine or from an archive, in order to push it to a cluster.
//!
//! `docker save` is slow for a large image, so it is avoided where possible. It only runs if the
//! engine does not reveal the image's ID, or if the cluster asks for an upload.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use kontiki_cluster_images::{ClusterImage, Description, HOST, Offer};
use kontiki_image_transfer::{SavedImage, Selector, is_digest};
use kontiki_runtime::docker::{Docker, NamedImage};
use kontiki_runtime::{Archive, Runtime as _};

use crate::images::CHUNK_BYTES;

pub struct Outgoing<'a> {
    /// The ID of the image, which is the digest of its config in hexadecimal.
    id: String,
    pub(super) offer: Offer,
    content: Content<'a>,
}

enum Content<'a> {
    Saved(SavedImage),
    InEngine { engine: &'a Docker, engine_id: String },
}

impl<'a> Outgoing<'a> {
    pub async fn from_engine(engine: &'a Docker, image: &NamedImage) -> Result<Self> {
        let engine_id = image.id.clone();
        let Some(id) = config_id(image) else {
            let selector = Selector::Architectures(vec![image.architecture.clone()]);
            return Ok(Self::saved(save(engine, &engine_id, selector).await?, Some(engine_id)));
        };
        let description = Description {
            os: image.os.clone(),
            architecture: image.architecture.clone(),
            layers: image.layers.clone(),
            size_bytes: image.size_bytes,
        };
        let offer = Offer { description, engine_id: Some(engine_id.clone()) };
        Ok(Self { id, offer, content: Content::InEngine { engine, engine_id } })
    }

    /// Reads the output of `docker save` or an OCI archive, either of which may be compressed. If
    /// the archive has several images, the first image for one of `architectures` is used.
    pub async fn from_file(path: &Path, architectures: &[String]) -> Result<Self> {
        let selector = Selector::Architectures(architectures.to_vec());
        let saved = SavedImage::read(decompress(path)?, &std::env::temp_dir(), selector).await?;
        Ok(Self::saved(saved, None))
    }

    fn saved(saved: SavedImage, engine_id: Option<String>) -> Self {
        let offer = Offer { description: saved.description().clone(), engine_id };
        Self { id: saved.id().to_owned(), offer, content: Content::Saved(saved) }
    }

    /// Returns the reference that the image will have in the cluster.
    pub fn reference(&self, namespace: &str, name: &str) -> Result<ClusterImage> {
        ClusterImage::new(namespace, name, &self.id).with_context(|| {
            format!("invalid name {name:?}: expected lower-case letters, digits and dashes")
        })
    }

    pub fn description(&self) -> &Description {
        &self.offer.description
    }

    /// Returns the stream to upload, which contains the image's config and these layers.
    pub(super) async fn transfer(&mut self, layers: &[String]) -> Result<Archive> {
        match &self.content {
            Content::Saved(saved) => Ok(saved.transfer(true, layers)?),
            Content::InEngine { engine, engine_id } => {
                let saved = save(engine, engine_id, Selector::Id(self.id.clone())).await?;
                let transfer = saved.transfer(true, layers)?;
                self.content = Content::Saved(saved);
                Ok(transfer)
            }
        }
    }
}

/// The digest of an image's config, if the engine reveals it.
fn config_id(image: &NamedImage) -> Option<String> {
    if image.is_config_id {
        return image.id.strip_prefix("sha256:").map(str::to_owned);
    }
    // The tags below belong to the engine's default variant.
    if image.is_other_variant {
        return None;
    }
    // A node of the cluster may use the same Docker Engine. If the image was pushed before, that
    // node has given it a tag that contains the digest.
    let of_nodes = image.tags.iter().filter(|it| it.split('/').next() == Some(HOST));
    let mut ids = of_nodes.filter_map(|it| Some(it.rsplit_once(':')?.1));
    ids.find(|id| is_digest(&format!("sha256:{id}"))).map(str::to_owned)
}

/// Runs `docker save`. It names the image by its ID, because another build may move the tag in the
/// meantime.
async fn save(engine: &Docker, engine_id: &str, selector: Selector) -> Result<SavedImage> {
    let archive = engine.save(&[engine_id.to_owned()]).await?;
    let saved = SavedImage::read(archive, &std::env::temp_dir(), selector).await;
    saved.context("failed to save the image from the Docker Engine")
}

/// Streams a file, decompressed if it is gzip or zstd.
fn decompress(path: &Path) -> io::Result<Archive> {
    let mut file = BufReader::new(File::open(path)?);
    let reader: Box<dyn Read + Send> = match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(file)?),
        _ => Box::new(file),
    };
    let chunks = stream::try_unfold(reader, |mut reader| async move {
        let read = move || {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            io::Result::Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), reader)))
        };
        tokio::task::spawn_blocking(read).await?
    });
    Ok(chunks.boxed())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    async fn an_image_whose_id_is_known_is_not_saved() {
        let engine = Docker::new("/nonexistent.sock");
        let id = "a".repeat(64);
        let image = NamedImage { id: format!("sha256:{id}"), ..NamedImage::default() };
        let classic = NamedImage { is_config_id: true, ..image.clone() };
        assert_eq!(Outgoing::from_engine(&engine, &classic).await.unwrap().id, id);
        assert!(Outgoing::from_engine(&engine, &image).await.is_err());
        let tag = format!("{HOST}/cluster/node/default/shop:{}", "b".repeat(64));
        let tagged = NamedImage { tags: vec!["web:1".into(), tag], ..image };
        assert_eq!(Outgoing::from_engine(&engine, &tagged).await.unwrap().id, "b".repeat(64));
        assert_eq!(config_id(&NamedImage { is_other_variant: true, ..tagged }), None);
    }

    #[tokio::test]
    async fn compression_does_not_change_the_id_of_an_archive() {
        let plain = kontiki_runtime::images::build("web:1", "web", b"program", &[]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&plain).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut ids = Vec::new();
        for bytes in [plain.to_vec(), gzip.finish().unwrap(), zstd::encode_all(&*plain, 1).unwrap()]
        {
            std::fs::write(&file, bytes).unwrap();
            ids.push(Outgoing::from_file(file.path(), &[]).await.unwrap().id);
        }
        assert!(ids[0] == ids[1] && ids[0] == ids[2], "{ids:?}");
    }
}
