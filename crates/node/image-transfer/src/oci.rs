//! Building blocks of OCI and Docker image archives: tar entries, descriptors and manifests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::BLOCK_BYTES;
use crate::config::digest;

const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// How a manifest refers to a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: String,
    pub size: u64,
}

impl Descriptor {
    /// A layer that is not compressed, so that its digest is its diff id.
    pub fn layer(diff_id: &str, size: u64) -> Self {
        Self { media_type: LAYER.into(), digest: diff_id.into(), size }
    }

    pub(crate) fn is_image_config(&self) -> bool {
        [CONFIG, DOCKER_CONFIG].contains(&self.media_type.as_str())
    }
}

/// An item of Docker's `manifest.json`. The config and the layers are paths in the archive.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerManifest {
    pub config: String,
    pub repo_tags: Option<Vec<String>>,
    pub layers: Option<Vec<String>>,
}

pub(crate) fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// The header of a file whose name has at most 100 bytes.
pub(crate) fn header(name: &str, size: u64) -> Bytes {
    let mut header = tar::Header::new_gnu();
    for (byte, value) in header.as_old_mut().name.iter_mut().zip(name.bytes()) {
        *byte = value;
    }
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size);
    header.set_cksum();
    Bytes::copy_from_slice(header.as_bytes())
}

/// The zeros that fill the last block of a file.
pub(crate) fn padding(size: u64) -> Bytes {
    let rest = (size % BLOCK_BYTES as u64) as usize;
    vec![0; (BLOCK_BYTES - rest) % BLOCK_BYTES].into()
}

pub(crate) fn file(name: &str, content: &[u8]) -> Vec<u8> {
    let size = content.len() as u64;
    [&header(name, size)[..], content, &padding(size)[..]].concat()
}

/// The end of an archive, with everything except the layers.
///
/// It describes the image in two formats. Docker's classic store reads `manifest.json`. containerd
/// prefers the OCI layout. Only in that format may an archive omit the layers that containerd
/// already has in its content store.
pub(crate) fn trailer(tag: &str, config: &[u8], layers: &[Descriptor]) -> Bytes {
    let config_digest = digest(config);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": {"mediaType": CONFIG, "digest": config_digest, "size": config.len()},
        "layers": layers,
    })
    .to_string();
    let manifest_digest = digest(manifest.as_bytes());
    let index = json!({
        "schemaVersion": 2,
        "manifests": [{
            "mediaType": MANIFEST,
            "digest": manifest_digest,
            "size": manifest.len(),
            "annotations": {"io.containerd.image.name": tag},
        }],
    });
    let for_docker = json!([DockerManifest {
        config: blob_path(&config_digest),
        repo_tags: Some(vec![tag.to_owned()]),
        layers: Some(layers.iter().map(|layer| blob_path(&layer.digest)).collect()),
    }]);
    let files = [
        file(&blob_path(&config_digest), config),
        file(&blob_path(&manifest_digest), manifest.as_bytes()),
        file("index.json", index.to_string().as_bytes()),
        file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#),
        file("manifest.json", for_docker.to_string().as_bytes()),
        vec![0; 2 * BLOCK_BYTES],
    ];
    files.concat().into()
}
