//! Measures the disk usage of a pod and compares it with its limits.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::quantity::memory_bytes;
use kontiki_runtime::labels;

use crate::node::Node;
use crate::pod::PodExt as _;
use crate::pod::folder::VOLUMES;

/// The maximum number of files and directories that are counted in a volume.
const ENTRIES: usize = 1_000_000;

/// Bytes by place.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// Volumes of kind `emptyDir`, by name.
    volumes: BTreeMap<String, u64>,
    /// Containers' own files and logs, by name.
    containers: BTreeMap<String, u64>,
}

impl Written {
    /// All together.
    pub(super) fn total(&self) -> u64 {
        self.volumes.values().chain(self.containers.values()).sum()
    }
}

/// What a pod has written.
pub(super) async fn used(node: &Arc<Node>, pod: &Arc<Pod>) -> Written {
    let mut containers = BTreeMap::new();
    let found = node.runtime.list(node.pod_labels(pod.uid())).await;
    for line in found.unwrap_or_default() {
        let name = line.labels.get(labels::CONTAINER).cloned();
        let disk = node.runtime.disk(&line.id).await.unwrap_or_default();
        *containers.entry(name.unwrap_or_default()).or_default() +=
            disk.root_bytes + disk.log_bytes;
    }
    let volumes = volumes(node, pod).await;
    Written {
        volumes,
        containers,
    }
}

async fn volumes(node: &Arc<Node>, pod: &Arc<Pod>) -> BTreeMap<String, u64> {
    let folder = node.pod_dir(pod.uid()).join(VOLUMES);
    let all = pod.spec().volumes.iter().flatten();
    let on_disk = all.filter(|volume| {
        let source = volume.empty_dir.as_ref();
        source.is_some_and(|it| it.medium.as_deref().unwrap_or("").is_empty())
    });
    let names: Vec<String> = on_disk.map(|volume| volume.name.clone()).collect();
    if names.is_empty() {
        return BTreeMap::new();
    }
    let measured = tokio::task::spawn_blocking(move || {
        let size = |name: String| {
            let bytes = size(&folder.join(&name));
            (name, bytes)
        };
        names.into_iter().map(size).collect()
    });
    measured.await.unwrap_or_default()
}

/// Bytes on the disk of all files below a folder, links and other file systems left out.
pub fn size(folder: &Path) -> u64 {
    const BLOCK: u64 = 512;
    let Ok(top) = fs::symlink_metadata(folder) else {
        return 0;
    };
    let (mut bytes, mut n_entries) = (0, 0);
    let mut left = vec![folder.to_owned()];
    while let Some(folder) = left.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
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

/// The message for a pod that fills more than it may. Pods without a limit cost nothing here.
pub(super) async fn over_limit(node: &Arc<Node>, pod: &Arc<Pod>) -> Option<String> {
    let bytes = |limit: &Quantity| memory_bytes(&limit.0).unwrap_or(0).max(0) as u64;
    let limited = |volume: &k8s_openapi::api::core::v1::Volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.clone()?;
        (bytes(&limit) > 0).then_some((volume.name.clone(), limit))
    };
    let all = pod.spec().volumes.iter().flatten();
    let volume_limits: Vec<(String, Quantity)> = all.filter_map(limited).collect();
    let container_limits: Vec<(String, Quantity)> = pod
        .spec()
        .containers
        .iter()
        .filter_map(|container| {
            let limits = container.resources.as_ref()?.limits.as_ref()?;
            let limit = limits.get("ephemeral-storage")?.clone();
            Some((container.name.clone(), limit))
        })
        .collect();
    if volume_limits.is_empty() && container_limits.is_empty() {
        return None;
    }
    let written = if container_limits.is_empty() {
        Written {
            volumes: volumes(node, pod).await,
            ..Written::default()
        }
    } else {
        used(node, pod).await
    };
    let is_over = |all: &BTreeMap<String, u64>, (name, limit): &(String, Quantity)| {
        all.get(name).is_some_and(|used| *used > bytes(limit))
    };
    if let Some((name, limit)) = volume_limits
        .iter()
        .find(|it| is_over(&written.volumes, it))
    {
        let limit = &limit.0;
        return Some(format!(
            "Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "
        ));
    }
    let all_limited = container_limits.len() == pod.spec().containers.len();
    let of_pod: u64 = container_limits.iter().map(|(_, limit)| bytes(limit)).sum();
    if all_limited && written.total() > of_pod {
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {of_pod}. "
        ));
    }
    let mut over = container_limits.iter();
    let (name, limit) = over.find(|it| is_over(&written.containers, it))?;
    let limit = &limit.0;
    Some(format!(
        "Container {name} exceeded its local ephemeral storage limit {limit:?}. "
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_counts_with_all_below_and_not_what_links_show() {
        let folder = std::env::temp_dir().join(format!("kontiki-size-{}", std::process::id()));
        fs::create_dir_all(folder.join("a/b")).unwrap();
        fs::write(folder.join("a/b/file"), vec![1; 100_000]).unwrap();
        std::os::unix::fs::symlink("/usr", folder.join("link")).unwrap();
        let bytes = size(&folder);
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
        fs::remove_dir_all(&folder).unwrap();
    }
}
