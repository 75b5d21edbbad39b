//! Disk usage of containers and volumes, measured on request.
//!
//! Measuring disks is slower than measuring CPU and memory, so results are cached for a minute
//! (upstream's `volumeStatsAggPeriod`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_volumes::size_limit::LocalVolume;
use kontiki_agent_volumes::threads::NamespaceThreads;
use kontiki_agent_volumes::{VolumeManager, claims, csi, empty_dir};
use kontiki_runtime::{Disk, Result, Runtime, labels};
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;

use super::{Usage, by_namespace};

/// Requests within this time share the same measurement.
const CACHE_MS: u64 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the containers of one namespace. After that, the results so far are served.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many containers, and how many volumes, of one namespace are measured at once.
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
    /// Whether the volume is a directory on the node's own disk that is deleted with the pod.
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
    /// Adds the sizes of those containers that can be measured in time.
    pub async fn fill_containers(
        &self,
        node: &NodeInfo,
        runtime: &dyn Runtime,
        usage: &mut Usage,
    ) -> Result<()> {
        let mut sizes = Vec::new();
        for container in &usage.containers {
            sizes.push((container.namespace.clone(), size(runtime, container.id.clone())));
        }
        let sizes = by_namespace::measure(sizes, CONCURRENCY, NAMESPACE_TIMEOUT);
        let sizes = async { Ok(sizes.await.into_iter().flatten().collect()) };
        let sizes = self.containers.get(node.monotonic_ms(), sizes).await?;
        for container in &mut usage.containers {
            container.disk = sizes.get(&container.id).copied();
        }
        Ok(())
    }

    /// Measures the volumes of running pods, except for host paths and volumes whose files the
    /// agent writes.
    pub async fn volumes(
        &self,
        runtime: &dyn Runtime,
        volumes: &VolumeManager,
    ) -> Result<Vec<VolumeUsage>> {
        let measure = async {
            // Volumes are mounted before the first container starts.
            let found = runtime.list(volumes.node.label_selector()).await?;
            let running = found.iter().filter(|summary| summary.running).filter_map(|summary| {
                let is_pause = summary.labels.get(labels::CONTAINER)? == labels::PAUSE;
                if is_pause { None } else { summary.labels.get(labels::POD_UID) }
            });
            let running: BTreeSet<&String> = running.collect();
            let mut pods = volumes.cache.desired_pods();
            pods.retain(|uid, _| running.contains(uid));
            let mut measurements = Vec::new();
            for pod in pods.values() {
                let all = pod.spec().volumes.iter().flatten();
                measurements.extend(all.map(|volume| self.volume(volumes, pod, volume)));
            }
            Ok(join_all(measurements).await.into_iter().flatten().collect())
        };
        self.volumes.get(volumes.node.monotonic_ms(), measure).await
    }

    async fn volume(
        &self,
        volumes: &VolumeManager,
        pod: &Pod,
        volume: &Volume,
    ) -> Option<VolumeUsage> {
        if let Some(name) = csi::name(&volumes.cache, pod, volume)
            && let Some(stats) =
                tokio::time::timeout(TIMEOUT, volumes.csi.stats(pod.uid(), &name)).await.ok()?
        {
            let [bytes, inodes] = stats
                .inspect_err(
                    |error| tracing::debug!(%error, name, "failed to measure a CSI volume"),
                )
                .ok()?;
            let space = Space {
                capacity_bytes: bytes.total,
                available_bytes: bytes.available,
                used_bytes: bytes.used,
                inodes: inodes.total,
                inodes_free: inodes.available,
            };
            return Some(VolumeUsage { space, ..unmeasured(pod, volume) });
        }
        let (usage, path) = volume_to_measure(volumes, pod, volume)?;
        let local = usage.claim.as_ref().and_then(|it| LocalVolume::of_claim(volumes, pod, it));
        let space = if let Some(local) = local {
            let used_bytes = local.usage(volumes).await?.bytes;
            let disk = space(&path, false)?;
            let available_bytes =
                local.size_bytes.saturating_sub(used_bytes).min(disk.available_bytes);
            Space { capacity_bytes: local.size_bytes, available_bytes, used_bytes, ..disk }
        } else {
            let is_directory = usage.is_ephemeral;
            self.probes.probe(pod.namespace(), path, move |path| space(path, is_directory)).await?
        };
        Some(VolumeUsage { space, ..usage })
    }
}

async fn size(runtime: &dyn Runtime, id: String) -> Option<(String, Disk)> {
    let size = tokio::time::timeout(TIMEOUT, runtime.disk(&id)).await;
    Some((id, size.ok()?.ok()?))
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
    Some((unmeasured(pod, volume), volumes.source(pod, volume)))
}

fn unmeasured(pod: &Pod, volume: &Volume) -> VolumeUsage {
    let medium = volume.empty_dir.as_ref().map(|it| it.medium.as_deref());
    VolumeUsage {
        namespace: pod.namespace().to_owned(),
        pod_uid: pod.uid().to_owned(),
        name: volume.name.clone(),
        claim: claims::name(pod, volume),
        is_ephemeral: medium.is_some_and(|medium| medium.unwrap_or_default().is_empty()),
        space: Space::default(),
    }
}

/// Measures paths that may be on a file server. An unreachable server can block a measurement
/// forever, so a path is skipped while an earlier measurement of it still hangs.
#[derive(Default)]
struct PathProbes {
    running: Arc<Mutex<BTreeSet<PathBuf>>>,
    threads: NamespaceThreads<CONCURRENCY>,
}

impl PathProbes {
    async fn probe<T: Send + 'static>(
        &self,
        namespace: &str,
        path: PathBuf,
        measure: impl FnOnce(&Path) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        if self.running.lock().contains(&path) {
            return None;
        }
        let running = Arc::clone(&self.running);
        let measuring = self.threads.run(namespace, move || {
            running.lock().insert(path.clone());
            let found = measure(&path);
            running.lock().remove(&path);
            found
        });
        tokio::time::timeout(TIMEOUT, measuring).await.ok()?.ok()?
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
            empty_dir::disk_usage(path)
        } else {
            capacity_bytes.saturating_sub(free)
        },
        inodes: found.files(),
        inodes_free: found.files_free(),
    })
}

#[cfg(test)]
mod tests {
    use kontiki_agent_core::testing::TempDir;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_file_server_blocks_one_thread_and_times_out() {
        let probes = PathProbes::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (started, start) = std::sync::mpsc::channel();
        let (ended, end) = std::sync::mpsc::channel();
        let hanging = probes.probe("red", "/away".into(), move |_| {
            started.send(()).unwrap();
            let _ = released.recv();
            ended.send(()).ok()
        });
        assert_eq!(hanging.await, None);
        start.recv().unwrap();
        let again = probes.probe("red", "/away".into(), |_| Some(()));
        assert_eq!(again.await, None, "the first measurement still hangs");
        drop(release);
        end.recv().unwrap();
    }

    #[test]
    fn directory_usage_counts_only_its_files() {
        let dir = TempDir::new();
        std::fs::write(dir.join("file"), vec![1; 100_000]).unwrap();
        let own = space(&dir, true).unwrap();
        let all = space(&dir, false).unwrap();
        assert!((100_000..200_000).contains(&own.used_bytes), "{own:?}");
        assert_eq!(own.capacity_bytes, all.capacity_bytes);
        assert!(space(&dir.join("absent"), false).is_none());
    }

    #[tokio::test]
    async fn hanging_volumes_take_only_the_threads_of_their_namespace() {
        let probes = PathProbes::default();
        let mut releases = Vec::new();
        for idx in 0..4 * CONCURRENCY {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let hanging =
                probes.probe("red", idx.to_string().into(), move |_| released.recv().ok());
            assert_eq!(futures::FutureExt::now_or_never(hanging), None);
            releases.push(release);
        }
        assert_eq!(probes.probe("blue", "/here".into(), |_| Some(1)).await, Some(1));
        let n_threads = releases.iter().filter(|release| release.send(()).is_ok()).count();
        assert_eq!(n_threads, CONCURRENCY);
    }
}
