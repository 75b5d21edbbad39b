//! Exports the config and the layers of an image that this node stores for the cluster. The stream
//! has the format of `kontiki_image_transfer`, in which images are sent between nodes.
//!
//! Uncompressed blobs are read directly from containerd's content store. In all other cases, the
//! whole image is first saved to a temporary file in the node's data directory.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::node::Export;
use kontiki_image_transfer::{self as transfer, ByteStream, SavedImage, Selector, encode_blob};
use kontiki_runtime::Runtime;
use kontiki_runtime::images::store::{Blob, Blobs, ImageContent};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::{Error, Result};
use crate::ImageManager;

/// How long a saved image is kept after an export, because a backup asks for one blob at a time.
const SAVED_IMAGE_TTL: Duration = Duration::from_secs(20);

/// The image that was last saved to a temporary file, and the task that keeps that file alive until
/// `SAVED_IMAGE_TTL` has passed.
#[derive(Default)]
pub(super) struct LastSaved(Mutex<Option<(Weak<SavedImage>, AbortOnDropHandle<()>)>>);

impl LastSaved {
    fn get(&self, id: &str) -> Option<Arc<SavedImage>> {
        self.0.lock().as_ref()?.0.upgrade().filter(|saved| saved.id() == id)
    }

    /// Keeps a saved image until `SAVED_IMAGE_TTL` after the `export` stream has ended.
    fn keep(&self, saved: Arc<SavedImage>, export: ByteStream) -> ByteStream {
        let (running, ended) = tokio::sync::oneshot::channel::<()>();
        let weak = Arc::downgrade(&saved);
        let task = spawn(TaskKind::Housekeeping, async move {
            let _ = ended.await;
            tokio::time::sleep(SAVED_IMAGE_TTL).await;
            drop(saved);
        });
        *self.0.lock() = Some((weak, AbortOnDropHandle::new(task)));
        holding(export, running)
    }
}

impl ImageManager {
    pub async fn export(&self, image: &ClusterImage, wanted: &Export) -> Result<ByteStream> {
        let slot = self.cluster.exports.acquire(image.namespace().to_owned()).await;
        let record = self.cluster.records.get(image).ok_or(Error::NotHeld)?;
        let pin = record.pin().ok_or(Error::NotHeld)?;
        let layers = &record.description.layers;
        if let Some(unknown) = wanted.layers.iter().find(|it| !layers.contains(it)) {
            return Err(transfer::Error::UnknownLayer(unknown.clone()).into());
        }
        let tag = self.cluster.tags.tag(image);
        let content = self.store()?.content(&tag).await?.ok_or(Error::NotHeld)?;
        let transfer = match uncompressed_blobs(content, wanted) {
            Some(blobs) => {
                let runtime = Arc::clone(&self.runtime);
                let entries = stream::iter(blobs).then(move |it| entry(Arc::clone(&runtime), it));
                entries.map_err(std::io::Error::other).try_flatten().boxed()
            }
            None => {
                let saved = match self.cluster.last_saved.get(image.id()) {
                    Some(saved) => saved,
                    None => Arc::new(self.save(image, record.description.size_bytes).await?),
                };
                let transfer = saved.transfer(wanted.has_config, &wanted.layers);
                self.cluster.last_saved.keep(saved, transfer.map_err(Error::Export)?)
            }
        };
        Ok(holding(transfer, (slot, pin)))
    }

    async fn save(&self, image: &ClusterImage, size_bytes: u64) -> Result<SavedImage> {
        let dir = &self.node.data_dir;
        let room_bytes = self.room_bytes(dir);
        if size_bytes > room_bytes {
            return Err(Error::Export(transfer::Error::NoSpace { room_bytes }));
        }
        let archive = self.runtime.save(&[self.cluster.tags.tag(image)]).await?;
        SavedImage::read(archive, dir, Selector::Id(image.id().into())).await.map_err(Error::Export)
    }
}

/// Returns the blobs to export: first the config, and then the layers. Returns `None` unless the
/// runtime can read each of them directly in uncompressed form.
fn uncompressed_blobs(content: ImageContent, wanted: &Export) -> Option<Vec<Blob>> {
    let Blobs::Readable { config, layers } = content.blobs else {
        return None;
    };
    let mut lacking: BTreeSet<&String> = wanted.layers.iter().collect();
    let mut blobs = Vec::from_iter(wanted.has_config.then_some(config));
    for (diff_id, blob) in content.diff_ids.iter().zip(layers) {
        if lacking.remove(diff_id) {
            blobs.push(blob.filter(|blob| blob.digest == *diff_id)?);
        }
    }
    lacking.is_empty().then_some(blobs)
}

async fn entry(runtime: Arc<dyn Runtime>, blob: Blob) -> Result<ByteStream> {
    let content = runtime.image_store().ok_or(Error::Unsupported)?.read_blob(&blob.digest).await?;
    Ok(encode_blob(&blob.digest, blob.size, content))
}

/// Keeps `guard` alive until the returned stream is dropped.
fn holding(stream: ByteStream, guard: impl Send + 'static) -> ByteStream {
    let hold = move |chunk| {
        let _held = &guard;
        chunk
    };
    stream.map(hold).boxed()
}
