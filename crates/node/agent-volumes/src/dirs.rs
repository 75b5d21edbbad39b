//! Creates and removes the directories of pods, and finds mounts in them.
//!
//! Everything below a directory is unmounted before it is removed, so that mounted data is never
//! deleted.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use nix::mount::{MntFlags, umount2};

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
pub(crate) fn is_mount_point(dir: &Path) -> io::Result<bool> {
    let Some((parent, name)) = dir.parent().zip(dir.file_name()) else {
        return Ok(true);
    };
    let Ok(parent) = parent.canonicalize() else {
        return Ok(false);
    };
    Ok(mounts_below(&parent)?.contains(&parent.join(name)))
}

/// Whether anything is mounted below a directory, other than at the directory itself.
pub(crate) fn has_mounts_inside(dir: &Path) -> io::Result<bool> {
    let dir = dir.canonicalize()?;
    Ok(mounts_below(&dir)?.iter().any(|point| *point != dir))
}

/// The mount points at or below a directory, parents first.
fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = match dir.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        // After any other error there may be mounts, whose files `remove` must not delete.
        resolved => resolved?,
    };
    let all = MountTable::read()?.0.into_iter().map(|entry| entry.point);
    let mut points: Vec<PathBuf> = all.filter(|at| at.starts_with(&dir)).collect();
    points.sort();
    Ok(points)
}

/// The mounts of the agent's namespace.
pub(crate) struct MountTable(Vec<MountEntry>);

pub(crate) struct MountEntry {
    pub point: PathBuf,
    pub is_read_only: bool,
    pub is_shared: bool,
}

impl MountTable {
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?)))
    }

    /// Parses `mountinfo` (`proc(5)`). The fifth field is the mount point, with octal escapes. The
    /// options and the optional fields follow it.
    fn parse(table: &str) -> Self {
        let entry = |line: &str| {
            let mut fields = line.split(' ').skip(4).take_while(|field| *field != "-");
            Some(MountEntry {
                point: unescaped(fields.next()?).into(),
                is_read_only: fields.next()?.split(',').any(|option| option == "ro"),
                is_shared: fields.any(|field| field.starts_with("shared:")),
            })
        };
        Self(table.lines().filter_map(entry).collect())
    }

    /// The mount that contains a canonical path. Of several at one point, the last is visible.
    pub fn containing(&self, path: &Path) -> Option<&MountEntry> {
        let around = self.0.iter().filter(|entry| path.starts_with(&entry.point));
        around.max_by_key(|entry| entry.point.as_os_str().len())
    }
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

/// Creates the root directory of a volume with the kubelet's mode: 0777, with the sticky bit if a
/// tmpfs has set it, and with the setgid bit if the pod has an `fsGroup`.
pub(crate) fn make_volume_root(path: &Path, group: Option<i64>) -> io::Result<()> {
    fs::create_dir_all(path)?;
    let mut mode = 0o777 | (fs::metadata(path)?.permissions().mode() & 0o1000);
    if let Some(group) = group {
        chown(path, None, Some(group as u32))?;
        mode |= 0o2000;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_escapes_are_decoded() {
        let table = "22 1 0:20 / /proc rw - proc proc rw\n\
                     40 22 0:30 / /tmp/a\\040b\\134c rw,nosuid shared:1 - tmpfs tmpfs rw\n";
        let found: Vec<PathBuf> =
            MountTable::parse(table).0.into_iter().map(|it| it.point).collect();
        assert_eq!(found, [Path::new("/proc"), Path::new("/tmp/a b\\c")]);
    }

    #[test]
    fn innermost_mount_decides_whether_a_directory_is_shared_or_read_only() {
        let table = MountTable::parse(
            "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n\
             23 22 8:2 / /var rw shared:2 - ext4 /dev/sda2 rw\n\
             24 23 8:3 / /var ro,nosuid master:2 - ext4 shared:3 rw\n",
        );
        let found = |dir: &str| {
            let entry = table.containing(Path::new(dir)).unwrap();
            (entry.point.to_str().unwrap(), entry.is_shared, entry.is_read_only)
        };
        assert_eq!(found("/variant"), ("/", true, false));
        assert_eq!(found("/var/lib/kubelet"), ("/var", false, true));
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
