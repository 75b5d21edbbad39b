//! Measures the disk usage of a pod and compares it with its limits.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::quantity::memory_bytes;
use kontiki_runtime::{Runtime, labels};

use crate::containers::container_resources::limit_of;
use crate::node::NodeInfo;
use crate::pod::PodExt as _;
use crate::volumes::dirs::VOLUMES;

/// The maximum number of files and directories that are counted in a volume.
const ENTRIES: usize = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct DiskUsage {
    /// Volumes of kind `emptyDir`, by name.
    volumes: BTreeMap<String, u64>,
    /// Writable layers and logs, by container name.
    containers: BTreeMap<String, u64>,
}

impl DiskUsage {
    pub(super) fn total(&self) -> u64 {
        self.volumes.values().chain(self.containers.values()).sum()
    }
}

pub(super) async fn used(node: &NodeInfo, runtime: &dyn Runtime, pod: &Arc<Pod>) -> DiskUsage {
    let mut containers = BTreeMap::new();
    let found = runtime.list(node.pod_label_selector(pod.uid())).await;
    for summary in found.unwrap_or_default() {
        let name = summary.labels.get(labels::CONTAINER).cloned();
        let disk = runtime.disk(&summary.id).await.unwrap_or_default();
        *containers.entry(name.unwrap_or_default()).or_default() +=
            disk.root_bytes + disk.log_bytes;
    }
    let volumes = volumes(node, pod).await;
    DiskUsage { volumes, containers }
}

async fn volumes(node: &NodeInfo, pod: &Arc<Pod>) -> BTreeMap<String, u64> {
    let dir = node.pod_dir(pod.uid()).join(VOLUMES);
    let on_disk = pod.spec().volumes.iter().flatten().filter(|volume| {
        volume.empty_dir.as_ref().is_some_and(|it| it.medium.as_deref().unwrap_or("").is_empty())
    });
    let names: Vec<String> = on_disk.map(|volume| volume.name.clone()).collect();
    if names.is_empty() {
        return BTreeMap::new();
    }
    let measured = tokio::task::spawn_blocking(move || {
        let size = |name: String| {
            let bytes = size(&dir.join(&name));
            (name, bytes)
        };
        names.into_iter().map(size).collect()
    });
    measured.await.unwrap_or_default()
}

/// The disk usage of all files below a directory, without following links or entering other file
/// systems.
pub fn size(dir: &Path) -> u64 {
    const BLOCK: u64 = 512;
    let Ok(top) = fs::symlink_metadata(dir) else {
        return 0;
    };
    let (mut bytes, mut n_entries) = (0, 0);
    let mut left = vec![dir.to_owned()];
    while let Some(dir) = left.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            n_entries += 1;
            if n_entries > ENTRIES {
                return bytes;
            }
            let Ok(found) = entry.metadata() else {
                continue;
            };
            if found.dev() == top.dev() {
                bytes += found.blocks() * BLOCK;
                if found.is_dir() {
                    left.push(entry.path());
                }
            }
        }
    }
    bytes
}

/// The eviction message for a pod that exceeds a storage limit. Pods without limits are not
/// measured.
pub(super) async fn over_limit(
    node: &NodeInfo,
    runtime: &dyn Runtime,
    pod: &Arc<Pod>,
) -> Option<String> {
    let bytes = |limit: &Quantity| memory_bytes(&limit.0).unwrap_or(0).max(0) as u64;
    let limited = |volume: &Volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.clone()?;
        (bytes(&limit) > 0).then_some((volume.name.clone(), limit))
    };
    let all = pod.spec().volumes.iter().flatten();
    let volume_limits: Vec<(String, Quantity)> = all.filter_map(limited).collect();
    let container_limit = |container: &Container| {
        let limit = limit_of(&container.resources, "ephemeral-storage")?;
        Some((container.name.clone(), limit.clone()))
    };
    let containers = pod.spec().containers.iter();
    let container_limits: Vec<_> = containers.filter_map(container_limit).collect();
    if volume_limits.is_empty() && container_limits.is_empty() {
        return None;
    }
    let usage = if container_limits.is_empty() {
        DiskUsage { volumes: volumes(node, pod).await, ..DiskUsage::default() }
    } else {
        used(node, runtime, pod).await
    };
    let is_over = |all: &BTreeMap<String, u64>, (name, limit): &(String, Quantity)| {
        all.get(name).is_some_and(|used| *used > bytes(limit))
    };
    if let Some((name, limit)) = volume_limits.iter().find(|it| is_over(&usage.volumes, it)) {
        let limit = &limit.0;
        return Some(format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "));
    }
    let all_limited = container_limits.len() == pod.spec().containers.len();
    let pod_limit: u64 = container_limits.iter().map(|(_, limit)| bytes(limit)).sum();
    if all_limited && usage.total() > pod_limit {
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {pod_limit}. "
        ));
    }
    let mut over = container_limits.iter();
    let (name, limit) = over.find(|it| is_over(&usage.containers, it))?;
    let limit = &limit.0;
    Some(format!("Container {name} exceeded its local ephemeral storage limit {limit:?}. "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn size_is_recursive_and_ignores_symlinks() {
        let dir = TempDir::new();
        fs::create_dir_all(dir.join("a/b")).unwrap();
        fs::write(dir.join("a/b/file"), vec![1; 100_000]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.join("link")).unwrap();
        let bytes = size(&dir);
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
    }
}
