//! The kubelet's root directory, parts of which CSI drivers, device plugins, and backup and
//! monitoring tools mount from the host.
//!
//! All agents of a machine share the directory, possibly with a kubelet. Empty files in `.kontiki`
//! record which agents use it and which directories and mounts they have added, so that the last
//! agent to leave can remove exactly those.

use std::path::Path;
use std::{fs, io};

use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::{NodeInfo, owner_id};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::dirs::{MountTable, has_mounts_inside, make_dir};

pub const DEVICE_PLUGINS: &str = "device-plugins";
pub const PLUGINS_REGISTRY: &str = "plugins_registry";
pub(crate) const PODS: &str = "pods";
pub const POD_RESOURCES: &str = "pod-resources";
/// The name of the agent's socket in [`DEVICE_PLUGINS`] and in [`POD_RESOURCES`].
pub const SOCKET: &str = "kubelet.sock";
/// The directories that a kubelet creates, and manifests therefore expect.
const DIRS: [&str; 5] = [PODS, "plugins", PLUGINS_REGISTRY, DEVICE_PLUGINS, POD_RESOURCES];
const RECORDS: &str = ".kontiki";
const MOUNTED: &str = "mounted";
/// The prefixes of an agent's records.
const AGENT: &str = "agent-";
const PROPAGATING: &str = "propagating-";
pub(crate) const KUBELET_STATE: &str = "cpu_manager_state";

fn record(root: &Path, name: &str) -> Result<(), PathError> {
    let path = root.join(RECORDS).join(name);
    let written = fs::create_dir_all(root.join(RECORDS)).and_then(|()| fs::write(&path, ""));
    written.map_err(with_path(&path))
}

fn own_record(prefix: &str, node: &NodeInfo) -> String {
    format!("{prefix}{}", owner_id(node))
}

/// Locks the directory against the other threads and agents of the machine, until the file is
/// dropped.
fn lock(root: &Path) -> io::Result<fs::File> {
    let dir = fs::File::open(root)?;
    dir.lock()?;
    Ok(dir)
}

/// Whether [`enter`] was able to write to the directory.
pub(crate) fn has_entered(root: &Path, node: &NodeInfo) -> bool {
    root.join(RECORDS).join(own_record(AGENT, node)).exists()
}

/// Creates the directories that are missing.
pub fn enter(root: &Path, node: &NodeInfo) -> Result<(), PathError> {
    record(root, &own_record(AGENT, node))?;
    for name in DIRS {
        let dir = root.join(name);
        if !dir.exists() {
            record(root, &format!("created-{name}"))?;
            make_dir(&dir, 0o750).map_err(with_path(&dir))?;
        }
    }
    Ok(())
}

/// Whether a kubelet has used the directory. Every kubelet writes this file when it starts.
pub(crate) fn has_kubelet(root: &Path) -> bool {
    root.join(KUBELET_STATE).exists()
}

/// Removes the mount and the empty directories that agents have added, unless another agent still
/// needs them.
pub fn leave(root: &Path, node: &NodeInfo) -> io::Result<()> {
    let records = root.join(RECORDS);
    if !has_entered(root, node) {
        return Ok(());
    }
    let _lock = lock(root)?;
    // The record only exists if a container has needed propagation.
    let _ = fs::remove_file(records.join(own_record(PROPAGATING, node)));
    fs::remove_file(records.join(own_record(AGENT, node)))?;
    let is_recorded = |prefix: &str| {
        let has_prefix = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with(prefix);
        files::list(&records).any(|record| record.file_name().is_some_and(has_prefix))
    };
    let has_others = is_recorded(AGENT);
    // An agent that was killed and never cleaned up must not keep an unused mount forever.
    let is_needed = has_others && (is_recorded(PROPAGATING) || has_mounts_inside(root)?);
    if !is_needed && records.join(MOUNTED).exists() {
        // This fails if the machine has been rebooted since, which leaves nothing to do.
        let _ = umount2(root, MntFlags::MNT_DETACH);
        fs::remove_file(records.join(MOUNTED))?;
    }
    if has_others {
        return Ok(());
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

/// Makes the directory a shared mount. Mounts only propagate between the host and containers
/// through such a mount, and runtimes refuse any other. systemd shares all mounts, but other init
/// systems do not.
///
/// Returns a lock that keeps other agents from removing the mount.
pub(crate) fn share(root: &Path) -> io::Result<fs::File> {
    let locked = lock(root)?;
    let dir = root.canonicalize()?;
    let table = MountTable::read()?;
    let none = None::<&str>;
    match table.containing(&dir) {
        Some(entry) if entry.is_shared => return Ok(locked),
        Some(entry) if entry.point == dir => {}
        _ => {
            record(root, MOUNTED).map_err(io::Error::other)?;
            mount(Some(&dir), &dir, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
        }
    }
    mount(none, &dir, none, MsFlags::MS_SHARED | MsFlags::MS_REC, none)?;
    Ok(locked)
}

/// Shares the directory until this agent leaves, for a container with mount propagation.
pub(crate) fn share_with_containers(root: &Path, node: &NodeInfo) -> Result<(), PathError> {
    let _lock = share(root).map_err(with_path(root))?;
    record(root, &own_record(PROPAGATING, node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TempDir, default_node_info};

    #[test]
    fn last_agent_removes_the_directories_that_agents_created() {
        let dir = TempDir::new();
        let root = dir.join("kubelet");
        let first = default_node_info();
        let mut second = default_node_info();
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
}
