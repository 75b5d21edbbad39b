//! The kubelet's root directory, parts of which the pods of CSI drivers and device plugins mount
//! from the host.
//!
//! All agents of a machine share the directory, possibly with a kubelet. Empty files in `.kontiki`
//! record which agents use it and which directories and mounts they have added, so that the last
//! agent to leave can remove exactly those.

use std::path::Path;
use std::{fs, io};

use kontiki_runtime::Mount;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::files::{self, PathError, with_path};
use crate::node::NodeInfo;
use crate::volumes::dirs::make_dir;

pub const DEVICE_PLUGINS: &str = "device-plugins";
pub const PLUGINS_REGISTRY: &str = "plugins_registry";
/// The directories that a kubelet creates, and manifests therefore expect.
const DIRS: [&str; 4] = ["pods", "plugins", PLUGINS_REGISTRY, DEVICE_PLUGINS];
const RECORDS: &str = ".kontiki";
const MOUNTED: &str = "mounted";

/// A short name for an agent that is unique on its machine, and safe in the names of files and
/// units.
pub fn owner_id(node: &NodeInfo) -> String {
    let digest = Sha256::digest(format!("{}/{}", node.cluster_id, node.name));
    hex::encode(&digest[..6])
}

fn record(root: &Path, name: &str) -> Result<(), PathError> {
    let path = root.join(RECORDS).join(name);
    let written = fs::create_dir_all(root.join(RECORDS)).and_then(|()| fs::write(&path, ""));
    written.map_err(with_path(&path))
}

/// Creates the directories that are missing.
pub fn enter(root: &Path, node: &NodeInfo) -> Result<(), PathError> {
    record(root, &format!("agent-{}", owner_id(node)))?;
    for name in DIRS {
        let dir = root.join(name);
        if !dir.exists() {
            record(root, &format!("created-{name}"))?;
            make_dir(&dir, 0o750).map_err(with_path(&dir))?;
        }
    }
    Ok(())
}

/// Removes the mount and the empty directories that agents have added, unless another agent still
/// uses the kubelet's directory.
pub fn leave(root: &Path, node: &NodeInfo) -> io::Result<()> {
    let records = root.join(RECORDS);
    let own = records.join(format!("agent-{}", owner_id(node)));
    if !own.exists() {
        return Ok(());
    }
    fs::remove_file(own)?;
    let is_agent = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("agent-");
    if files::list(&records).any(|record| record.file_name().is_some_and(is_agent)) {
        return Ok(());
    }
    if records.join(MOUNTED).exists() {
        // This fails if the machine has been rebooted since, which leaves nothing to do.
        let _ = umount2(root, MntFlags::MNT_DETACH);
    }
    for name in DIRS {
        if records.join(format!("created-{name}")).exists() {
            // Not recursive, because any remaining files belong to drivers.
            let _ = fs::remove_dir(root.join(name));
        }
    }
    fs::remove_dir_all(records)?;
    let _ = fs::remove_dir(root);
    Ok(())
}

/// Makes the directory a shared mount if one of a container's `mounts` needs that. A CSI driver's
/// mounts only reach the host through a shared mount, and the engine refuses any other. systemd
/// shares all mounts, but other init systems do not.
pub fn share_for(root: &Path, mounts: &[Mount]) -> Result<(), PathError> {
    static SHARING: Mutex<()> = Mutex::new(());
    let propagates =
        |it: &Mount| !it.propagation.is_empty() && Path::new(&it.source).starts_with(root);
    if !mounts.iter().any(propagates) {
        return Ok(());
    }
    let _guard = SHARING.lock();
    let failed = with_path(root);
    let dir = root.canonicalize().map_err(failed)?;
    let table = fs::read_to_string("/proc/self/mountinfo").map_err(failed)?;
    let none = None::<&str>;
    match containing_mount(&table, &dir) {
        Some((_, true)) => return Ok(()),
        Some((point, false)) if point == dir => {}
        _ => {
            record(root, MOUNTED)?;
            let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
            mount(Some(&dir), &dir, none, flags, none).map_err(|errno| failed(errno.into()))?;
        }
    }
    let flags = MsFlags::MS_SHARED | MsFlags::MS_REC;
    mount(none, &dir, none, flags, none).map_err(|errno| failed(errno.into()))
}

/// The mount point that contains a directory, and whether it is shared, from a `mountinfo` table
/// (`proc(5)`).
fn containing_mount<'a>(table: &'a str, dir: &Path) -> Option<(&'a Path, bool)> {
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(4).take_while(|field| *field != "-");
        let point = Path::new(fields.next()?);
        Some((point, fields.any(|field| field.starts_with("shared:"))))
    });
    // Of several mounts at the same point, the last one is visible.
    mounts
        .filter(|(point, _)| dir.starts_with(point))
        .max_by_key(|(point, _)| point.as_os_str().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TempDir, default_node_info};

    #[test]
    fn last_agent_removes_the_directories_that_agents_created() {
        let dir = TempDir::new();
        let root = dir.join("kubelet");
        let (first, mut second) = (default_node_info(), default_node_info());
        second.name = "n2".into();
        enter(&root, &first).unwrap();
        enter(&root, &second).unwrap();
        leave(&root, &first).unwrap();
        leave(&root, &first).unwrap();
        assert!(DIRS.iter().all(|name| root.join(name).is_dir()));
        leave(&root, &second).unwrap();
        assert!(!root.exists());

        // The directory of a kubelet, and the files of a driver.
        fs::create_dir_all(root.join("pods")).unwrap();
        enter(&root, &first).unwrap();
        fs::create_dir(root.join("plugins/driver")).unwrap();
        leave(&root, &first).unwrap();
        let mut left: Vec<_> = files::list(&root).collect();
        left.sort();
        assert_eq!(left, [root.join("plugins"), root.join("pods")]);
    }

    #[test]
    fn innermost_mount_decides_whether_a_directory_is_shared() {
        let table = "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                     23 22 8:2 / /var rw shared:2 - ext4 /dev/sda2 rw\n\
                     24 23 8:3 / /var rw master:2 - ext4 shared:3 rw\n";
        let found = |dir: &str| containing_mount(table, Path::new(dir)).unwrap();
        assert_eq!(found("/variant"), (Path::new("/"), true));
        assert_eq!(found("/var/lib/kubelet"), (Path::new("/var"), false));
    }
}
