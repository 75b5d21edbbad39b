//! Mounts that are read-only including everything mounted below them (`recursiveReadOnly`).

use k8s_openapi::api::core::v1::{Container, VolumeMount, VolumeMountStatus};
use kontiki_runtime::RecursiveReadOnly;

use super::Error;

pub fn mode_of(mount: &VolumeMount) -> RecursiveReadOnly {
    match mount.recursive_read_only.as_deref() {
        Some("Enabled") => RecursiveReadOnly::Enabled,
        Some("IfPossible") => RecursiveReadOnly::IfPossible,
        _ => RecursiveReadOnly::Disabled,
    }
}

/// Whether any mount of a container is `Enabled` or `IfPossible`.
pub fn is_requested(container: &Container) -> bool {
    let mut mounts = container.volume_mounts.iter().flatten();
    mounts.any(|mount| mode_of(mount) != RecursiveReadOnly::Disabled)
}

/// For runtimes without support: fails with upstream's message if a mount is `Enabled`.
pub fn reject_unsupported(container: &Container) -> Result<(), Error> {
    let mut mounts = container.volume_mounts.iter().flatten();
    match mounts.find(|mount| mode_of(mount) == RecursiveReadOnly::Enabled) {
        None => Ok(()),
        Some(mount) => Err(Error::RecursiveReadOnly(mount.name.clone())),
    }
}

/// The mounts in a container's status. `is_applied` says whether the engine has made them
/// recursively read-only.
pub fn mount_statuses(container: &Container, is_applied: bool) -> Option<Vec<VolumeMountStatus>> {
    let status = |mount: &VolumeMount| {
        let is_read_only = mount.read_only == Some(true);
        let is_recursive = is_applied && mode_of(mount) != RecursiveReadOnly::Disabled;
        let mode = if is_recursive { "Enabled" } else { "Disabled" };
        VolumeMountStatus {
            mount_path: mount.mount_path.clone(),
            name: mount.name.clone(),
            read_only: is_read_only.then_some(true),
            recursive_read_only: is_read_only.then(|| mode.to_owned()),
            volume_status: None,
        }
    };
    let statuses: Vec<_> = container.volume_mounts.iter().flatten().map(status).collect();
    (!statuses.is_empty()).then_some(statuses)
}
