//! Images for tests, as archives and as the blobs of a registry.

use kontiki_runtime::images::architecture;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tar::EntryType;

/// The user and the group of all files.
pub const OWNER: u32 = 1234;
pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

pub enum Entry<'a> {
    Directory(&'a str),
    File(&'a str, &'a str),
    Symlink(&'a str, &'a str),
    HardLink(&'a str, &'a str),
}

#[derive(Clone)]
pub struct TestImage {
    config: Vec<u8>,
    layers: Vec<Vec<u8>>,
}

pub fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

fn descriptor(media_type: &str, content: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": digest(content), "size": content.len()})
}

fn blob_path(content: &[u8]) -> String {
    format!("blobs/{}", digest(content).replace(':', "/"))
}

fn header(kind: EntryType, mode: u32, size: usize) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header.set_uid(OWNER.into());
    header.set_gid(OWNER.into());
    header
}

fn layer(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for entry in entries {
        let added = match *entry {
            Entry::Directory(path) => {
                tar.append_data(&mut header(EntryType::Directory, 0o750, 0), path, &[][..])
            }
            Entry::File(path, text) => {
                let mut header = header(EntryType::Regular, 0o4751, text.len());
                tar.append_data(&mut header, path, text.as_bytes())
            }
            Entry::Symlink(path, to) => {
                tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), path, to)
            }
            Entry::HardLink(path, to) => {
                tar.append_link(&mut header(EntryType::Link, 0o4751, 0), path, to)
            }
        };
        added.expect("the archive is written");
    }
    tar.into_inner().expect("the archive is written")
}

impl TestImage {
    /// `layers` has the lowest first.
    pub fn new(mut config: Value, layers: &[&[Entry<'_>]]) -> Self {
        let layers: Vec<Vec<u8>> = layers.iter().map(|entries| layer(entries)).collect();
        let diff_ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
        config["rootfs"] = json!({"type": "layers", "diff_ids": diff_ids});
        config["os"] = "linux".into();
        if config["architecture"].is_null() {
            config["architecture"] = architecture().into();
        }
        Self { config: config.to_string().into(), layers }
    }

    pub fn id(&self) -> String {
        digest(&self.config)
    }

    pub fn manifest(&self) -> Vec<u8> {
        let layer = |layer: &Vec<u8>| descriptor("application/vnd.oci.image.layer.v1.tar", layer);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", &self.config),
            "layers": self.layers.iter().map(layer).collect::<Vec<_>>(),
        });
        manifest.to_string().into()
    }

    pub fn blobs(&self) -> Vec<Vec<u8>> {
        [&self.layers[..], &[self.config.clone(), self.manifest()]].concat()
    }

    /// The format of `docker save` before Docker 25.
    pub fn docker_archive(&self, tags: &[&str]) -> Vec<u8> {
        let layers: Vec<String> = self.layers.iter().map(|layer| blob_path(layer)).collect();
        let image = json!({"Config": blob_path(&self.config), "RepoTags": tags, "Layers": layers});
        self.archive(&[("manifest.json", json!([image]))])
    }

    pub fn oci_archive(&self, name: &str) -> Vec<u8> {
        let mut manifest = descriptor(MANIFEST_TYPE, &self.manifest());
        manifest["annotations"] = json!({"io.containerd.image.name": name});
        self.archive(&[
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
            ("index.json", json!({"schemaVersion": 2, "manifests": [manifest]})),
        ])
    }

    fn archive(&self, documents: &[(&str, Value)]) -> Vec<u8> {
        let blobs = self.blobs().into_iter().map(|blob| (blob_path(&blob), blob));
        let documents =
            documents.iter().map(|(path, json)| ((*path).to_owned(), json.to_string().into()));
        let mut tar = tar::Builder::new(Vec::new());
        for (path, content) in blobs.chain(documents) {
            let mut header = header(EntryType::Regular, 0o644, content.len());
            tar.append_data(&mut header, path, &content[..]).expect("the archive is written");
        }
        tar.into_inner().expect("the archive is written")
    }
}
