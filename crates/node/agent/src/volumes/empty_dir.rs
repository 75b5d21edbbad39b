//! `emptyDir` volumes on disk or in memory, and the tmpfs of volumes that contain secrets.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::{fs, io};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use kontiki_apimachinery::quantity::memory_bytes;
use nix::mount::{MsFlags, mount};

use super::dirs::{is_mounted, make_dir};
use crate::node::NodeInfo;
use crate::pod::PodExt as _;

/// Creates the directory once. Its content stays for the lifetime of the pod.
pub fn ensure(
    node: &NodeInfo,
    pod: &Pod,
    source: &EmptyDirVolumeSource,
    root: &Path,
    group: Option<i64>,
) -> Result<(), String> {
    let to_message = |error: io::Error| error.to_string();
    let in_memory = match source.medium.as_deref().unwrap_or("") {
        "" => false,
        "Memory" => true,
        other => return Err(format!("medium {other:?} is not supported")),
    };
    let is_there = root.exists();
    if in_memory && !is_mounted(root).map_err(to_message)? {
        let size = size_bytes(node, pod, source)?;
        make_dir(root, 0o777).map_err(to_message)?;
        mount_memory(root, size).map_err(to_message)?;
    } else if is_there {
        return Ok(());
    }
    make_dir(root, 0o777).map_err(to_message)?;
    if let Some(group) = group {
        chown(root, None, Some(group as u32)).map_err(to_message)?;
        let mode = fs::Permissions::from_mode(0o2777);
        fs::set_permissions(root, mode).map_err(to_message)?;
    }
    Ok(())
}

/// Mounts a tmpfs for secrets. Falls back to the disk without the privilege to mount, as in this crate's tests.
pub(crate) fn in_memory(node: &NodeInfo, root: &Path) -> io::Result<()> {
    if is_mounted(root)? {
        return Ok(());
    }
    make_dir(root, 0o755)?;
    match mount_memory(root, i128::from(node.capacity.memory_bytes)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(dir = %root.display(), "secrets of pods are on disk, because the agent cannot mount a tmpfs");
            Ok(())
        }
        mounted => mounted,
    }
}

/// The volume's `sizeLimit`, capped by the pod's and the node's memory (upstream's `SizeMemoryBackedVolumes`).
fn size_bytes(node: &NodeInfo, pod: &Pod, source: &EmptyDirVolumeSource) -> Result<i128, String> {
    let bytes = |text: &str| memory_bytes(text).map_err(|error| error.to_string());
    let mut size = i128::from(node.capacity.memory_bytes);
    let limits = pod
        .spec()
        .containers
        .iter()
        .filter_map(|container| {
            let limits = container.resources.as_ref()?.limits.as_ref()?;
            limits.get("memory")
        })
        .map(|limit| bytes(&limit.0))
        .collect::<Result<Vec<_>, _>>()?;
    let of_pod: i128 = limits.iter().sum();
    let of_volume = match &source.size_limit {
        Some(limit) => bytes(&limit.0)?,
        None => 0,
    };
    for limit in [of_pod, of_volume] {
        if limit > 0 {
            size = size.min(limit);
        }
    }
    Ok(size)
}

fn mount_memory(root: &Path, size_bytes: i128) -> io::Result<()> {
    let options = format!("size={size_bytes},mode=0777");
    let (kind, flags) = (Some("tmpfs"), MsFlags::empty());
    mount(kind, root, kind, flags, Some(options.as_str())).map_err(io::Error::from)
}
