//! Imports the image archives that an administrator puts into `images/` in the data directory, so
//! that a node needs no registry.
//!
//! An archive is imported again when it changes, and when the agent starts and finds one of its
//! images missing. Its images are not garbage collected as long as the archive is there.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_agent_core::files;
use kontiki_agent_core::node::NodeInfo;
use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_runtime::{Error, Result};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::io::ReaderStream;

use super::{ImageManager, gc};

const DIRECTORY: &str = "images";
const RECORD_FILE: &str = "imported-images.json";
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before an archive that was refused, and has not changed, is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
const CHUNK_BYTES: usize = 256 << 10;

/// The size and modification time of a file, which show whether it has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    size: u64,
    modified: (i64, i64),
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Imported {
    version: Version,
    /// The ids of the archive's images, by reference.
    images: BTreeMap<String, String>,
}

/// The imported archives, by file name. A lost record only costs another import.
fn read_records(node: &NodeInfo) -> BTreeMap<String, Imported> {
    files::read_json(&node.data_dir.join(RECORD_FILE)).unwrap_or_default()
}

/// The ids of the images whose archives are in the directory, each with a description of its
/// archive.
pub(super) fn imported_ids(node: &NodeInfo) -> BTreeMap<String, String> {
    let describe = |(name, imported): (String, Imported)| {
        imported.images.into_values().map(move |id| (id, format!("archive {DIRECTORY}/{name}")))
    };
    read_records(node).into_iter().flat_map(describe).collect()
}

pub async fn watch(images: Arc<ImageManager>) {
    let mut importer = Importer::new(&images);
    loop {
        if let Err(error) = importer.scan().await {
            tracing::debug!(%error, "failed to import image archives; trying again");
        }
        tokio::time::sleep(SCAN_INTERVAL).await;
    }
}

struct Importer<'a> {
    images: &'a ImageManager,
    records: BTreeMap<String, Imported>,
    /// The files at the previous scan. A file that has changed since may still be being written.
    previous: BTreeMap<String, Version>,
    /// The files that scans skip. A file that was refused is tried again at the given time.
    settled: BTreeMap<String, (Version, Option<Instant>)>,
}

impl<'a> Importer<'a> {
    fn new(images: &'a ImageManager) -> Self {
        Self {
            images,
            records: read_records(&images.node),
            previous: list(&images.node.data_dir.join(DIRECTORY)),
            settled: BTreeMap::new(),
        }
    }

    /// Fails only if the runtime cannot be reached.
    async fn scan(&mut self) -> Result<()> {
        let directory = self.images.node.data_dir.join(DIRECTORY);
        let current = list(&directory);
        let previous = std::mem::replace(&mut self.previous, current.clone());
        self.settled.retain(|name, (version, until)| {
            current.get(name) == Some(&*version) && until.is_none_or(|at| Instant::now() < at)
        });
        if self.records.keys().any(|name| !current.contains_key(name)) {
            self.records.retain(|name, _| current.contains_key(name));
            self.save();
        }
        for (name, version) in current {
            if self.settled.contains_key(&name) || previous.get(&name) != Some(&version) {
                continue;
            }
            let path = directory.join(&name);
            let until = match self.ensure(&name, &path, version).await {
                Ok(()) => None,
                Err(error @ Error::Unreachable(_)) => return Err(error),
                Err(error) => {
                    let message = format!("Failed to import {}: {error}", path.display());
                    tracing::warn!("{message}");
                    self.images.events.node_warning("FailedToImportImages", &message);
                    Some(Instant::now() + RETRY_INTERVAL)
                }
            };
            self.settled.insert(name, (version, until));
        }
        Ok(())
    }

    async fn ensure(&mut self, name: &str, path: &Path, version: Version) -> Result<()> {
        let runtime = &self.images.runtime;
        if let Some(record) = self.records.get(name).filter(|it| it.version == version) {
            let mut has_all = true;
            for reference in record.images.keys() {
                has_all &= runtime.image(reference).await?.is_some();
            }
            if has_all {
                return Ok(());
            }
        }
        let file = tokio::fs::File::open(path).await;
        let file = file.map_err(|error| Error::Refused(error.to_string()))?;
        let loaded =
            self.images.load(ReaderStream::with_capacity(file, CHUNK_BYTES).boxed()).await?;
        if loaded.is_empty() {
            return Err(Error::Refused("the archive contains no image".into()));
        }
        let message = format!("Imported {} from {}", loaded.join(", "), path.display());
        let mut images = BTreeMap::new();
        for reference in loaded {
            let image = runtime.image(&reference).await?;
            images.extend(image.map(|image| (reference, image.id)));
        }
        self.records.insert(name.to_owned(), Imported { version, images });
        self.save();
        self.images.events.node_normal("ImportedImages", &message);
        gc::collect_replaced(self.images).await;
        Ok(())
    }

    fn save(&self) {
        let path = self.images.node.data_dir.join(RECORD_FILE);
        let temporary = path.with_extension("new");
        let written =
            atomic_file::replace(&path, &temporary, Mode::DEFAULT, Durability::Unsynced, |file| {
                file.write_all(&serde_json::to_vec(&self.records)?)
            });
        if let Err(error) = written {
            tracing::warn!(%error, path = %path.display(), "failed to record imported images");
        }
    }
}

/// Hidden files are left out, because programs such as rsync write to them first.
fn list(directory: &Path) -> BTreeMap<String, Version> {
    let describe = |path: std::path::PathBuf| {
        let name = path.file_name()?.to_str().filter(|name| !name.starts_with('.'))?;
        let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let version = Version { size: file.len(), modified: (file.mtime(), file.mtime_nsec()) };
        Some((name.to_owned(), version))
    };
    files::list(directory).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::{ManualClock, SharedClock};
    use kontiki_runtime::Runtime as _;
    use kontiki_runtime::fake::{Fake, exit_if_once};

    use super::*;
    use crate::gc::ImageCollector;
    use crate::testing::{self, TempDir};

    #[tokio::test]
    async fn archive_is_imported_once_and_its_images_stay_as_long_as_it_does() {
        let dir = TempDir::new();
        let manual = ManualClock::new(testing::EPOCH_MS);
        let clock: SharedClock = manual.clone();
        let engine = Fake::new(Arc::clone(&clock), exit_if_once);
        let node = testing::node_info(clock, Some(dir.clone()));
        let agent = testing::agent(node, &engine, Default::default());
        let images = &*agent.images;
        let n_loads = || engine.calls().iter().filter(|call| *call == "load app:1").count();
        let mut importer = Importer::new(images);
        let archive = dir.join("images/app.tar");
        std::fs::create_dir(dir.join("images")).unwrap();
        std::fs::write(&archive, "app:1").unwrap();
        for expected in [0, 1, 1] {
            importer.scan().await.unwrap();
            assert_eq!(n_loads(), expected);
        }
        let mut restarted = Importer::new(images);
        restarted.scan().await.unwrap();
        assert_eq!(n_loads(), 1);

        let image = engine.image("app:1").await.unwrap().unwrap();
        images.pulled.pulled(&images.node, "app:1", &image, None);
        manual.advance(Duration::from_secs(3600));
        ImageCollector::default().collect(images, true).await;
        assert!(engine.image("app:1").await.unwrap().is_some());

        std::fs::remove_file(archive).unwrap();
        restarted.scan().await.unwrap();
        ImageCollector::default().collect(images, true).await;
        assert!(engine.image("app:1").await.unwrap().is_none());
    }
}
