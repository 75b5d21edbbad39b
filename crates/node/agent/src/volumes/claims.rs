//! PersistentVolumes of a pod: host paths, disks that an operator has mounted, and directories that the agent creates for the
//! built-in provisioner.
//!
//! A directory is created at its first mount, and removed when its volume is known to be deleted: because the server has
//! reported that, or because it was missing in two consecutive assignments (one alone may be incomplete).

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kontiki_apimachinery::volumes::{
    LOCAL_PATH, NODE_ATTRIBUTE, claim_volume_name, is_reserved_for,
};
use kontiki_base::resources;
use kontiki_runtime::node_container;

use super::dirs::make_dir;
use super::{Error, host_path};
use crate::cache::ObjectCache;
use crate::files::with_path;
use crate::node::NodeInfo;
use crate::pod::PodExt as _;

/// The name of the PersistentVolumeClaim behind a pod's volume.
pub fn name(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    let ephemeral = volume.ephemeral.as_ref()?.volume_claim_template.as_ref();
    ephemeral.map(|_| format!("{}-{}", pod.name(), volume.name))
}

fn is_ephemeral(pod: &Pod, claim: &str) -> bool {
    let volumes = pod.spec().volumes.iter().flatten();
    volumes
        .filter(|volume| volume.ephemeral.is_some())
        .any(|volume| name(pod, volume).as_deref() == Some(claim))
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
        let (volume, claim) = (name.to_owned(), claim.to_owned());
        return Err(Error::BoundElsewhere { volume, claim });
    }
    Ok(volume)
}

/// The handle of a local-path volume on this node. It becomes a directory name, so path traversal is rejected.
fn handle<'a>(node: &NodeInfo, volume: &'a PersistentVolume) -> Option<&'a str> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    let owner = source.volume_attributes.as_ref()?.get(NODE_ATTRIBUTE)?;
    let handle = source.volume_handle.as_str();
    let is_plain = !handle.is_empty() && !handle.starts_with('.') && !handle.contains('/');
    (source.driver == LOCAL_PATH && *owner == node.name && is_plain).then_some(handle)
}

fn dir(node: &NodeInfo) -> PathBuf {
    node.data_dir.join("local-volumes")
}

pub fn host_path_of(
    node: &NodeInfo,
    cache: &ObjectCache,
    pod: &Pod,
    claim: &str,
) -> Result<PathBuf, Error> {
    let volume = volume(cache, pod, claim)?;
    if let Some(handle) = handle(node, &volume) {
        return Ok(dir(node).join(handle));
    }
    let spec = volume.spec.unwrap_or_default();
    match (spec.host_path, spec.local) {
        (Some(host), _) => Ok(node_container::host_path(&host.path)),
        (_, Some(local)) => Ok(node_container::host_path(&local.path)),
        _ => Err(Error::UnsupportedPersistentVolume),
    }
}

pub fn ensure(node: &NodeInfo, cache: &ObjectCache, pod: &Pod, claim: &str) -> Result<(), Error> {
    let volume = volume(cache, pod, claim)?;
    let path = host_path_of(node, cache, pod, claim)?;
    if handle(node, &volume).is_some() {
        if !path.exists() {
            fs::create_dir_all(dir(node)).map_err(with_path(&path))?;
            make_dir(&path, 0o777).map_err(with_path(&path))?;
        }
        return Ok(());
    }
    let spec = volume.spec.unwrap_or_default();
    if let Some(host) = spec.host_path {
        return host_path::ensure(&host.path, host.type_.as_deref().unwrap_or(""));
    }
    if path.exists() {
        Ok(())
    } else {
        Err(Error::MissingPath(path))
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

pub fn remove(node: &NodeInfo, volume: &PersistentVolume) {
    if let Some(handle) = handle(node, volume).filter(|_| node.writes_files) {
        remove_volume_dir(&dir(node).join(handle));
    }
}

fn remove_volume_dir(path: &Path) {
    match super::dirs::remove(path) {
        Ok(()) => tracing::info!(path = %path.display(), "removed a volume's directory"),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to remove a volume's directory");
        }
    }
}

/// Removes directories that have no PersistentVolume now and had none in the previous sweep (`before`). Returns those that have
/// none for the first time.
pub fn sweep(node: &NodeInfo, cache: &ObjectCache, before: &BTreeSet<String>) -> BTreeSet<String> {
    let mut orphans = BTreeSet::new();
    if !node.writes_files {
        return orphans;
    }
    let volumes = cache.list::<PersistentVolume>(resources::PERSISTENT_VOLUMES);
    let existing: BTreeSet<&str> = volumes.iter().filter_map(|it| handle(node, it)).collect();
    for entry in fs::read_dir(dir(node)).into_iter().flatten().flatten() {
        let handle = entry.file_name().to_string_lossy().into_owned();
        if existing.contains(handle.as_str()) {
            continue;
        }
        if before.contains(&handle) {
            remove_volume_dir(&entry.path());
        } else {
            orphans.insert(handle);
        }
    }
    orphans
}
