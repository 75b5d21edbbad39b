//! Removes the containers, shims, mounts and files that a node's containerd has left on the
//! machine. This works without a running containerd.
//!
//! Normally the agent has already removed its pods, so only containerd and its files are left. The
//! other steps handle a containerd that no longer starts, and containers that other programs have
//! created.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::timeout;

use crate::config::DEFAULT_HANDLER;
use crate::error::{Error, cannot};
use crate::paths::{self, Paths};
use crate::{Containerd, daemon, leaks, programs, shims, standard_socket, store};

const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
const MOUNTS: &str = "/proc/self/mounts";
const NETWORK_NAMESPACE_DIR: &str = "/var/run/netns";
/// The path prefix of the network namespaces that containerd creates for sandboxes.
const NETWORK_NAMESPACE_PREFIX: &str = "/var/run/netns/cni-";

/// The options that the shim of runc has saved in a bundle.
#[derive(Default, Deserialize)]
struct ShimOptions {
    binary_name: Option<PathBuf>,
    root: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Spec {
    linux: Linux,
}

#[derive(Deserialize)]
struct Linux {
    namespaces: Vec<Namespace>,
}

#[derive(Deserialize)]
struct Namespace {
    path: Option<String>,
}

pub(crate) async fn run(containerd: &Containerd) -> Result<(), Error> {
    let Containerd { paths, host } = containerd;
    daemon::stop(paths).await?;
    let bundles = paths.bundles();
    for bundle in &bundles {
        if let Err(error) = delete_container(paths, bundle).await {
            tracing::warn!(%error, bundle = %bundle.display(), "failed to delete a container");
        }
    }
    leaks::remove_containers(containerd).await;
    for shim in shims::list(paths) {
        shim.kill(paths, host).await?;
    }
    // A sandbox that is starting or has exited has no bundle, but its network namespace still
    // answers at the pod's address. Look for those namespaces in the store.
    let mut namespaces = store::own_network_namespaces(paths, all_network_namespaces());
    for bundle in &bundles {
        shims::remove_socket(paths, host, bundle)?;
        namespaces.extend(network_namespaces(bundle));
    }
    for namespace in namespaces {
        unmount(&namespace)?;
        paths::remove(&namespace)?;
    }
    // /run may be a symbolic link, and the kernel lists real paths.
    let run = paths.run.canonicalize().unwrap_or_else(|_| paths.run.clone());
    let table = fs::read(MOUNTS).map_err(cannot("read", Path::new(MOUNTS)))?;
    for point in mount_points(&table).iter().rev() {
        // An administrator may have mounted a disk at `root/` itself.
        if point.parent().is_some_and(|it| it.starts_with(&run) || it.starts_with(paths.root())) {
            unmount(point)?;
        }
    }
    standard_socket::release(paths, host)?;
    paths::remove(&paths.socket_link())?;
    paths::remove(&paths.run)?;
    // A parent directory that other nodes still use is not empty, so its removal fails.
    let n_removed = paths.run_and_parents().skip(1).map_while(|it| fs::remove_dir(it).ok()).count();
    if n_removed > 0 && !host.has_own_containerd() {
        let dir = host.standard_dir();
        let _ = fs::remove_dir(dir.join("s"));
        let _ = fs::remove_dir(dir);
    }
    Ok(())
}

/// Kills a container's processes, and removes its cgroup.
pub(crate) async fn delete_container(paths: &Paths, bundle: &Path) -> io::Result<()> {
    let (Some(id), Some(namespace)) =
        (bundle.file_name(), bundle.parent().and_then(Path::file_name))
    else {
        return Ok(());
    };
    let options: ShimOptions = match fs::read(bundle.join("options.json")) {
        Ok(text) => serde_json::from_slice(&text)?,
        // There are no options if the shim has not created the container yet, or is not runc's
        // shim.
        Err(_) => ShimOptions::default(),
    };
    let program = options.binary_name.filter(|it| it.is_absolute());
    let root = options.root.unwrap_or_else(|| paths.handler_root(DEFAULT_HANDLER));
    delete_state(paths, program, &root.join(namespace).join(id)).await
}

/// Deletes the container whose state an OCI runtime keeps in the directory `state`. The default
/// `program` is runc.
pub(crate) async fn delete_state(
    paths: &Paths,
    program: Option<PathBuf>,
    state: &Path,
) -> io::Result<()> {
    let (root, id) = state.parent().zip(state.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(program.unwrap_or_else(|| paths.current().join(programs::RUNC)));
    command.arg("--root").arg(root).args(["delete", "--force"]).arg(id);
    let output = timeout(DELETE_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let output = output.await??;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// The network namespaces of sandboxes, of any containerd on the machine.
pub(crate) fn all_network_namespaces() -> Vec<PathBuf> {
    let mut found = paths::list(Path::new(NETWORK_NAMESPACE_DIR));
    found.retain(|path| path.to_string_lossy().starts_with(NETWORK_NAMESPACE_PREFIX));
    found
}

fn network_namespaces(bundle: &Path) -> Vec<PathBuf> {
    let read = || serde_json::from_slice::<Spec>(&fs::read(bundle.join("config.json")).ok()?).ok();
    let is_containerds = |path: &String| {
        path.strip_prefix(NETWORK_NAMESPACE_PREFIX).is_some_and(|name| !name.contains('/'))
    };
    read()
        .into_iter()
        .flat_map(|spec| spec.linux.namespaces)
        .filter_map(|namespace| namespace.path.filter(is_containerds))
        .map(PathBuf::from)
        .collect()
}

pub(crate) fn unmount(point: &Path) -> Result<(), Error> {
    match umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // The last two errors mean that the mount is already gone, together with a parent mount.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(errno) => Err(cannot("unmount", point)(errno.into())),
    }
}

/// The mount points in the text of `/proc/PID/mounts`, which escapes some bytes in octal.
fn mount_points(table: &[u8]) -> Vec<PathBuf> {
    let unescape = |field: &[u8]| {
        let mut parts = field.split(|byte| *byte == b'\\');
        let mut path = parts.next().unwrap_or_default().to_vec();
        for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
            path.extend(str::from_utf8(digits).ok().and_then(|it| u8::from_str_radix(it, 8).ok()));
            path.extend(rest);
        }
        PathBuf::from(OsString::from_vec(path))
    };
    let lines = table.split(|byte| *byte == b'\n');
    lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(1)).map(unescape).collect()
}

/// Deletes containerd's directory in the data directory. The id file is deleted last, so that an
/// interrupted purge can be repeated.
pub(crate) fn remove_directory(paths: &Paths) -> Result<(), Error> {
    paths::list(&paths.root()).iter().try_for_each(|path| paths::remove(path))?;
    // This fails for a mount point, which stays.
    let _ = fs::remove_dir(paths.root());
    let mut entries = paths::list(&paths.directory);
    entries.retain(|path| *path != paths.root());
    entries.sort_by_key(|path| path.ends_with(paths::ID));
    entries.iter().try_for_each(|path| paths::remove(path))?;
    let _ = fs::remove_dir(&paths.directory);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let table = b"overlay /a\\040b/c\\134d overlay rw 0 0\nshm /run/shm tmpfs rw 0 0\n";
        assert_eq!(mount_points(table), [Path::new("/a b/c\\d"), Path::new("/run/shm")]);
    }
}
