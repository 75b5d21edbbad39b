//! The volumes of a pod: each kind is created by a module of its own, most of them as folders in the agent's data directory.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Volume};

use super::fields::Place;
use super::folder::VOLUMES;
use super::{PodExt as _, atomic_writer, claims, empty_dir, host_path, nfs, projected};
use crate::csi;
use crate::node::Node;

/// Makes or refreshes all volumes that a pod uses, whatever becomes of one of them; the first error in words.
pub fn ensure(node: &Node, pod: &Pod, place: &Place) -> Result<(), String> {
    let mut all = Ok(());
    for volume in pod.used_volumes() {
        let said = |error: String| format!("volume \"{}\" : {error}", volume.name);
        all = all.and(ensure_one(node, pod, place, volume).map_err(said));
    }
    all
}

fn ensure_one(node: &Node, pod: &Pod, place: &Place, volume: &Volume) -> Result<(), String> {
    let root = folder(node, pod, &volume.name);
    let group = pod.fs_group();
    if let Some(source) = &volume.empty_dir {
        return empty_dir::ensure(node, pod, source, &root, group);
    }
    if let Some(host) = &volume.host_path {
        return host_path::ensure(&host.path, host.type_.as_deref().unwrap_or(""));
    }
    let is_of_driver = csi::name(node, pod, volume).is_some();
    if volume.image.is_some() || is_of_driver || nfs::is_one(node, pod, volume) {
        // Mounted before.
        return Ok(());
    }
    if let Some(claim) = claims::name(pod, volume) {
        return claims::ensure(node, pod, &claim);
    }
    let files = projected::files(node, pod, place, volume)?;
    let files = files.ok_or("this kind of volume is not supported")?;
    // A volume that an earlier agent has written to disk remains there, because containers have mounted it.
    let is_secret = volume.secret.is_some() || volume.projected.is_some();
    let is_new = !atomic_writer::has_written(&root);
    let placed = if is_secret && is_new {
        empty_dir::in_memory(node, &root)
    } else {
        Ok(())
    };
    let written = placed.and_then(|()| atomic_writer::write(&root, &files, group));
    written.map_err(|error| error.to_string())
}

/// Where a volume is on the machine.
pub fn source(node: &Node, pod: &Pod, volume: &Volume) -> PathBuf {
    if let Some(host) = &volume.host_path {
        return PathBuf::from(&host.path);
    }
    if let Some(name) = csi::name(node, pod, volume) {
        return node.csi.place(pod.uid(), &name);
    }
    // `ensure` has found it; a claim that lost its volume since gets nothing else in its place.
    let claimed = claims::name(pod, volume).and_then(|claim| claims::place(node, pod, &claim).ok());
    claimed.unwrap_or_else(|| folder(node, pod, &volume.name))
}

/// Whether a volume is read-only for containers: those whose files the agent writes, and claims that are marked as such.
pub fn is_read_only(volume: &Volume) -> bool {
    match &volume.persistent_volume_claim {
        Some(claim) => claim.read_only == Some(true),
        None => {
            volume.empty_dir.is_none()
                && volume.host_path.is_none()
                && volume.ephemeral.is_none()
                && volume.csi.is_none()
                && volume.nfs.is_none()
        }
    }
}

/// The folder of a volume that this agent makes.
pub fn folder(node: &Node, pod: &Pod, name: &str) -> PathBuf {
    node.pod_dir(pod.uid()).join(VOLUMES).join(name)
}

/// A folder with these permissions, whatever the umask.
pub(super) fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}
