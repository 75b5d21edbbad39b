//! Receives cluster images, which the cluster keeps on its own nodes instead of in a registry. A
//! control-plane replica first sends an *offer* that describes the image, and the node answers with
//! the layers that it lacks. The replica then sends a *transfer*, a stream with those layers, which
//! the node loads into its container runtime.
//!
//! A transfer may only omit layers that this node already stores for the same namespace. Knowing
//! the digest of another namespace's layer therefore does not give access to the files in that
//! layer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures::future::{Either, select};
use kontiki_cluster_images::node::{HeldImage, Missing};
use kontiki_cluster_images::{ClusterImage, Description, MAX_LAYERS, Offer};
use kontiki_image_transfer::{self as transfer, ByteStream, Descriptor, Incoming, is_digest};
use kontiki_runtime::images::architecture;
use kontiki_runtime::images::cluster_tags::is_cluster_tag;
use kontiki_runtime::images::store::{Blob, Blobs, ImageContent};

use super::records::{Loaded, Pin, Record};
use super::{Error, MAX_IMAGES_PER_NAMESPACE, Result};
use crate::ImageManager;

/// The maximum number of stored images that are searched for reusable layers.
const MAX_SOURCES: usize = 16;
/// A layer takes twice its size on disk, at least during a load, because the runtime stores both
/// the blob and the unpacked files.
const COPIES_ON_DISK: u64 = 2;

/// The layers of a new image that the runtime has already.
#[derive(Default)]
struct Reusable {
    /// The layers, by diff id.
    layers: BTreeMap<String, Descriptor>,
    /// Guards that prevent the removal of the images that contain these layers.
    pins: Vec<Pin>,
}

impl ImageManager {
    /// Answers an offer with the layers that the transfer has to contain. They are in the image's
    /// order, without duplicates.
    pub async fn offer(&self, image: &ClusterImage, offer: &Offer) -> Result<Missing> {
        let layers = &offer.description.layers;
        if layers.len() > MAX_LAYERS || !layers.iter().all(|it| is_digest(it)) {
            let cause = format!(
                "the offer must list at most {MAX_LAYERS} layers, each as a SHA-256 digest"
            );
            return Err(transfer::Error::Invalid(cause).into());
        }
        if self.held(image).await?.is_some() {
            return Ok(Missing { is_held: true, layers: Vec::new() });
        }
        self.admit(image, &offer.description).await?;
        if self.adopt(image, offer).await? {
            return Ok(Missing { is_held: true, layers: Vec::new() });
        }
        let mut known: BTreeSet<String> =
            self.reusable(image, layers).await?.layers.into_keys().collect();
        let layers = layers.iter().filter(|it| known.insert((*it).clone())).cloned().collect();
        Ok(Missing { is_held: false, layers })
    }

    /// Verifies and loads a transfer. If the node has the image, the transfer is not read.
    pub async fn receive(&self, image: &ClusterImage, transfer: ByteStream) -> Result<HeldImage> {
        let _change = self.cluster.changes.acquire(image.clone()).await;
        if let Some((held, _)) = self.held(image).await? {
            return Ok(held);
        }
        let _slot = self.cluster.receives.acquire(image.namespace().to_owned()).await;
        let incoming = Incoming::open(transfer, image.id()).await?;
        let mut description = incoming.description().clone();
        self.admit(image, &description).await?;
        let Reusable { layers, pins: _pins } = self.reusable(image, &description.layers).await?;
        let tag = self.cluster.tags.tag(image);
        self.remove_remains(image, &tag).await?;

        let room_bytes = self.room_bytes(&self.runtime_dir().await?) / COPIES_ON_DISK;
        let (archive, fill) = incoming.into_archive(tag.clone(), layers, room_bytes);
        let outcomes = match select(pin!(fill), self.runtime.load(archive)).await {
            Either::Left((filled, load)) => (filled, load.await),
            // The load ended first. Do not wait for `fill`, because the connection of a failed load
            // may keep the archive open without reading it.
            Either::Right((loaded, _)) => (Err(transfer::Error::Abandoned), loaded),
        };
        let layers = match outcomes {
            (Ok(layers), Ok(_)) => layers,
            (Ok(_) | Err(transfer::Error::Abandoned), Err(error)) => return Err(error.into()),
            (Err(error), _) => return Err(error.into()),
        };
        let absent = || {
            kontiki_runtime::Error::NotFound(format!(
                "the runtime reported a successful load, but does not have {tag}"
            ))
        };
        let runtime_id = self.runtime.image(&tag).await?.ok_or_else(absent)?.id;
        let layer_sizes: Vec<u64> = layers.iter().map(|layer| layer.size).collect();
        description.size_bytes = layer_sizes.iter().sum();
        let record = Record::new(description.clone(), Some(Loaded { runtime_id, layer_sizes }));
        self.cluster.records.set(image, Some(record)).await.map_err(Error::Record)?;
        tracing::info!(%image, size_bytes = description.size_bytes, "received an image");
        Ok(HeldImage { image: image.clone(), description })
    }

    /// Removes the remains of an earlier copy of the image before a load. A record remains if the
    /// runtime has lost the image. A tag remains if an earlier load was interrupted. That tag must
    /// be removed, because a power cut may have damaged the layers, and Docker would reuse them.
    async fn remove_remains(&self, image: &ClusterImage, tag: &str) -> Result<()> {
        if self.cluster.records.get(image).is_some() {
            self.cluster.records.set(image, None).await.map_err(Error::Record)?;
        }
        if self.runtime.image(tag).await?.is_some() {
            self.runtime.remove_image(tag).await?;
        }
        Ok(())
    }

    async fn admit(&self, image: &ClusterImage, description: &Description) -> Result<()> {
        self.store()?;
        if description.os != "linux" || description.architecture != architecture() {
            return Err(Error::WrongPlatform {
                image: format!("{}/{}", description.os, description.architecture),
                node: format!("linux/{}", architecture()),
            });
        }
        // Count the records first, which is cheap. That count may be too high, because the runtime
        // may have lost some of the recorded images. So ask the runtime before refusing the image.
        if self.cluster.records.of_namespace(image.namespace()).len() >= MAX_IMAGES_PER_NAMESPACE {
            let mut held = self.held_images().await?.items;
            held.retain(|it| it.image.namespace() == image.namespace());
            if held.len() >= MAX_IMAGES_PER_NAMESPACE {
                return Err(Error::TooManyImages);
            }
        }
        Ok(())
    }

    /// Avoids a transfer if the runtime already has the offered image, by tagging and recording the
    /// existing image. This is only done if the namespace's pods could run that image anyway.
    /// Returns whether the node now stores the image for the cluster.
    async fn adopt(&self, image: &ClusterImage, offer: &Offer) -> Result<bool> {
        let config_digest = format!("sha256:{}", image.id());
        let id = offer.engine_id.as_ref().filter(|id| is_digest(id)).unwrap_or(&config_digest);
        let Some(found) = self.runtime.image(id).await? else {
            return Ok(false);
        };
        let is_accessible = |tag: &String| match self.cluster.tags.parse(tag) {
            Some(held) => held.namespace() == image.namespace(),
            None => !is_cluster_tag(tag) && self.pulled.may_use(tag, &found, &[]),
        };
        if !found.tags.iter().any(is_accessible) {
            return Ok(false);
        }
        let Some(content) = self.store()?.content(&found.id).await? else {
            return Ok(false);
        };
        let is_complete = match &content.blobs {
            Blobs::Unpacked => content.id == config_digest,
            Blobs::Hidden => true,
            Blobs::Readable { layers, .. } => {
                content.id == config_digest && layers.iter().all(Option::is_some)
            }
        };
        // Later transfers reuse the recorded layers without verifying them, so the offer must list
        // the image's real layers.
        let Description { os, architecture, layers, .. } = &offer.description;
        if !is_complete
            || (&content.os, &content.architecture, &content.diff_ids) != (os, architecture, layers)
        {
            return Ok(false);
        }
        let _change = self.cluster.changes.acquire(image.clone()).await;
        if self.held(image).await?.is_some() {
            return Ok(true);
        }
        let tag = self.cluster.tags.tag(image);
        if found.tags.contains(&tag) {
            // The tag has no record, so an earlier load was interrupted and may have damaged the
            // image.
            return Ok(false);
        }
        self.store()?.tag(&found.id, &tag).await?;
        let record = Record::new(offer.description.clone(), None);
        self.cluster.records.set(image, Some(record)).await.map_err(Error::Record)?;
        tracing::info!(%image, "reused an image that the runtime already had");
        Ok(true)
    }

    async fn reusable(&self, image: &ClusterImage, wanted: &[String]) -> Result<Reusable> {
        let mut sources = self.cluster.records.of_namespace(image.namespace());
        sources.sort_by_cached_key(|(_, record)| {
            Reverse(common_prefix(&record.description.layers, wanted))
        });
        let mut lacking: BTreeSet<&String> = wanted.iter().collect();
        let mut found = Reusable::default();
        let mut n_inspected = 0;
        for (source, record) in sources {
            if n_inspected == MAX_SOURCES
                || !record.description.layers.iter().any(|it| lacking.contains(it))
            {
                continue;
            }
            n_inspected += 1;
            let Some(pin) = record.pin() else { continue };
            let tag = self.cluster.tags.tag(&source);
            let Some(content) = self.store()?.content(&tag).await? else { continue };
            for (diff_id, layer) in shared_layers(content, record.loaded.as_ref(), wanted) {
                if lacking.remove(&diff_id) {
                    found.layers.insert(diff_id, layer);
                }
            }
            found.pins.push(pin);
        }
        Ok(found)
    }
}

fn common_prefix(a: &[String], b: &[String]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the layers that the archive of a new image can omit, because the stored image `content`
/// provides them. Each layer comes with its diff id. `wanted` lists the layers of the new image.
fn shared_layers(
    content: ImageContent,
    loaded: Option<&Loaded>,
    wanted: &[String],
) -> Vec<(String, Descriptor)> {
    let sizes = loaded.filter(|it| it.runtime_id == content.id).map(|it| &it.layer_sizes);
    let n_common = common_prefix(&content.diff_ids, wanted);
    let describe = |(index, diff_id): (usize, &String)| {
        let size = sizes.and_then(|sizes| sizes.get(index)).copied();
        let layer = match &content.blobs {
            // Docker's classic image store only reuses a layer if all layers below it match too. If
            // the new image contains the same layer again above the matching part, that layer must
            // be sent. This store ignores the size in the descriptor.
            Blobs::Unpacked => (index < n_common && !wanted[n_common..].contains(diff_id))
                .then(|| Descriptor::layer(diff_id, size.unwrap_or(0))),
            Blobs::Hidden => size.map(|size| Descriptor::layer(diff_id, size)),
            Blobs::Readable { layers, .. } => (layers.get(index).cloned().flatten())
                .map(|Blob { media_type, digest, size }| Descriptor { media_type, digest, size }),
        };
        Some((diff_id.clone(), layer?))
    };
    content.diff_ids.iter().enumerate().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(blobs: Blobs, loaded_id: &str, wanted: &str) -> String {
        let layers = |text: &str| Vec::from_iter(text.chars().map(String::from));
        let (os, architecture) = Default::default();
        let content =
            ImageContent { id: "1".into(), os, architecture, diff_ids: layers("abc"), blobs };
        let loaded = Loaded { runtime_id: loaded_id.into(), layer_sizes: vec![512; 3] };
        let shared = shared_layers(content, Some(&loaded), &layers(wanted));
        shared.into_iter().map(|(diff_id, _)| diff_id).collect()
    }

    #[test]
    fn each_store_spares_only_the_layers_that_it_can_reuse() {
        assert_eq!(shared(Blobs::Unpacked, "1", "axc"), "a");
        assert_eq!(shared(Blobs::Unpacked, "1", "abxa"), "b");
        assert_eq!(shared(Blobs::Hidden, "1", "axc"), "abc");
        assert_eq!(shared(Blobs::Hidden, "of another runtime", "axc"), "");
        let blob = Blob { media_type: String::new(), digest: String::new(), size: 1 };
        let layers = vec![None, Some(blob.clone()), Some(blob.clone())];
        assert_eq!(shared(Blobs::Readable { config: blob, layers }, "1", "abc"), "bc");
    }
}
