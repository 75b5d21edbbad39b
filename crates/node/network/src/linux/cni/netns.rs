//! Names the network namespaces of pods in `/var/run/netns`, where add-ons and `ip netns` expect
//! them.
//!
//! A bind mount keeps a namespace after its processes have ended, so that plugins can clean up,
//! even after a restart of the agent. A pod that only has the built-in plugin gets a symbolic link
//! instead: it needs no cleanup, and after a rollback no agent would release its namespace, whose
//! address would then clash with that of a later pod.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

use crate::plugin::shared_file::remove;
use crate::short_hash;

const DIR: &str = "/var/run/netns";

/// The usual name of a record's namespace, and one beside the record. Earlier releases have used
/// the latter, and so does a rootless node that cannot write to the former.
fn names(record_path: &Path) -> [PathBuf; 2] {
    let id = short_hash(&record_path.file_name().unwrap_or_default().to_string_lossy(), 32);
    [Path::new(DIR).join(format!("cni-{id}")), record_path.with_extension("netns")]
}

pub fn hold(record_path: &Path, namespace: &Path) -> io::Result<PathBuf> {
    release(record_path)?;
    let [usual, private] = names(record_path);
    let name = match fs::create_dir_all(DIR).and_then(|()| fs::write(&usual, b"")) {
        Ok(()) => usual,
        Err(_) => fs::write(&private, b"").map(|()| private)?,
    };
    let none = None::<&str>;
    mount(Some(namespace), &name, none, MsFlags::MS_BIND, none)?;
    Ok(name)
}

/// Names a namespace without keeping it. Nothing in the agent depends on the name.
pub fn link(record_path: &Path, namespace: &Path) {
    let [name, _] = names(record_path);
    if let Err(error) = fs::create_dir_all(DIR).and_then(|()| symlink(namespace, name)) {
        tracing::debug!(%error, "failed to link a pod's network namespace into {DIR}");
    }
}

/// The path of the namespace, if it is still mounted. After a reboot it is not.
pub fn find(record_path: &Path) -> Option<PathBuf> {
    let is_mounted = |name: &PathBuf| {
        !name.is_symlink() && statfs(name).is_ok_and(|it| it.filesystem_type() == NSFS_MAGIC)
    };
    names(record_path).into_iter().find(is_mounted)
}

/// Unmounts the namespace, which removes everything in it.
pub fn release(record_path: &Path) -> io::Result<()> {
    for name in names(record_path).iter().filter(|name| name.symlink_metadata().is_ok()) {
        match umount2(name, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => return Err(error.into()),
        }
        match remove(name) {
            // `ip netns add` mounts the directory over itself, which hides a copy of the mount.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                tracing::warn!(%error, path = %name.display(), "failed to remove a pod's namespace");
            }
            removed => removed?,
        }
    }
    Ok(())
}
