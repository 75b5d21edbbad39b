//! Builds small images for the tests of this crate, and of other crates that transfer images.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use kontiki_cluster_images::Description;
use serde_json::json;

use crate::config::{describe, digest};
use crate::encode::encode_bytes;
use crate::oci::{self, Descriptor};
use crate::{BLOCK_BYTES, ByteStream};

#[derive(Clone)]
pub struct TestImage {
    pub config: Bytes,
    pub layers: Vec<Bytes>,
}

impl TestImage {
    /// A Linux image with one layer for each string in `files`. The layer has one file, with that
    /// string as its name and content.
    pub fn new(architecture: &str, files: &[&str]) -> Self {
        let layer = |file: &&str| {
            Bytes::from([oci::file(file, file.as_bytes()), vec![0; 2 * BLOCK_BYTES]].concat())
        };
        Self::with_layers(architecture, files.iter().map(layer).collect())
    }

    pub fn with_layers(architecture: &str, layers: Vec<Bytes>) -> Self {
        let diff_ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
        let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
        let config = json!({"os": "linux", "architecture": architecture, "rootfs": rootfs});
        Self { config: config.to_string().into(), layers }
    }

    pub fn id(&self) -> String {
        digest(&self.config).replace("sha256:", "")
    }

    pub fn description(&self) -> Description {
        describe(&self.config).expect("a test image has a valid config")
    }

    /// Encodes the config and the layers with these indexes, as a sender would.
    pub fn transfer(&self, layers: &[usize]) -> ByteStream {
        let mut blobs = vec![self.config.clone()];
        blobs.extend(layers.iter().map(|index| self.layers[*index].clone()));
        stream::iter(blobs).flat_map(encode_bytes).boxed()
    }

    /// A complete archive, which each runtime can load.
    pub fn archive(&self, tag: &str) -> ByteStream {
        let mut chunks = Vec::new();
        let mut layers = Vec::new();
        for layer in &self.layers {
            chunks.push(oci::file(&oci::blob_path(&digest(layer)), layer).into());
            layers.push(Descriptor::layer(&digest(layer), layer.len() as u64));
        }
        chunks.push(oci::trailer(tag, &self.config, &layers));
        stream::iter(chunks).map(Ok).boxed()
    }
}
