//! Loads image archives and records the IDs of the loaded images. An image loses its tag when a
//! newer version is loaded. The record lets garbage collection remove it without touching untagged
//! images that users built.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kontiki_agent_core::files::read_json;
use kontiki_runtime::{Archive, Result};
use parking_lot::Mutex;

use super::ImageManager;
use super::pulled::{MAX_IMAGES, write};

const FILE: &str = "loaded-images.json";

/// Maps the id of each loaded image to the references under which it was loaded.
type Records = BTreeMap<String, BTreeSet<String>>;

pub struct LoadRecords {
    /// The file of the records. If `None`, nothing is recorded.
    path: Option<PathBuf>,
    /// Held while the file is changed.
    changing: Mutex<()>,
}

impl LoadRecords {
    pub(super) fn new(dir: Option<&Path>) -> Self {
        Self { path: dir.map(|dir| dir.join(FILE)), changing: Mutex::default() }
    }

    /// Reads the records. A missing or corrupt file counts as empty, which only means that old
    /// images are kept for longer.
    pub(super) fn all(&self) -> Records {
        self.path.as_ref().and_then(|path| read_json(path).ok()).unwrap_or_default()
    }

    pub(super) fn removed(&self, id: &str) {
        self.change(|all| all.remove(id).is_some());
    }

    fn change(&self, change: impl FnOnce(&mut Records) -> bool) {
        let _guard = self.changing.lock();
        let mut all = self.all();
        if let Some(path) = &self.path
            && change(&mut all)
            && let Err(error) = write(path, &all)
        {
            tracing::warn!(%error, path = %path.display(), "failed to record loaded images");
        }
    }
}

impl ImageManager {
    /// Loads an archive, and returns the references or ids of its images.
    pub async fn load(&self, archive: Archive) -> Result<Vec<String>> {
        let loaded = self.runtime.load(archive).await?;
        for reference in &loaded {
            // An image without a tag is not recorded, because no newer version can replace it.
            if let Some(image) =
                self.runtime.image(reference).await?.filter(|it| !it.tags.is_empty())
            {
                self.loaded.change(|all| {
                    if all.len() >= MAX_IMAGES {
                        all.pop_first();
                    }
                    all.entry(image.id).or_default().insert(reference.clone())
                });
            }
        }
        Ok(loaded)
    }
}
