//! Protects images on Docker from power cuts.
//!
//! The engine registers a layer without syncing its files, so a power cut can leave the layer
//! damaged. Another pull does not repair it, because the engine never unpacks a layer that it
//! already has.
//!
//! Each pull is therefore recorded in a journal before it begins, and the record is removed once
//! the engine's disk has been synced. If a record is still there after a reboot, the image is
//! removed with its layers and pulled again.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Docker;
use crate::images::name::Name;
use crate::{Error, Image, Result, Runtime};

#[derive(Serialize, Deserialize)]
struct Entry {
    boot_id: String,
    /// The id of the image that the reference pointed to before the pull. That image is known to be
    /// intact.
    previous_id: Option<String>,
}

/// A directory with a file for each unfinished pull.
pub(super) struct Journal {
    dir: PathBuf,
    boot_id: String,
}

/// A guard that removes the record of a pull if the pull is cancelled. If the record stayed, an
/// image that somebody later builds or loads under the same name would be treated as damaged after
/// the next reboot.
struct Cancellation<'a>(&'a Journal, &'a str);

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.clear(self.1) {
            tracing::warn!(%error, reference = self.1, "failed to record the end of a pull");
        }
    }
}

impl Docker {
    /// Protects pulled and loaded images from power cuts, and keeps the journal in `dir`. The
    /// engine must be on this machine.
    #[must_use]
    pub fn with_pull_journal(mut self, dir: PathBuf) -> Self {
        // If the boot id cannot be read, reboots go unnoticed, but images are still synced.
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        self.journal = Some(Journal { dir, boot_id });
        self
    }

    /// Runs `fetch`, which pulls or builds the image for `reference`, and records it in the
    /// journal.
    pub(super) async fn fetch_durably<'a>(
        &self,
        reference: &str,
        fetch: impl Fn() -> BoxFuture<'a, Result<Image>>,
    ) -> Result<Image> {
        match &self.journal {
            Some(journal) => journal.fetch(self, reference, fetch).await,
            None => fetch().await,
        }
    }
}

impl Journal {
    /// Whether an image may come from a pull that a power cut has interrupted.
    pub fn is_suspect(&self, reference: &str, image: &Image) -> bool {
        self.interrupted(reference).is_some_and(|it| it.previous_id.as_ref() != Some(&image.id))
    }

    /// Syncs the images that a load has stored under these references.
    pub async fn loaded(&self, engine: &dyn Runtime, references: &[String]) -> Result<()> {
        sync_store(engine).await?;
        references.iter().try_for_each(|reference| self.clear(reference))
    }

    async fn fetch<'a>(
        &self,
        engine: &dyn Runtime,
        reference: &str,
        fetch: impl Fn() -> BoxFuture<'a, Result<Image>>,
    ) -> Result<Image> {
        if let Some(Entry { previous_id, .. }) = self.interrupted(reference) {
            // Docker can only remove layers by removing an image that uses them. So complete the
            // interrupted pull first, and then remove the resulting image.
            let suspect = fetch().await?;
            if previous_id.as_ref() != Some(&suspect.id) {
                tracing::warn!(
                    reference,
                    "a reboot interrupted the pull of this image, so it may be damaged. Pulling it \
                     again."
                );
                engine.remove_image(&suspect.id).await?;
            }
        }
        let previous_id = engine.image(reference).await?.map(|image| image.id);
        let entry = Entry { boot_id: self.boot_id.clone(), previous_id: previous_id.clone() };
        let dir = self.dir.clone();
        let path = self.path(reference);
        blocking(move || write(&dir, &path, &entry)).await?;
        let cancellation = Cancellation(self, reference);
        let fetched = fetch().await;
        std::mem::forget(cancellation);
        if fetched.as_ref().is_ok_and(|image| previous_id.as_ref() != Some(&image.id)) {
            sync_store(engine).await?;
        }
        self.clear(reference)?;
        fetched
    }

    /// Returns the record of a pull that was still running when the machine went down. An
    /// unreadable record is ignored: it was never synced, so the pull had not begun.
    fn interrupted(&self, reference: &str) -> Option<Entry> {
        let entry: Entry = serde_json::from_slice(&fs::read(self.path(reference)).ok()?).ok()?;
        (entry.boot_id != self.boot_id).then_some(entry)
    }

    fn clear(&self, reference: &str) -> Result<()> {
        match fs::remove_file(self.path(reference)).and_then(|()| File::open(&self.dir)?.sync_all())
        {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(&error)),
            _ => Ok(()),
        }
    }

    fn path(&self, reference: &str) -> PathBuf {
        self.dir.join(hex::encode(Sha256::digest(Name::parse(reference).full())))
    }
}

fn write(dir: &Path, path: &Path, entry: &Entry) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = File::create(path)?;
    file.write_all(&serde_json::to_vec(entry)?)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

async fn sync_store(engine: &dyn Runtime) -> Result<()> {
    let root = PathBuf::from(engine.info().await?.root_dir);
    // Only root can open the engine's directory, so fall back to the nearest readable ancestor.
    let Some(dir) = root.ancestors().find_map(|dir| File::open(dir).ok()) else {
        return Ok(());
    };
    blocking(move || Ok(rustix::fs::syncfs(dir)?)).await
}

async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> Result<()> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    done.and_then(|result| result).map_err(|error| failed(&error))
}

fn failed(error: &io::Error) -> Error {
    Error::Refused(format!("failed to sync the image or the record of its pull: {error}"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kontiki_base::clock::ManualClock;

    use super::*;
    use crate::fake::{Fake, exit_if_once};

    #[tokio::test]
    async fn image_of_a_pull_that_a_reboot_has_interrupted_is_replaced_once() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Fake::new(ManualClock::new(0), exit_if_once);
        let [first, second, third] =
            ["1", "2", "3"].map(|id| Journal { dir: dir.path().into(), boot_id: id.into() });
        let pull = || engine.pull("app:1", None);
        let old = pull().await.unwrap();
        engine.publish("app:1");
        let begun = tokio::sync::Notify::new();
        let endless = || {
            begun.notify_one();
            std::future::pending().boxed()
        };
        for is_cancelled in [true, false] {
            let mut fetching = Box::pin(first.fetch(&engine, "app:1", &endless));
            tokio::select! {
                ended = &mut fetching => panic!("{ended:?}"),
                () = begun.notified() => {}
            }
            // A power cut runs no destructor.
            if is_cancelled {
                drop(fetching)
            } else {
                std::mem::forget(fetching)
            }
            assert_eq!(second.interrupted("app:1").is_none(), is_cancelled);
        }
        let new = pull().await.unwrap();
        assert!(second.is_suspect("app:1", &new) && !second.is_suspect("app:1", &old));

        let n_before = engine.calls().len();
        for journal in [second, third] {
            journal.fetch(&engine, "app:1", pull).await.unwrap();
        }
        let removal = format!("remove-image {}", new.id);
        assert_eq!(
            engine.calls()[n_before..],
            ["pull app:1", &removal, "pull app:1", "pull app:1"]
        );
    }
}
