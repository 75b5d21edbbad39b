//! Finds the images in an archive.
//!
//! An archive can list its images in two files. `index.json` belongs to the OCI layout.
//! `manifest.json` is Docker's own format, and lists only one platform of each image. Docker before
//! version 25 writes only `manifest.json`.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{SavedImage, Section, Selector};
use crate::config::{decode, describe, digest};
use crate::oci::{Descriptor, DockerManifest, blob_path};
use crate::{Error, MAX_CONFIG_BYTES, Result};

const MAX_ENTRIES: usize = 1 << 16;
/// The maximum number of manifests and indexes that an archive may list.
const MAX_MANIFESTS: usize = 1024;
const MAX_LINK_DEPTH: usize = 8;

/// An image's manifest, or an index of manifests.
#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

pub(super) fn find_image(file: File, selector: &Selector) -> Result<SavedImage> {
    let entries = Entries::read(file)?;
    let mut best: Option<(usize, SavedImage)> = None;
    let mut is_ambiguous = false;
    for manifest in entries.manifests()? {
        let Some(image) = entries.image(&manifest)? else { continue };
        let rank = match selector {
            Selector::Id(id) if *id == image.id => 0,
            Selector::Id(_) => continue,
            Selector::Architectures(_) if image.description.os != "linux" => usize::MAX,
            Selector::Architectures(all) => {
                let found = all.iter().position(|it| *it == image.description.architecture);
                found.unwrap_or(usize::MAX)
            }
        };
        match &best {
            Some((best_rank, chosen)) if *best_rank <= rank => {
                is_ambiguous |= chosen.id != image.id && platform(chosen) == platform(&image);
            }
            _ => (best, is_ambiguous) = (Some((rank, image)), false),
        }
    }
    if is_ambiguous {
        return Err(Error::Invalid(
            "the archive has several images for the same platform. Save only one image.".into(),
        ));
    }
    best.map(|(_, image)| image).ok_or_else(|| {
        Error::NoImage(match selector {
            Selector::Id(id) => format!("with the id {id}"),
            Selector::Architectures(_) => "for any platform".into(),
        })
    })
}

/// The OS, architecture and variant of an image. An architecture can have several variants, such as
/// `amd64/v2`.
fn platform(image: &SavedImage) -> (&str, &str, Option<String>) {
    #[derive(Deserialize)]
    struct Config {
        variant: Option<String>,
    }
    let variant = serde_json::from_slice::<Config>(&image.config).ok().and_then(|it| it.variant);
    (&image.description.os, &image.description.architecture, variant)
}

enum Entry {
    File(Section),
    /// Docker before version 25 writes a repeated layer as a link.
    Link(PathBuf),
}

struct Entries(BTreeMap<PathBuf, Entry>);

impl Entries {
    fn read(mut file: File) -> Result<Self> {
        file.rewind()?;
        let file_size = file.metadata()?.len();
        let file = Arc::new(file);
        let mut entries = BTreeMap::new();
        let mut archive = tar::Archive::new(&*file);
        for (index, entry) in archive.entries_with_seek()?.enumerate() {
            if index == MAX_ENTRIES {
                return Err(Error::Invalid(format!("the archive has over {MAX_ENTRIES} files")));
            }
            let entry = entry?;
            let path = normalize(&entry.path()?);
            let kind = entry.header().entry_type();
            let offset = entry.raw_file_position();
            let size = entry.size();
            if offset.saturating_add(size) > file_size {
                return Err(Error::Invalid("the archive is incomplete".into()));
            }
            let found = match entry.link_name()? {
                _ if kind.is_file() => Entry::File(Section { file: file.clone(), offset, size }),
                Some(target) if kind.is_symlink() => {
                    Entry::Link(normalize(&path.join("..").join(target)))
                }
                Some(target) if kind.is_hard_link() => Entry::Link(normalize(&target)),
                _ => continue,
            };
            entries.insert(path, found);
        }
        Ok(Self(entries))
    }

    fn section(&self, name: &str) -> Option<Section> {
        let mut entry = self.0.get(&normalize(Path::new(name)))?;
        for _ in 0..MAX_LINK_DEPTH {
            match entry {
                Entry::File(section) => return Some(section.clone()),
                Entry::Link(target) => entry = self.0.get(target)?,
            }
        }
        None
    }

    fn bytes(&self, name: &str) -> Result<Option<Bytes>> {
        let Some(mut section) = self.section(name) else {
            return Ok(None);
        };
        if section.size > MAX_CONFIG_BYTES {
            let what = "a config or manifest";
            return Err(Error::TooLarge { what, limit_bytes: MAX_CONFIG_BYTES });
        }
        let mut content = Vec::new();
        section.read_to_end(&mut content)?;
        Ok(Some(content.into()))
    }

    fn json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        self.bytes(name)?.map(|json| decode(name, &json)).transpose()
    }

    /// The images in `manifest.json` and in `index.json`. The images of `manifest.json` come first,
    /// because they are for the platform of the Docker Engine that wrote the archive.
    fn manifests(&self) -> Result<Vec<DockerManifest>> {
        let mut found: Vec<DockerManifest> = self.json("manifest.json")?.unwrap_or_default();
        let mut queue = VecDeque::from(["index.json".to_owned()]);
        let mut n_listed = found.len();
        while let Some(name) = queue.pop_front() {
            // The document may be missing, because an index also lists platforms that the engine
            // does not have.
            let document = self.json::<Document>(&name)?;
            let paths = |all: Option<Vec<Descriptor>>| -> Vec<String> {
                all.iter().flatten().map(|it| blob_path(&it.digest)).collect()
            };
            if let Some(Document { manifests, config, layers }) = document {
                let children = paths(manifests);
                n_listed += children.len();
                queue.extend(children);
                found.extend(config.filter(Descriptor::is_image_config).map(|config| {
                    let config = blob_path(&config.digest);
                    let layers = Some(paths(layers));
                    DockerManifest { config, repo_tags: None, layers }
                }));
            }
            if n_listed > MAX_MANIFESTS {
                return Err(Error::Invalid(format!(
                    "the archive has over {MAX_MANIFESTS} manifests"
                )));
            }
        }
        Ok(found)
    }

    /// Reads the image of a manifest. Returns `None` for an attestation, and for an image whose
    /// blobs are not all in the archive.
    fn image(&self, manifest: &DockerManifest) -> Result<Option<SavedImage>> {
        let sections: Option<Vec<Section>> =
            manifest.layers.iter().flatten().map(|name| self.section(name)).collect();
        let (Some(config), Some(sections)) = (self.bytes(&manifest.config)?, sections) else {
            return Ok(None);
        };
        let mut description = describe(&config)?;
        if description.os == "unknown" {
            return Ok(None);
        }
        if sections.len() != description.layers.len() {
            return Err(Error::Invalid("the manifest and the config list different layers".into()));
        }
        let layers: BTreeMap<_, _> = description.layers.iter().cloned().zip(sections).collect();
        description.size_bytes = layers.values().map(|section| section.size).sum();
        let id = digest(&config).trim_start_matches("sha256:").to_owned();
        Ok(Some(SavedImage { id, description, config, layers }))
    }
}

/// Resolves `.` and `..`. The result is only a key, and is never opened.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => {
                normal.pop();
            }
            _ => {}
        }
    }
    normal
}
