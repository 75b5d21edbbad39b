//! Disk usage of containers and volumes, measured on request.
//!
//! To measure it takes longer than to measure processors and memory, so a result is kept for a minute (as upstream's
//! `volumeStatsAggPeriod`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_runtime::{Disk, Result, labels};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::usage::Usage;
use crate::node::Node;
use crate::pod::{PodExt as _, claims, volumes};
use crate::pressure;

/// Requests within this time share the same measurement.
const FRESH_MS: u64 = 60_000;
/// Longest wait for one container or volume.
const WAIT: Duration = Duration::from_secs(5);
/// Containers or volumes that are measured at once.
const AT_ONCE: usize = 8;

/// Space of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// All bytes.
    pub capacity_bytes: u64,
    /// Bytes that may still be written.
    pub available_bytes: u64,
    /// Bytes that are in use.
    pub used_bytes: u64,
    /// The highest number of files.
    pub inodes: u64,
    /// The number of files that may still be created.
    pub inodes_free: u64,
}

/// A mounted volume of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeUsed {
    /// Namespace of the pod.
    pub namespace: String,
    /// Uid of the pod.
    pub pod_uid: String,
    /// Its name in the pod.
    pub name: String,
    /// Its PersistentVolumeClaim, if it has one.
    pub claim: Option<String>,
    /// Whether it is a directory on the node's own disk that ends with the pod.
    pub is_ephemeral: bool,
    /// Its space.
    pub space: Space,
}

/// The last measurement of something.
struct Last<T>(tokio::sync::Mutex<Option<(u64, T)>>);

impl<T> Default for Last<T> {
    fn default() -> Self {
        Self(tokio::sync::Mutex::default())
    }
}

impl<T: Clone> Last<T> {
    async fn get(&self, now_ms: u64, measure: impl Future<Output = Result<T>>) -> Result<T> {
        let mut last = self.0.lock().await;
        if let Some((at_ms, known)) = &*last
            && now_ms.saturating_sub(*at_ms) < FRESH_MS
        {
            return Ok(known.clone());
        }
        let measured = measure.await?;
        *last = Some((now_ms, measured.clone()));
        Ok(measured)
    }
}

/// Measures, and remembers the last results.
#[derive(Default)]
pub struct Disks {
    containers: Last<BTreeMap<String, Disk>>,
    volumes: Last<Vec<VolumeUsed>>,
    looks: Looks,
}

impl Disks {
    /// Adds the disk usage of containers and volumes.
    pub async fn fill(&self, node: &Node, usage: &mut Usage) -> Result<()> {
        let ids = usage.containers.iter().map(|it| it.id.clone());
        let sizes = stream::iter(ids.collect::<Vec<_>>()).map(|id| async move {
            let size = tokio::time::timeout(WAIT, node.runtime.disk(&id)).await;
            Some((id, size.ok()?.ok()?))
        });
        let sizes = sizes.buffer_unordered(AT_ONCE);
        let sizes = async {
            let sizes: BTreeMap<String, Disk> =
                sizes.filter_map(std::future::ready).collect().await;
            Ok(sizes)
        };
        let sizes = self.containers.get(node.now_ms(), sizes).await?;
        for container in &mut usage.containers {
            container.disk = sizes.get(&container.id).copied();
        }
        usage.volumes = self.volumes(node).await?;
        Ok(())
    }

    /// The volumes of pods that run, apart from directories of the machine and files that the agent writes.
    pub async fn volumes(&self, node: &Node) -> Result<Vec<VolumeUsed>> {
        if !node.writes_files {
            return Ok(Vec::new());
        }
        let measure = async {
            // Volumes are mounted before the first container starts.
            let found = node.runtime.list(node.own_labels()).await?;
            let running = found.iter().filter(|line| line.running);
            let running = running.filter_map(|line| {
                let is_pause = line.labels.get(labels::CONTAINER)? == labels::PAUSE;
                line.labels.get(labels::POD_UID).filter(|_| !is_pause)
            });
            let running: BTreeSet<&String> = running.collect();
            let mut pods = node.pods();
            pods.retain(|uid, _| running.contains(uid));
            let wanted = pods.values().flat_map(|pod| {
                let volumes = pod.spec().volumes.iter().flatten();
                volumes.filter_map(move |volume| of(node, pod, volume))
            });
            let measured = wanted.map(|(volume, path)| async move {
                let space = self.looks.space(path, volume.is_ephemeral).await?;
                Some(VolumeUsed { space, ..volume })
            });
            let measured = stream::iter(measured.collect::<Vec<_>>()).buffered(AT_ONCE);
            let measured: Vec<VolumeUsed> = measured.filter_map(std::future::ready).collect().await;
            Ok(measured)
        };
        self.volumes.get(node.now_ms(), measure).await
    }
}

/// A volume that is to be measured, and where it is.
fn of(node: &Node, pod: &Pod, volume: &Volume) -> Option<(VolumeUsed, PathBuf)> {
    let claim = claims::name(pod, volume);
    let is_own =
        |claim: &String| claims::is_own(node, pod, claim) && !claims::is_block(node, pod, volume);
    let is_of_pod = volume.empty_dir.is_some() || volume.nfs.is_some();
    if !claim.as_ref().map_or(is_of_pod, is_own) {
        return None;
    }
    let medium = volume.empty_dir.as_ref().map(|it| it.medium.as_deref());
    let used = VolumeUsed {
        namespace: pod.namespace().to_owned(),
        pod_uid: pod.uid().to_owned(),
        name: volume.name.clone(),
        claim,
        is_ephemeral: medium.is_some_and(|medium| medium.unwrap_or_default().is_empty()),
        space: Space::default(),
    };
    Some((used, volumes::source(node, pod, volume)))
}

/// The paths that are being looked at. A file server that is away can block a look for ever, so each one has its own thread,
/// and none is started while an earlier one still hangs.
#[derive(Default)]
struct Looks(Arc<Mutex<BTreeSet<PathBuf>>>);

impl Looks {
    async fn space(&self, path: PathBuf, is_directory: bool) -> Option<Space> {
        self.look(path, move |path| space(path, is_directory)).await
    }

    async fn look<T: Send + 'static>(
        &self,
        path: PathBuf,
        look: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        if !self.0.lock().insert(path.clone()) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let (running, key) = (Arc::clone(&self.0), path.clone());
        // Not one of the runtime's threads: the agent would wait for them at its end.
        let thread = std::thread::Builder::new().name("disk usage".into());
        let spawned = thread.spawn(move || {
            let found = look(&path);
            running.lock().remove(&path);
            // Nobody may wait any more.
            let _ = sender.send(found);
        });
        if spawned.is_err() {
            self.0.lock().remove(&key);
            return None;
        }
        tokio::time::timeout(WAIT, receiver).await.ok()?.ok()?
    }
}

/// The space of the file system at a path. A directory that shares its file system with others has used what its files take.
fn space(path: &Path, is_directory: bool) -> Option<Space> {
    let found = statvfs(path).ok()?;
    let block = found.fragment_size();
    let free = found.blocks_free() * block;
    let capacity_bytes = found.blocks() * block;
    Some(Space {
        capacity_bytes,
        available_bytes: found.blocks_available() * block,
        used_bytes: if is_directory {
            pressure::disk::size(path)
        } else {
            capacity_bytes.saturating_sub(free)
        },
        inodes: found.files(),
        inodes_free: found.files_free(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_server_that_is_away_blocks_one_thread_and_no_answer() {
        let looks = Looks::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (ended, end) = std::sync::mpsc::channel();
        let hanging = looks.look("/away".into(), move |_| {
            let _ = released.recv();
            ended.send(()).ok()
        });
        assert_eq!(hanging.await, None);
        let again = looks.look("/away".into(), |_| Some(()));
        assert_eq!(again.await, None, "the first look still hangs");
        drop(release);
        end.recv().unwrap();
    }

    #[test]
    fn a_directory_has_used_what_its_files_take() {
        let folder = std::env::temp_dir().join(format!("kontiki-space-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("file"), vec![1; 100_000]).unwrap();
        let (own, all) = (
            space(&folder, true).unwrap(),
            space(&folder, false).unwrap(),
        );
        assert!((100_000..200_000).contains(&own.used_bytes), "{own:?}");
        assert_eq!(own.capacity_bytes, all.capacity_bytes);
        assert!(space(&folder.join("absent"), false).is_none());
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
