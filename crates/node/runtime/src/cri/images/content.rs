//! Reads and writes two of containerd's stores. The image store maps names to manifests. The
//! content store holds manifests, configurations and layers by digest.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_pod_options::HealthCheck;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use sha2::{Digest as _, Sha256};

use super::{CALL_TIMEOUT, Grpc, call_streams, messages as pb, only, optional, within};
use crate::cri::Cri;
use crate::images::name::Name;
use crate::images::store::Blob;
use crate::{Error, Image, Result};

/// The largest manifest or configuration that is read.
const MAX_JSON_BYTES: usize = 16 << 20;
/// The most manifests and indexes that are read for one name.
const MAX_MANIFESTS: usize = 1024;

/// An image's manifest, or an index of manifests.
#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Blob>>,
    config: Option<Blob>,
    layers: Option<Vec<Blob>>,
}

pub(super) struct Manifest {
    /// The image's config, whose digest is the image's id.
    pub config: Blob,
    pub layers: Vec<Blob>,
}

/// An image's config. Each field is an `Option`, because builders write `null` for absent values.
#[derive(Deserialize)]
pub(super) struct ImageConfig {
    pub os: Option<String>,
    pub architecture: Option<String>,
    config: Option<RunConfig>,
    rootfs: Option<RootFs>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RunConfig {
    user: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<Health>,
    shell: Option<Vec<String>>,
}

/// Times are in nanoseconds, and 0 means the default.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    test: Option<Vec<String>>,
    interval: Option<i64>,
    timeout: Option<i64>,
    retries: Option<i64>,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
}

impl ImageConfig {
    /// Adds the fields that CRI does not report.
    pub(super) fn complete(self, image: Image) -> Image {
        let config = self.config.unwrap_or_default();
        let health = config.healthcheck.unwrap_or_default();
        let shell = config.shell.unwrap_or_default();
        let count = |number: i64| (number > 0).then(|| i32::try_from(number).unwrap_or(i32::MAX));
        let seconds = |ns: i64| count(ns.saturating_add(999_999_999) / 1_000_000_000);
        Image {
            user: config.user.unwrap_or_default(),
            volumes: config.volumes.unwrap_or_default().into_keys().collect(),
            health_check: HealthCheck {
                command: HealthCheck::command_of(&health.test.unwrap_or_default(), &shell),
                interval_seconds: health.interval.and_then(seconds),
                timeout_seconds: health.timeout.and_then(seconds),
                retries: health.retries.and_then(count),
            },
            ..image
        }
    }

    /// The digests of the uncompressed layers, the lowest first.
    pub(super) fn diff_ids(self) -> Vec<String> {
        self.rootfs.and_then(|rootfs| rootfs.diff_ids).unwrap_or_default()
    }

    /// The name of the snapshot with all layers; empty for an image without layers.
    pub(super) fn chain_id(self) -> String {
        self.diff_ids().iter().fold(String::new(), |parent, layer| chain_id(&parent, layer))
    }
}

/// The name of a layer's snapshot, as the OCI image specification defines it.
pub(super) fn chain_id(parent: &str, diff_id: &str) -> String {
    if parent.is_empty() {
        return diff_id.to_owned();
    }
    format!("sha256:{}", hex::encode(Sha256::digest(format!("{parent} {diff_id}"))))
}

/// The label that makes CRI accept an image name as it is, without adding a record for the image's
/// id.
pub(super) fn managed_labels() -> BTreeMap<String, String> {
    BTreeMap::from([("io.cri-containerd.image".to_owned(), "managed".to_owned())])
}

pub(super) async fn read_blob(
    grpc: Grpc,
    digest: String,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let chunks =
        call_streams(grpc, pb::READ_CONTENT, only(pb::ReadContentRequest { digest, size: 0 }));
    Ok(chunks.await?.map_ok(|chunk: pb::ReadContentResponse| chunk.data).boxed())
}

impl Cri {
    pub(super) async fn image_config(&self, id: &str) -> Result<Option<ImageConfig>> {
        self.read_json(id).await
    }

    /// The manifest of a local image, and whether the reference is one of its tags.
    pub(super) async fn manifest_of(&self, reference: &str) -> Result<(Manifest, bool)> {
        let absent = || Error::NotFound(format!("no such image: {reference}"));
        let image = self.image_status(reference).await?.ok_or_else(absent)?;
        let name = Name::parse(reference).full();
        let is_tag = image.repo_tags.contains(&name);
        let target = self.target_of(if is_tag { &name } else { &image.id }).await?;
        let mut manifests = self.manifests(&target).await?.into_iter();
        Ok((manifests.find(|it| it.config.digest == image.id).ok_or_else(absent)?, is_tag))
    }

    /// The manifests below `target` that are on this machine. An index for several platforms
    /// usually has only one of them here.
    pub(super) async fn manifests(&self, target: &pb::Descriptor) -> Result<Vec<Manifest>> {
        let mut queue = VecDeque::from([target.digest.clone()]);
        let mut found = Vec::new();
        for _ in 0..MAX_MANIFESTS {
            let Some(digest) = queue.pop_front() else {
                return Ok(found);
            };
            let Some(document) = self.read_json::<Document>(&digest).await? else {
                continue;
            };
            queue.extend(document.manifests.into_iter().flatten().map(|blob| blob.digest));
            let layers = document.layers.unwrap_or_default();
            found.extend(document.config.map(|config| Manifest { config, layers }));
        }
        Err(Error::Refused(format!("{} has {MAX_MANIFESTS} manifests or more", target.digest)))
    }

    pub(super) async fn read_json<T: DeserializeOwned>(&self, digest: &str) -> Result<Option<T>> {
        let read = async {
            let mut chunks = read_blob(self.grpc().await?, digest.to_owned()).await?;
            let mut json = Vec::new();
            while let Some(chunk) = chunks.try_next().await? {
                json.extend_from_slice(&chunk);
                if json.len() > MAX_JSON_BYTES {
                    let message = format!("{digest} has more than {MAX_JSON_BYTES} bytes of JSON");
                    return Err(Error::Refused(message));
                }
            }
            serde_json::from_slice(&json)
                .map_err(|error| Error::Refused(format!("failed to decode {digest}: {error}")))
        };
        optional(within(CALL_TIMEOUT, pb::READ_CONTENT, read).await)
    }

    /// The manifest or index that a full name or an id stands for.
    pub(super) async fn target_of(&self, name: &str) -> Result<pb::Descriptor> {
        let get = pb::RecordName { name: name.to_owned() };
        let found: pb::RecordMessage = self.unary(pb::GET_RECORD, get, CALL_TIMEOUT).await?;
        let target = found.image.and_then(|record| record.target);
        target.ok_or_else(|| Error::NotFound(format!("no such image: {name}")))
    }

    /// Creates a name, or moves it to `target`.
    pub(super) async fn put_name(&self, name: &str, target: pb::Descriptor) -> Result<()> {
        let record =
            pb::Record { name: name.to_owned(), labels: managed_labels(), target: Some(target) };
        let put = pb::RecordMessage { image: Some(record) };
        match self.unary(pb::CREATE_RECORD, put.clone(), CALL_TIMEOUT).await {
            Err(Error::Conflict(_)) => self.unary(pb::UPDATE_RECORD, put, CALL_TIMEOUT).await,
            created => created,
        }
    }

    pub(super) async fn delete_name(&self, name: &str) -> Result<()> {
        let delete = pb::RecordName { name: name.to_owned() };
        optional::<()>(self.unary(pb::DELETE_RECORD, delete, CALL_TIMEOUT).await).map(drop)
    }
}
