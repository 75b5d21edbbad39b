//! The fake runtime's in-memory image store. It loads OCI archives, and images share identical
//! blobs, as they do in containerd.

use std::collections::BTreeMap;
use std::io::{self, Read as _};

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Fake;
use crate::images::archive_stream;
use crate::images::store::{Blob, Blobs, ImageContent, ImageStore};
use crate::{Archive, Error, Image, Result};

#[derive(Default)]
pub(super) struct Store {
    /// The blobs, by their paths in archives.
    files: BTreeMap<String, Bytes>,
    /// The images, by tag.
    images: BTreeMap<String, ImageContent>,
}

impl Store {
    fn content(&self, name: &str) -> Option<&ImageContent> {
        self.images.get(name).or_else(|| self.images.values().find(|it| it.id == name))
    }

    pub(super) fn find(&self, name: &str) -> Option<Image> {
        let id = self.content(name)?.id.clone();
        let tags = self.images.iter().filter(|(_, it)| it.id == id).map(|(tag, _)| tag.clone());
        Some(Image { tags: tags.collect(), id, ..Image::default() })
    }

    pub(super) fn list(&self) -> Vec<Image> {
        let by_id: BTreeMap<_, _> =
            self.images.values().filter_map(|it| Some((&it.id, self.find(&it.id)?))).collect();
        by_id.into_values().collect()
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.images.retain(|tag, image| tag != name && image.id != name);
    }

    fn blob(&self, digest: &str) -> io::Result<&Bytes> {
        let found = self.files.get(&format!("blobs/{}", digest.replace(':', "/")));
        found.ok_or_else(|| io::Error::other(format!("no such blob: {digest}")))
    }

    fn load(&mut self, archive: &[u8]) -> io::Result<String> {
        let mut index = Value::Null;
        for entry in tar::Archive::new(archive).entries()? {
            let mut entry = entry?;
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            match entry.path()?.to_string_lossy().into_owned() {
                path if path == "index.json" => index = serde_json::from_slice(&content)?,
                path => drop(self.files.insert(path, content.into())),
            }
        }
        let listed: Blob = field(&index, "/manifests/0")?;
        let manifest: Value = serde_json::from_slice(self.blob(&listed.digest)?)?;
        let config: Blob = field(&manifest, "/config")?;
        let layers: Vec<Blob> = field(&manifest, "/layers")?;
        layers.iter().try_for_each(|layer| self.blob(&layer.digest).map(drop))?;
        let details: Value = serde_json::from_slice(self.blob(&config.digest)?)?;
        let content = ImageContent {
            id: config.digest.clone(),
            os: field(&details, "/os")?,
            architecture: field(&details, "/architecture")?,
            diff_ids: field(&details, "/rootfs/diff_ids")?,
            blobs: Blobs::Readable { config, layers: layers.into_iter().map(Some).collect() },
        };
        let tag: String = field(&index, "/manifests/0/annotations/io.containerd.image.name")?;
        self.images.insert(tag.clone(), content);
        Ok(tag)
    }
}

fn field<T: DeserializeOwned>(document: &Value, pointer: &str) -> io::Result<T> {
    Ok(T::deserialize(document.pointer(pointer).unwrap_or(&Value::Null))?)
}

fn refused(error: io::Error) -> Error {
    Error::Refused(error.to_string())
}

impl Fake {
    /// Switches the fake runtime to an empty image store, so that it only has the images that are
    /// later loaded from OCI archives. Calling this again empties the store.
    pub fn use_empty_image_store(&self) {
        self.0.state.lock().images.store = Some(Store::default());
    }

    pub(super) fn has_image_store(&self) -> bool {
        self.0.state.lock().images.store.is_some()
    }

    pub(super) async fn load_into_store(&self, archive: Archive) -> Result<Vec<String>> {
        let chunks: Vec<Bytes> = archive.try_collect().await.map_err(refused)?;
        self.with_store(|store| Ok(vec![store.load(&chunks.concat()).map_err(refused)?])).await
    }

    fn with_store<'a, T: Send + 'a>(
        &self,
        act: impl FnOnce(&mut Store) -> Result<T>,
    ) -> BoxFuture<'a, Result<T>> {
        self.ready(|state| act(state.images.store.get_or_insert_default()))
    }
}

impl ImageStore for Fake {
    fn content<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<ImageContent>>> {
        self.with_store(|store| Ok(store.content(reference).cloned()))
    }

    fn read_blob<'a>(&'a self, digest: &'a str) -> BoxFuture<'a, Result<Archive>> {
        self.with_store(|store| Ok(archive_stream(store.blob(digest).map_err(refused)?.clone())))
    }

    fn tag<'a>(&'a self, id: &'a str, tag: &'a str) -> BoxFuture<'a, Result<()>> {
        self.with_store(|store| {
            let content = store.content(id).cloned();
            store.images.insert(tag.into(), content.ok_or_else(|| super::images::not_found(id))?);
            Ok(())
        })
    }
}
