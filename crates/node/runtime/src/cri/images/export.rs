//! Saves images in the format of `docker save`, straight from the content store.
//!
//! containerd's own export is not used, because it does not end its stream: a client cannot tell
//! the last byte from a pause.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;

use super::Grpc;
use super::content::{Manifest, read_blob};
use crate::cri::Cri;
use crate::images::name::Name;
use crate::images::tar::{self, Tar};
use crate::{Archive, Result};

impl Cri {
    pub(crate) async fn save_inner(&self, references: &[String]) -> Result<Archive> {
        let mut images: BTreeMap<String, (Manifest, Vec<String>)> = BTreeMap::new();
        for reference in references {
            let (manifest, is_tag) = self.manifest_of(reference).await?;
            let id = manifest.config.digest.clone();
            let (_, tags) = images.entry(id).or_insert((manifest, Vec::new()));
            tags.extend(is_tag.then(|| Name::parse(reference).familiar()));
        }
        let mut blobs = BTreeMap::new();
        let mut index = Vec::new();
        for (Manifest { config, layers }, tags) in images.into_values() {
            let paths: Vec<String> = layers.iter().map(|layer| path(&layer.digest)).collect();
            index.push(json!({"Config": path(&config.digest), "RepoTags": tags, "Layers": paths}));
            blobs.extend(layers.into_iter().chain([config]).map(|blob| (blob.digest, blob.size)));
        }
        let mut end = Tar::default();
        end.add("manifest.json", 0o644, tar::FILE, json!(index).to_string().as_bytes());
        let grpc = self.grpc().await?;
        let entries =
            stream::iter(blobs).flat_map(move |(digest, size)| entry(grpc.clone(), digest, size));
        Ok(entries.chain(stream::iter([Ok(end.finish().into())])).boxed())
    }
}

/// The name of a blob in the archive, cut to what a tar header holds.
fn path(digest: &str) -> String {
    let hex = digest.split_once(':').map_or(digest, |(_, hex)| hex);
    hex.chars().filter(char::is_ascii_hexdigit).take(64).collect()
}

fn entry(grpc: Grpc, digest: String, size: u64) -> Archive {
    let header = Bytes::copy_from_slice(&tar::header(&path(&digest), 0o644, tar::FILE, size));
    let padding = Bytes::from(vec![0; (size.next_multiple_of(512) - size) as usize]);
    let content =
        stream::once(read_blob(grpc, digest)).try_flatten().map_err(std::io::Error::other);
    stream::iter([Ok(header)]).chain(content).chain(stream::iter([Ok(padding)])).boxed()
}
