//! Keeps a pod's network namespace after its processes have ended, by a bind mount beside the
//! record of the plugins' results. Otherwise, the kernel would remove it, and a restarted agent
//! could not clean up.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

fn name(record_path: &Path) -> PathBuf {
    record_path.with_extension("netns")
}

pub fn hold(record_path: &Path, pid: u32) -> io::Result<PathBuf> {
    release(record_path)?;
    let name = name(record_path);
    fs::write(&name, b"")?;
    let namespace = format!("/proc/{pid}/ns/net");
    let none = None::<&str>;
    mount(Some(namespace.as_str()), &name, none, MsFlags::MS_BIND, none)?;
    Ok(name)
}

/// The path of the namespace, if it is still mounted. After a reboot it is not.
pub fn find(record_path: &Path) -> Option<PathBuf> {
    let name = name(record_path);
    let kind = statfs(&name).ok()?.filesystem_type();
    (kind == NSFS_MAGIC).then_some(name)
}

/// Unmounts the namespace, which removes everything in it.
pub fn release(record_path: &Path) -> io::Result<()> {
    let name = name(record_path);
    match umount2(&name, MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    match fs::remove_file(&name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
