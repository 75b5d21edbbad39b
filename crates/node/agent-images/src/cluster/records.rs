//! Reads and writes the file that lists the container images which this node stores for the
//! cluster.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_agent_core::files::read_json;
use kontiki_cluster_images::node::HeldImage;
use kontiki_cluster_images::{ClusterImage, Description};
use kontiki_io::atomic_file::{self, Durability, Mode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

const FILE: &str = "cluster-images.json";

#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub description: Description,
    /// `None` if the image was not loaded from a transfer, because the runtime already had it.
    pub loaded: Option<Loaded>,
    /// A transfer of an image to or from this node takes the read lock if it needs this image's
    /// layers. The removal of this image takes the write lock.
    #[serde(skip)]
    lock: Arc<RwLock<()>>,
}

/// Details of an image that was loaded from a transfer. The blobs of such an image are its
/// uncompressed layers.
#[derive(Serialize, Deserialize)]
pub(super) struct Loaded {
    /// The image's id in the runtime. If the node has switched runtimes, the id differs, and
    /// `layer_sizes` may no longer apply.
    pub runtime_id: String,
    pub layer_sizes: Vec<u64>,
}

/// Keeps an image from being removed.
pub(super) type Pin = OwnedRwLockReadGuard<()>;

impl Record {
    pub fn new(description: Description, loaded: Option<Loaded>) -> Self {
        Self { description, loaded, lock: Arc::default() }
    }

    /// Prevents the image's removal. Returns `None` if a removal is under way.
    pub fn pin(&self) -> Option<Pin> {
        Arc::clone(&self.lock).try_read_owned().ok()
    }
}

pub(super) struct Records {
    path: Option<PathBuf>,
    all: Mutex<BTreeMap<ClusterImage, Arc<Record>>>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl Records {
    /// Reads the records. A corrupt file counts as empty. The control plane then sees that the node
    /// has no images, and sends the images again.
    pub fn read(dir: Option<&Path>) -> Self {
        let path = dir.map(|dir| dir.join(FILE));
        let all = path.as_ref().and_then(|path| read_json(path).ok()).unwrap_or_default();
        Self { path, all: Mutex::new(all), writing: Mutex::default() }
    }

    pub fn get(&self, image: &ClusterImage) -> Option<Arc<Record>> {
        self.all.lock().get(image).cloned()
    }

    pub fn all(&self) -> Vec<HeldImage> {
        let held = |(image, record): (&ClusterImage, &Arc<Record>)| HeldImage {
            image: image.clone(),
            description: record.description.clone(),
        };
        self.all.lock().iter().map(held).collect()
    }

    pub fn of_namespace(&self, namespace: &str) -> Vec<(ClusterImage, Arc<Record>)> {
        let all = self.all.lock();
        let found = all.iter().filter(|(image, _)| image.namespace() == namespace);
        found.map(|(image, record)| (image.clone(), Arc::clone(record))).collect()
    }

    /// Locks an image for its removal. Returns `None` while the image is pinned.
    pub fn lock_for_removal(&self, image: &ClusterImage) -> Option<OwnedRwLockWriteGuard<()>> {
        let lock = self.get(image).map(|record| Arc::clone(&record.lock));
        lock.unwrap_or_default().try_write_owned().ok()
    }

    /// Adds or removes a record. The change takes effect once it is on disk.
    pub async fn set(
        self: &Arc<Self>,
        image: &ClusterImage,
        record: Option<Record>,
    ) -> io::Result<()> {
        let records = Arc::clone(self);
        let image = image.clone();
        let change = move || {
            let _guard = records.writing.lock();
            let mut all = records.all.lock().clone();
            match record {
                Some(record) => all.insert(image, Arc::new(record)),
                None => all.remove(&image),
            };
            if let Some(path) = &records.path {
                let fresh = path.with_extension("new");
                let synced = Durability::SyncFileAndDirectory;
                atomic_file::replace(path, &fresh, Mode::PRIVATE, synced, |file| {
                    file.write_all(&serde_json::to_vec(&all)?)
                })?;
            }
            *records.all.lock() = all;
            Ok(())
        };
        tokio::task::spawn_blocking(change).await.map_err(io::Error::other)?
    }
}
