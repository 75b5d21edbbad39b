//! Applies a pod's `fsGroup` to the existing files of persistent volumes, once per pod and before
//! its first container starts (upstream `SetVolumeOwnership`).
//!
//! Other pods may modify the volume concurrently. No file outside of it is changed, even if they
//! swap paths for links.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_agent_core::pod::{PodExt as _, is_read_only_volume};
use nix::fcntl::OFlag;

use super::{Error, VolumeError, claims, nfs, sub_path};
use crate::{VolumeManager, csi};

/// Permissions that the group gets. Directories also get the setgid bit, so that new files inherit
/// the group.
const READ: u32 = 0o440;
const WRITE: u32 = 0o220;
const DIRECTORY: u32 = 0o2110;

struct OwnershipChange {
    root: PathBuf,
    group: u32,
    is_read_only: bool,
    /// Whether the whole volume is skipped if its root directory already has the right group
    /// (`fsGroupChangePolicy: OnRootMismatch`).
    trusts_root: bool,
}

/// Applies the pod's `fsGroup` to its persistent volumes.
pub async fn apply_fs_group(volumes: &VolumeManager, pod: &Pod) -> Result<(), VolumeError> {
    let context = pod.spec().security_context.clone().unwrap_or_default();
    let Some(group) = context.fs_group.and_then(|group| u32::try_from(group).ok()) else {
        return Ok(());
    };
    for volume in pod.used_volumes() {
        if !supports_fs_group(volumes, pod, volume) {
            continue;
        }
        let change = OwnershipChange {
            root: volumes.source(pod, volume),
            group,
            is_read_only: is_read_only_volume(volume),
            trusts_root: context.fs_group_change_policy.as_deref() == Some("OnRootMismatch"),
        };
        let result = tokio::task::spawn_blocking(move || change.apply())
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        result.map_err(|error| VolumeError::new(&volume.name, Error::FsGroup(error)))?;
    }
    Ok(())
}

/// Directories of the host and of NFS servers keep their owner, and drivers specify whether their
/// volumes can be changed.
fn supports_fs_group(volumes: &VolumeManager, pod: &Pod, volume: &Volume) -> bool {
    if claims::is_block(&volumes.cache, pod, volume) || nfs::is_nfs(&volumes.cache, pod, volume) {
        return false;
    }
    match csi::name(&volumes.cache, pod, volume) {
        Some(name) => volumes.csi.uses_fs_group(pod.uid(), &name),
        None => claims::name(pod, volume)
            .is_some_and(|claim| claims::is_non_host_path(&volumes.cache, pod, &claim)),
    }
}

impl OwnershipChange {
    fn apply(&self) -> io::Result<()> {
        let root = fs::File::open(&self.root)?;
        let found = root.metadata()?;
        let expected = self.bits(true);
        let is_done = found.gid() == self.group && found.mode() & expected == expected;
        if is_done && self.trusts_root {
            return Ok(());
        }
        let mut pending = vec![PathBuf::new()];
        while let Some(within) = pending.pop() {
            let dir = if within.as_os_str().is_empty() {
                Ok(root.try_clone()?.into())
            } else {
                sub_path::open_plain(&root, &within, OFlag::O_RDONLY | OFlag::O_DIRECTORY)
            };
            // Skip a directory that another pod has moved since it was listed.
            let Ok(dir) = dir else { continue };
            self.apply_to(&dir, true)?;
            for entry in fs::read_dir(fd_path(&dir))? {
                let entry = entry?;
                let kind = entry.file_type()?;
                let within = within.join(entry.file_name());
                if kind.is_dir() {
                    pending.push(within);
                } else if kind.is_symlink() {
                    // The link may be gone by now.
                    let _ = lchown(entry.path(), None, Some(self.group));
                } else if let Ok(file) = sub_path::open_plain(&root, &within, OFlag::O_PATH) {
                    self.apply_to(&file, false)?;
                }
            }
        }
        Ok(())
    }

    fn bits(&self, is_dir: bool) -> u32 {
        let write = if self.is_read_only { 0 } else { WRITE };
        READ | write | if is_dir { DIRECTORY } else { 0 }
    }

    fn apply_to(&self, found: &OwnedFd, is_dir: bool) -> io::Result<()> {
        let path = fd_path(found);
        // `chown` goes first, because it clears the setgid bit.
        chown(&path, None, Some(self.group))?;
        let mode = fs::metadata(&path)?.permissions().mode() | self.bits(is_dir);
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))
    }
}

/// A path that refers to exactly this open file.
fn fd_path(found: &OwnedFd) -> PathBuf {
    Path::new("/proc/self/fd").join(found.as_raw_fd().to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn fs_group_applies_recursively_without_following_symlinks() {
        let dir = TempDir::new();
        let root = dir.join("volume");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("a/b/file"), "x").unwrap();
        fs::write(dir.join("outside"), "x").unwrap();
        symlink("../outside", root.join("link")).unwrap();
        let outside = fs::metadata(dir.join("outside")).unwrap();
        // Even an unprivileged user may change files to their own group.
        let change = OwnershipChange {
            root: root.clone(),
            group: outside.gid(),
            is_read_only: false,
            trusts_root: false,
        };
        change.apply().unwrap();
        let mode = |path: &str| fs::metadata(root.join(path)).unwrap().mode() & 0o7777;
        assert_eq!(mode("a/b/file") & 0o660, 0o660);
        assert_eq!(mode("a/b") & 0o2770, 0o2770);
        let after = fs::metadata(dir.join("outside")).unwrap();
        assert_eq!(after.mode(), outside.mode());
    }
}
