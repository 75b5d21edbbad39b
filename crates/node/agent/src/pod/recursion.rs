//! Mounts that are read-only including everything mounted below them (`recursiveReadOnly`).

use k8s_openapi::api::core::v1::{Container, VolumeMount, VolumeMountStatus};
use kontiki_runtime::Recursion;

/// The requested recursion of a read-only mount.
pub fn of(mount: &VolumeMount) -> Recursion {
    match mount.recursive_read_only.as_deref() {
        Some("Enabled") => Recursion::Enabled,
        Some("IfPossible") => Recursion::IfPossible,
        _ => Recursion::Disabled,
    }
}

/// Whether a container asks for it, at least where it is possible.
pub fn is_wanted(container: &Container) -> bool {
    let mut mounts = container.volume_mounts.iter().flatten();
    mounts.any(|mount| of(mount) != Recursion::Disabled)
}

/// Refuses a container that has to have what the engine can't do, in upstream's words.
pub fn refuse(container: &Container) -> Result<(), String> {
    let mut mounts = container.volume_mounts.iter().flatten();
    match mounts.find(|mount| of(mount) == Recursion::Enabled) {
        None => Ok(()),
        Some(mount) => Err(format!(
            "failed to resolve recursive read-only mode: volume {:?} requested recursive read-only mode, \
             but it is not supported by the runtime",
            mount.name
        )),
    }
}

/// The mounts in a container's status. `is_done` if the engine has applied the requested recursion.
pub fn mounts_told(container: &Container, is_done: bool) -> Option<Vec<VolumeMountStatus>> {
    let told = container.volume_mounts.iter().flatten().map(|mount| {
        let is_read_only = mount.read_only == Some(true);
        let mode = match of(mount) {
            Recursion::IfPossible | Recursion::Enabled if is_done => "Enabled",
            _ => "Disabled",
        };
        VolumeMountStatus {
            mount_path: mount.mount_path.clone(),
            name: mount.name.clone(),
            read_only: is_read_only.then_some(true),
            recursive_read_only: is_read_only.then(|| mode.to_owned()),
        }
    });
    let told: Vec<_> = told.collect();
    (!told.is_empty()).then_some(told)
}
