//! Applies a pod's `fsGroup` to the existing files of persistent volumes, once per pod and before its first container starts
//! (upstream `SetVolumeOwnership`).
//!
//! Other pods may be at work in the same volume: whatever they make of a path meanwhile, nothing outside is touched.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Volume};
use nix::fcntl::OFlag;

use super::{PodExt as _, claims, nfs, sub_path, volumes};
use crate::csi;
use crate::node::Node;

/// Additional permissions of the group for files, and for directories, whose new files also get this group.
const READ: u32 = 0o440;
const WRITE: u32 = 0o220;
const FOLDER: u32 = 0o2110;

struct Share {
    root: PathBuf,
    group: u32,
    is_read_only: bool,
    /// Whether the whole volume is skipped if its root directory already has the right group (`fsGroupChangePolicy:
    /// OnRootMismatch`).
    trusts_root: bool,
}

/// Gives the pod's group the volumes that its claims are bound to; an error in words, with the volume's name.
pub async fn share(node: &Node, pod: &Pod) -> Result<(), String> {
    let context = pod.spec().security_context.clone().unwrap_or_default();
    let group = context.fs_group.and_then(|group| u32::try_from(group).ok());
    let Some(group) = group.filter(|_| node.writes_files) else {
        return Ok(());
    };
    for volume in pod.used_volumes() {
        if !is_shared(node, pod, volume) {
            continue;
        }
        let share = Share {
            root: volumes::source(node, pod, volume),
            group,
            is_read_only: volumes::is_read_only(volume),
            trusts_root: context.fs_group_change_policy.as_deref() == Some("OnRootMismatch"),
        };
        let shared = tokio::task::spawn_blocking(move || share.all()).await;
        let shared = shared.unwrap_or_else(|error| Err(io::Error::other(error)));
        shared.map_err(|error| {
            format!("volume \"{}\" : applyFSGroup failed: {error}", volume.name)
        })?;
    }
    Ok(())
}

/// Directories of the host and of NFS servers keep their owner, and drivers specify whether their volumes can be changed.
fn is_shared(node: &Node, pod: &Pod, volume: &Volume) -> bool {
    if claims::is_block(node, pod, volume) || nfs::is_one(node, pod, volume) {
        return false;
    }
    match csi::name(node, pod, volume) {
        Some(name) => node.csi.takes_group(pod.uid(), &name),
        None => claims::name(pod, volume).is_some_and(|claim| claims::is_own(node, pod, &claim)),
    }
}

impl Share {
    fn all(&self) -> io::Result<()> {
        let root = fs::File::open(&self.root)?;
        let found = root.metadata()?;
        let wanted = self.bits(true);
        let is_done = found.gid() == self.group && found.mode() & wanted == wanted;
        if is_done && self.trusts_root {
            return Ok(());
        }
        let mut left = vec![PathBuf::new()];
        while let Some(within) = left.pop() {
            let folder = if within.as_os_str().is_empty() {
                Ok(root.try_clone()?.into())
            } else {
                sub_path::open_plain(&root, &within, OFlag::O_RDONLY | OFlag::O_DIRECTORY)
            };
            // What has moved since it was listed is somebody's at work.
            let Ok(folder) = folder else { continue };
            self.one(&folder, true)?;
            for entry in fs::read_dir(open(&folder))? {
                let entry = entry?;
                let (kind, within) = (entry.file_type()?, within.join(entry.file_name()));
                if kind.is_dir() {
                    left.push(within);
                } else if kind.is_symlink() {
                    // One that is gone needs no group.
                    let _ = lchown(entry.path(), None, Some(self.group));
                } else if let Ok(file) = sub_path::open_plain(&root, &within, OFlag::O_PATH) {
                    self.one(&file, false)?;
                }
            }
        }
        Ok(())
    }

    fn bits(&self, is_folder: bool) -> u32 {
        let write = if self.is_read_only { 0 } else { WRITE };
        READ | write | if is_folder { FOLDER } else { 0 }
    }

    fn one(&self, found: &OwnedFd, is_folder: bool) -> io::Result<()> {
        let path = open(found);
        // First the group: a change of it takes rights away.
        chown(&path, None, Some(self.group))?;
        let mode = fs::metadata(&path)?.permissions().mode() | self.bits(is_folder);
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))
    }
}

/// The path of an open file, which leads to that very one.
fn open(found: &OwnedFd) -> PathBuf {
    Path::new("/proc/self/fd").join(found.as_raw_fd().to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn all_that_is_there_becomes_the_groups_and_nothing_else() {
        let folder = std::env::temp_dir().join(format!("kontiki-share-{}", std::process::id()));
        let root = folder.join("volume");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("a/b/file"), "x").unwrap();
        fs::write(folder.join("outside"), "x").unwrap();
        symlink("../outside", root.join("link")).unwrap();
        let outside = fs::metadata(folder.join("outside")).unwrap();
        // The user who runs the test may at least change files to his own group.
        let share = Share {
            root: root.clone(),
            group: outside.gid(),
            is_read_only: false,
            trusts_root: false,
        };
        share.all().unwrap();
        let mode = |path: &str| fs::metadata(root.join(path)).unwrap().mode() & 0o7777;
        assert_eq!(mode("a/b/file") & 0o660, 0o660);
        assert_eq!(mode("a/b") & 0o2770, 0o2770);
        let after = fs::metadata(folder.join("outside")).unwrap();
        assert_eq!(after.mode(), outside.mode());
        fs::remove_dir_all(&folder).unwrap();
    }
}
