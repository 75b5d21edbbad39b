//! Resolves a pod's PersistentVolumeClaims to paths on the node. This covers host paths, disks that
//! an operator has mounted, and the directories of the built-in provisioner.

use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files::with_path;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::volumes::{claim_volume_name, is_reserved_for};
use kontiki_base::resources;
use kontiki_runtime::node_container;

use super::{Error, VolumeManager, copies, host_path, local_path};

/// The name of the PersistentVolumeClaim behind a pod's volume.
pub fn name(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    let ephemeral = volume.ephemeral.as_ref()?.volume_claim_template.as_ref();
    ephemeral.map(|_| format!("{}-{}", pod.name(), volume.name))
}

fn is_ephemeral(pod: &Pod, claim: &str) -> bool {
    let mut ephemeral = pod.spec().volumes.iter().flatten().filter(|it| it.ephemeral.is_some());
    ephemeral.any(|volume| name(pod, volume).as_deref() == Some(claim))
}

fn is_owned(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true) && owner.uid == pod.uid())
}

/// The PersistentVolume of a claim, after checking that the two are bound to each other.
pub fn volume(cache: &ObjectCache, pod: &Pod, claim: &str) -> Result<PersistentVolume, Error> {
    let found: Option<PersistentVolumeClaim> =
        cache.get(resources::PERSISTENT_VOLUME_CLAIMS, pod.namespace(), claim);
    let found = found.ok_or_else(|| Error::NotFound("persistentvolumeclaim", claim.into()))?;
    if is_ephemeral(pod, claim) && !is_owned(&found, pod) {
        let [claim, pod] = [claim, pod.name()].map(|name| format!("{}/{name}", pod.namespace()));
        return Err(Error::NotOwner { claim, pod });
    }
    let name = claim_volume_name(&found);
    if name.is_empty() {
        return Err(Error::Unbound(claim.to_owned()));
    }
    let volume: Option<PersistentVolume> = cache.get(resources::PERSISTENT_VOLUMES, "", name);
    let volume = volume.ok_or_else(|| Error::NotFound("persistentvolume", name.into()))?;
    if !is_reserved_for(&volume, &found) {
        let volume = name.to_owned();
        let claim = claim.to_owned();
        return Err(Error::BoundElsewhere { volume, claim });
    }
    Ok(volume)
}

pub(crate) fn host_path_of(
    node: &NodeInfo,
    cache: &ObjectCache,
    pod: &Pod,
    claim: &str,
) -> Result<PathBuf, Error> {
    let volume = volume(cache, pod, claim)?;
    if let Some(handle) = local_path::handle(node, &volume) {
        return Ok(local_path::path(node, handle));
    }
    if let Some(path) = local_path::path_on_sibling(node, &volume) {
        return Ok(path);
    }
    let spec = volume.spec.unwrap_or_default();
    match (spec.host_path, spec.local) {
        (Some(host), _) => Ok(node_container::host_path(&host.path)),
        (_, Some(local)) => Ok(node_container::host_path(&local.path)),
        _ => Err(Error::UnsupportedPersistentVolume),
    }
}

pub(crate) async fn ensure(volumes: &VolumeManager, pod: &Pod, claim: &str) -> Result<(), Error> {
    let volume = volume(&volumes.cache, pod, claim)?;
    copies::check_current(&volumes.node, &volume)?;
    local_path::check_not_moving(&volume)?;
    if let Some(handle) = local_path::handle(&volumes.node, &volume) {
        return local_path::ensure(volumes, pod, claim, &volume, handle).await;
    }
    let path = host_path_of(&volumes.node, &volumes.cache, pod, claim)?;
    let spec = volume.spec.unwrap_or_default();
    if let Some(host) = spec.host_path {
        return host_path::ensure(&host.path, host.type_.as_deref().unwrap_or(""));
    }
    check_local_path(path, spec.volume_mode.as_deref())
}

/// Checks that the path of a `local` volume suits its `volumeMode`. If a file system volume names a
/// device, a kubelet formats and mounts the device. Kontiki refuses it, because binding the device
/// file instead would give the pod raw access to it.
fn check_local_path(path: PathBuf, volume_mode: Option<&str>) -> Result<(), Error> {
    let metadata = match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::MissingPath(path));
        }
        found => found.map_err(with_path(&path))?,
    };
    match (volume_mode == Some("Block"), metadata.file_type().is_block_device()) {
        (false, true) => Err(Error::UnmountedDevice(path)),
        (true, false) => Err(Error::NotBlockDevice(path)),
        _ => Ok(()),
    }
}

/// Whether a volume of the pod is a device rather than a file system.
pub fn is_block(cache: &ObjectCache, pod: &Pod, pod_volume: &Volume) -> bool {
    let claim = name(pod, pod_volume);
    let found = claim.and_then(|claim| volume(cache, pod, &claim).ok());
    let spec = found.and_then(|found| found.spec);
    spec.is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
}

pub fn is_non_host_path(cache: &ObjectCache, pod: &Pod, claim: &str) -> bool {
    let volume = volume(cache, pod, claim);
    let spec = volume.ok().and_then(|volume| volume.spec);
    spec.is_some_and(|spec| spec.host_path.is_none())
}

#[cfg(all(test, system_tests))]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn path_has_to_suit_the_volume_mode() {
        let directory = TempDir::new();
        let device = directory.join("disk");
        // The major number 240 is reserved for local use, so the file leads to no real device.
        let created = Command::new("mknod").arg(&device).args(["b", "240", "0"]).status();
        assert!(created.unwrap().success());
        check_local_path(device.clone(), Some("Block")).unwrap();
        check_local_path(directory.to_path_buf(), Some("Filesystem")).unwrap();
        let error = check_local_path(device, Some("Filesystem")).unwrap_err();
        assert!(matches!(error, Error::UnmountedDevice(_)), "{error}");
        let error = check_local_path(directory.to_path_buf(), Some("Block")).unwrap_err();
        assert!(matches!(error, Error::NotBlockDevice(_)), "{error}");
    }
}
