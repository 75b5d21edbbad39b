//! Disk usage of containers and volumes, measured on request.
//!
//! Measuring disks is slower than measuring CPU and memory, so results are cached for a minute
//! (upstream's `volumeStatsAggPeriod`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_runtime::{Disk, Result, Runtime, labels};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Usage;
use crate::pod::PodExt as _;
use crate::pods::eviction;
use crate::volumes::{VolumeManager, claims};

/// Requests within this time share the same measurement.
const CACHE_MS: u64 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Containers or volumes that are measured at once.
const CONCURRENCY: usize = 8;

/// Size and usage of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    pub namespace: String,
    pub pod_uid: String,
    /// The volume's name in the pod's spec.
    pub name: String,
    pub claim: Option<String>,
    /// Whether it is a directory on the node's own disk that ends with the pod.
    pub is_ephemeral: bool,
    pub space: Space,
}

struct Cached<T>(tokio::sync::Mutex<Option<(u64, T)>>);

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(tokio::sync::Mutex::default())
    }
}

impl<T: Clone> Cached<T> {
    async fn get(&self, now_ms: u64, measure: impl Future<Output = Result<T>>) -> Result<T> {
        let mut last = self.0.lock().await;
        if let Some((at_ms, cached)) = &*last
            && now_ms.saturating_sub(*at_ms) < CACHE_MS
        {
            return Ok(cached.clone());
        }
        let measured = measure.await?;
        *last = Some((now_ms, measured.clone()));
        Ok(measured)
    }
}

#[derive(Default)]
pub struct Disks {
    containers: Cached<BTreeMap<String, Disk>>,
    volumes: Cached<Vec<VolumeUsage>>,
    probes: PathProbes,
}

impl Disks {
    pub async fn fill(
        &self,
        runtime: &dyn Runtime,
        volumes: &VolumeManager,
        usage: &mut Usage,
    ) -> Result<()> {
        let ids = usage.containers.iter().map(|it| it.id.clone());
        let sizes = stream::iter(ids.collect::<Vec<_>>()).map(|id| async move {
            let size = tokio::time::timeout(TIMEOUT, runtime.disk(&id)).await;
            Some((id, size.ok()?.ok()?))
        });
        let sizes = sizes.buffer_unordered(CONCURRENCY);
        let sizes = async { Ok(sizes.filter_map(std::future::ready).collect().await) };
        let sizes = self.containers.get(volumes.node.monotonic_ms(), sizes).await?;
        for container in &mut usage.containers {
            container.disk = sizes.get(&container.id).copied();
        }
        usage.volumes = self.volumes(runtime, volumes).await?;
        Ok(())
    }

    /// Measures the volumes of running pods, except for host paths and volumes whose files the
    /// agent writes.
    pub async fn volumes(
        &self,
        runtime: &dyn Runtime,
        volumes: &VolumeManager,
    ) -> Result<Vec<VolumeUsage>> {
        if !volumes.node.writes_files {
            return Ok(Vec::new());
        }
        let measure = async {
            // Volumes are mounted before the first container starts.
            let found = runtime.list(volumes.node.label_selector()).await?;
            let running = found.iter().filter(|summary| summary.running).filter_map(|summary| {
                let is_pause = summary.labels.get(labels::CONTAINER)? == labels::PAUSE;
                summary.labels.get(labels::POD_UID).filter(|_| !is_pause)
            });
            let running: BTreeSet<&String> = running.collect();
            let mut pods = volumes.cache.desired_pods();
            pods.retain(|uid, _| running.contains(uid));
            let to_measure = pods.values().flat_map(|pod| {
                let all = pod.spec().volumes.iter().flatten();
                all.filter_map(move |volume| volume_to_measure(volumes, pod, volume))
            });
            let measured = to_measure.map(|(volume, path)| async move {
                let space = self.probes.space(path, volume.is_ephemeral).await?;
                Some(VolumeUsage { space, ..volume })
            });
            let measured = stream::iter(measured.collect::<Vec<_>>()).buffered(CONCURRENCY);
            Ok(measured.filter_map(std::future::ready).collect().await)
        };
        self.volumes.get(volumes.node.monotonic_ms(), measure).await
    }
}

/// The description and the path of a volume, or `None` if it is not measured.
fn volume_to_measure(
    volumes: &VolumeManager,
    pod: &Pod,
    volume: &Volume,
) -> Option<(VolumeUsage, PathBuf)> {
    let claim = claims::name(pod, volume);
    let is_own = |claim: &String| {
        claims::is_non_host_path(&volumes.cache, pod, claim)
            && !claims::is_block(&volumes.cache, pod, volume)
    };
    let is_inline = volume.empty_dir.is_some() || volume.nfs.is_some();
    if !claim.as_ref().map_or(is_inline, is_own) {
        return None;
    }
    let medium = volume.empty_dir.as_ref().map(|it| it.medium.as_deref());
    let used = VolumeUsage {
        namespace: pod.namespace().to_owned(),
        pod_uid: pod.uid().to_owned(),
        name: volume.name.clone(),
        claim,
        is_ephemeral: medium.is_some_and(|medium| medium.unwrap_or_default().is_empty()),
        space: Space::default(),
    };
    Some((used, volumes.source(pod, volume)))
}

/// The paths that are being measured. An unreachable file server can block a measurement forever,
/// so each runs on its own thread, and none starts while an earlier one of the same path still
/// hangs.
#[derive(Default)]
struct PathProbes(Arc<Mutex<BTreeSet<PathBuf>>>);

impl PathProbes {
    async fn space(&self, path: PathBuf, is_directory: bool) -> Option<Space> {
        self.probe(path, move |path| space(path, is_directory)).await
    }

    async fn probe<T: Send + 'static>(
        &self,
        path: PathBuf,
        measure: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        if !self.0.lock().insert(path.clone()) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let (running, key) = (Arc::clone(&self.0), path.clone());
        // Not `spawn_blocking`, because the runtime would wait for the thread when the agent exits.
        let thread = std::thread::Builder::new().name("disk usage".into());
        let spawned = thread.spawn(move || {
            let found = measure(&path);
            running.lock().remove(&path);
            // The caller may have timed out.
            let _ = sender.send(found);
        });
        if spawned.is_err() {
            self.0.lock().remove(&key);
            return None;
        }
        tokio::time::timeout(TIMEOUT, receiver).await.ok()?.ok()?
    }
}

/// The usage of the file system at a path. With `is_directory`, only the files below the path count
/// as used.
fn space(path: &Path, is_directory: bool) -> Option<Space> {
    let found = statvfs(path).ok()?;
    let block = found.fragment_size();
    let free = found.blocks_free() * block;
    let capacity_bytes = found.blocks() * block;
    Some(Space {
        capacity_bytes,
        available_bytes: found.blocks_available() * block,
        used_bytes: if is_directory {
            eviction::disk::size(path)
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
    use crate::testing::TempDir;

    #[tokio::test(start_paused = true)]
    async fn hanging_file_server_blocks_one_thread_and_times_out() {
        let probes = PathProbes::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (ended, end) = std::sync::mpsc::channel();
        let hanging = probes.probe("/away".into(), move |_| {
            let _ = released.recv();
            ended.send(()).ok()
        });
        assert_eq!(hanging.await, None);
        let again = probes.probe("/away".into(), |_| Some(()));
        assert_eq!(again.await, None, "the first measurement still hangs");
        drop(release);
        end.recv().unwrap();
    }

    #[test]
    fn directory_usage_counts_only_its_files() {
        let dir = TempDir::new();
        std::fs::write(dir.join("file"), vec![1; 100_000]).unwrap();
        let (own, all) = (space(&dir, true).unwrap(), space(&dir, false).unwrap());
        assert!((100_000..200_000).contains(&own.used_bytes), "{own:?}");
        assert_eq!(own.capacity_bytes, all.capacity_bytes);
        assert!(space(&dir.join("absent"), false).is_none());
    }
}
