//! Fills empty volumes from images, as Docker does.
//!
//! The engine copies as root and follows symbolic links, so it is never given a directory that a
//! pod can change. Instead, the engine fills a private directory in the agent's data directory,
//! whose path is the same for the agent and the engine even if the node is a container. The agent
//! copies the files from there into the volume.

mod attributes;
mod copy;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::{fs, io};

use kontiki_agent_core::files;
use kontiki_runtime::{Fill, Runtime};
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;

use self::copy::EmptyVolume;
use super::dirs;

/// The directory in the data directory that holds the private directories.
pub const STAGES: &str = "fills";

/// The lock of a private directory, and so of its volume.
fn lock_of(stage: &Path) -> Arc<Mutex<()>> {
    type Locks = BTreeMap<PathBuf, Weak<Mutex<()>>>;
    static LOCKS: parking_lot::Mutex<Locks> = parking_lot::Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(stage).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(stage.to_owned(), Arc::downgrade(&lock));
    lock
}

/// The name of both the private directory and the container of a fill. It differs between nodes and
/// between volumes.
fn name_of(fill: &Fill) -> String {
    let hash = Sha256::digest(format!("{}:{}", fill.container, fill.directory));
    format!("kontiki_fill_{}", hex::encode(&hash[..16]))
}

/// Runs file operations on the blocking pool, because access to a file server can block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Fills the volume at `fill.directory` if it is empty. Only the fills of one volume wait for each
/// other.
pub async fn run(runtime: &dyn Runtime, stages: &Path, mut fill: Fill) -> io::Result<()> {
    let name = name_of(&fill);
    let stage = stages.join(&name);
    let _guard = lock_of(&stage).lock_owned().await;
    let directory = PathBuf::from(&fill.directory);
    let id = name.clone();
    let Some(volume) = blocking(move || EmptyVolume::open(&directory, &id)).await? else {
        return Ok(());
    };
    sweep(runtime, stages).await;
    fill.container = name;
    fill.directory = stage.display().to_string();
    let parent = stages.to_owned();
    let path = stage.clone();
    let filled = async move {
        let volume = blocking(move || {
            dirs::make_dir(&parent, 0o700)?;
            dirs::remove(&path)?;
            fs::create_dir(&path)?;
            volume.copy_owner_and_mode_to(&path)?;
            Ok(volume)
        })
        .await?;
        runtime.fill(&fill).await.map_err(io::Error::other)?;
        blocking(move || volume.fill(Path::new(&fill.directory))).await
    };
    let filled = filled.await;
    discard(runtime, stage).await;
    filled
}

/// Removes the containers and private directories of interrupted fills, for example after the agent
/// was killed.
async fn sweep(runtime: &dyn Runtime, stages: &Path) {
    let found: Vec<PathBuf> = files::list(stages).collect();
    for stage in found {
        if let Ok(_guard) = lock_of(&stage).try_lock_owned() {
            discard(runtime, stage).await;
        }
    }
}

/// Removes the container of a private directory, and then the directory. The directory goes last,
/// because a later sweep finds the container through it.
async fn discard(runtime: &dyn Runtime, stage: PathBuf) {
    let name = stage.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let removed = match runtime.remove(&name).await {
        Ok(()) => blocking(move || dirs::remove(&stage)).await,
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = removed {
        tracing::warn!(%error, %name, "failed to clean up after filling a volume");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn only_fills_of_one_volume_wait_for_each_other() {
        let stages = TempDir::new();
        let try_lock = |directory: &str| {
            let fill = Fill {
                container: "node".into(),
                labels: BTreeMap::new(),
                image: "image".into(),
                path: "/data".into(),
                directory: directory.into(),
            };
            lock_of(&stages.join(name_of(&fill))).try_lock_owned()
        };
        let hung = try_lock("/hung").unwrap();
        assert!(try_lock("/hung").is_err());
        assert!(try_lock("/other").is_ok());
        drop(hung);
        assert!(try_lock("/hung").is_ok());
    }
}
