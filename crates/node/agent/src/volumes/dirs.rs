//! Creates and removes the directories of pods, and finds mounts in them.
//!
//! Everything below a directory is unmounted before it is removed, so that mounted data is never
//! deleted.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use nix::mount::{MntFlags, umount2};

use crate::node::NodeInfo;
use crate::pod::PodExt as _;

pub const VOLUMES: &str = "volumes";
/// The subdirectory for `subPath` mounts. It has to be removed before the volumes.
pub const SUB_PATHS: &str = "sub-paths";

/// Unmounts and removes a directory, if it exists.
pub fn remove(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    // The deepest mount goes first. A lazy unmount does not wait for processes that still use it.
    for point in mounts_below(dir)?.iter().rev() {
        umount2(point, MntFlags::MNT_DETACH).map_err(io::Error::from)?;
    }
    let Some((parent, name)) = dir.parent().zip(dir.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    // Joining `.` turns the empty parent of a relative path into the working directory.
    super::tree::remove(&fs::File::open(parent.join("."))?, name)
}

/// Whether a directory is a mount point, after resolving symbolic links.
pub fn is_mounted(dir: &Path) -> io::Result<bool> {
    let Ok(dir) = dir.canonicalize() else {
        return Ok(false);
    };
    Ok(mounts_below(&dir)?.contains(&dir))
}

/// Like [`is_mounted`], but without accessing the directory itself, which blocks if its file server
/// is unreachable.
pub fn is_mount_point(dir: &Path) -> io::Result<bool> {
    let Some((parent, name)) = dir.parent().zip(dir.file_name()) else {
        return Ok(true);
    };
    let Ok(parent) = parent.canonicalize() else {
        return Ok(false);
    };
    Ok(mounts_below(&parent)?.contains(&parent.join(name)))
}

/// The mount points at or below a directory, parents first.
fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Ok(dir) = dir.canonicalize() else {
        return Ok(Vec::new());
    };
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let mut points: Vec<PathBuf> = points(&table).filter(|at| at.starts_with(&dir)).collect();
    points.sort();
    Ok(points)
}

/// The mount points in a `mountinfo` table (`proc(5)`): the fifth field, with octal escapes.
fn points(table: &str) -> impl Iterator<Item = PathBuf> {
    let fields = table.lines().filter_map(|line| line.split(' ').nth(4));
    fields.map(|field| PathBuf::from(unescaped(field)))
}

fn unescaped(field: &str) -> String {
    let mut parts = field.split('\\');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part.get(..3).and_then(|code| u8::from_str_radix(code, 8).ok());
        match code {
            Some(code) => {
                text.push(char::from(code));
                text.push_str(&part[3..]);
            }
            None => {
                text.push('\\');
                text.push_str(part);
            }
        }
    }
    text
}

pub fn volume_dir(node: &NodeInfo, pod: &Pod, name: &str) -> PathBuf {
    node.pod_dir(pod.uid()).join(VOLUMES).join(name)
}

/// Creates a directory with exactly this mode, whatever the umask.
pub fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_escapes_are_decoded() {
        let table = "22 1 0:20 / /proc rw - proc proc rw\n\
                     40 22 0:30 / /tmp/a\\040b\\134c rw,nosuid shared:1 - tmpfs tmpfs rw\n";
        let found: Vec<PathBuf> = points(table).collect();
        assert_eq!(found, [Path::new("/proc"), Path::new("/tmp/a b\\c")]);
    }

    #[test]
    fn mount_point_is_found_through_a_symlink() {
        let link = std::env::temp_dir().join(format!("kontiki-mount-{}", std::process::id()));
        std::os::unix::fs::symlink("/proc", &link).unwrap();
        let found = is_mounted(&link);
        fs::remove_file(&link).unwrap();
        assert!(found.unwrap() && is_mounted(Path::new("/proc")).unwrap());
        assert!(!is_mounted(Path::new("/proc/self")).unwrap());
        assert!(is_mount_point(Path::new("/proc")).unwrap());
        assert!(!is_mount_point(Path::new("/proc/self")).unwrap());
    }

    #[test]
    fn removing_a_missing_directory_succeeds() {
        remove(Path::new("/nonexistent/folder")).unwrap();
    }
}
