//! `emptyDir` volumes on disk or in memory, and the tmpfs of volumes that contain secrets.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::{fs, io};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use kontiki_apimachinery::quantity::memory_bytes;
use nix::mount::{MsFlags, mount};

use super::Error;
use super::dirs::{is_mounted, make_dir};
use crate::containers::container_resources::limit_of;
use crate::node::NodeInfo;
use crate::pod::PodExt as _;

/// Creates the directory once. Its content stays for the lifetime of the pod.
pub fn ensure(
    node: &NodeInfo,
    pod: &Pod,
    source: &EmptyDirVolumeSource,
    root: &Path,
    group: Option<i64>,
) -> Result<(), Error> {
    let in_memory = match source.medium.as_deref().unwrap_or("") {
        "" => false,
        "Memory" => true,
        other => return Err(Error::UnsupportedMedium(other.to_owned())),
    };
    if in_memory && !is_mounted(root)? {
        let size = size_bytes(node, pod, source)?;
        make_dir(root, 0o777)?;
        mount_memory(root, size)?;
    } else if root.exists() {
        return Ok(());
    }
    make_dir(root, 0o777)?;
    if let Some(group) = group {
        chown(root, None, Some(group as u32))?;
        fs::set_permissions(root, fs::Permissions::from_mode(0o2777))?;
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
fn size_bytes(node: &NodeInfo, pod: &Pod, source: &EmptyDirVolumeSource) -> Result<i128, Error> {
    let containers = pod.spec().containers.iter();
    let limits = containers.filter_map(|container| limit_of(&container.resources, "memory"));
    let pod_limit: Result<i128, _> = limits.map(|limit| memory_bytes(&limit.0)).sum();
    let size_limit = source.size_limit.as_ref();
    let size_limit = size_limit.map_or(Ok(0), |limit| memory_bytes(&limit.0));
    let limits = [pod_limit?, size_limit?].into_iter().filter(|it| *it > 0);
    Ok(limits.fold(node.capacity.memory_bytes.into(), i128::min))
}

fn mount_memory(root: &Path, size_bytes: i128) -> io::Result<()> {
    let options = format!("size={size_bytes},mode=0777");
    let (kind, flags) = (Some("tmpfs"), MsFlags::empty());
    mount(kind, root, kind, flags, Some(options.as_str())).map_err(io::Error::from)
}
