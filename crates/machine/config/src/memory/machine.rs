//! Computes the share of a machine's memory that belongs to the control-plane replicas on it.
//!
//! A replica and a node on the same machine find each other by their data directories, so both
//! compute the same share, whichever starts first. A config key is not used for this, because an
//! upgrade would have to add the key.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kontiki_base::procfs;

use crate::{AgentConfig, PKI, ServerConfig, load};

/// The minimum memory for the replicas on a node's machine, capped at half of the machine's memory.
const MIN_SHARE_BYTES: u64 = 512 << 20;
/// The most memory that a node leaves to replicas. Clusters that need more have dedicated machines
/// for their control plane.
const MAX_SHARE_BYTES: u64 = 4 << 30;

/// The memory of the replica with this data directory.
pub fn of_replica(data_dir: &Path) -> Result<u64> {
    Machine(Path::new("/")).replica_memory(data_dir)
}

/// The memory that the node with this data directory leaves to replicas; 0 if its machine has none.
pub fn reserved_for_replicas(data_dir: &Path) -> Result<u64> {
    Machine(Path::new("/")).reserved_memory(data_dir)
}

/// The root of a machine's file system.
struct Machine<'a>(&'a Path);

impl Machine<'_> {
    fn replica_memory(&self, data_dir: &Path) -> Result<u64> {
        let mut memory_bytes = self.total_memory()?;
        if self.has_node(data_dir) {
            memory_bytes = share_beside_node(memory_bytes);
        }
        if let Some(limit_bytes) = self.cgroup_limit() {
            memory_bytes = memory_bytes.min(limit_bytes);
        }
        // The replicas of `kontiki up` share the cgroup of the shell that started them.
        Ok(memory_bytes / siblings(data_dir, "server", "server-").len().max(1) as u64)
    }

    fn reserved_memory(&self, data_dir: &Path) -> Result<u64> {
        if !self.has_replica(data_dir) {
            return Ok(0);
        }
        self.total_memory().map(share_beside_node)
    }

    fn has_node(&self, data_dir: &Path) -> bool {
        let installed = load::<AgentConfig>(&self.0.join("etc/kontiki/agent.toml"));
        installed.is_ok_and(|it| is_in_use(&it.data_dir))
            || !siblings(data_dir, "agent", "node-").is_empty()
    }

    fn has_replica(&self, data_dir: &Path) -> bool {
        let installed = load::<ServerConfig>(&self.0.join("etc/kontiki/server.toml"));
        installed.is_ok_and(|it| is_in_use(&it.data_dir))
            || !siblings(data_dir, "server", "server-").is_empty()
    }

    fn total_memory(&self) -> Result<u64> {
        let path = self.0.join("proc/meminfo");
        let text =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        procfs::size_bytes(&text, "MemTotal")
            .with_context(|| format!("{} has no MemTotal", path.display()))
    }

    /// The lowest memory limit of this process's cgroup and its ancestors. In a container, the root
    /// of the hierarchy is the container's cgroup, and the longer paths may not exist.
    fn cgroup_limit(&self) -> Option<u64> {
        let memberships = fs::read_to_string(self.0.join("proc/self/cgroup")).ok()?;
        let mut files = Vec::new();
        for line in memberships.lines() {
            let (mount, names, cgroup) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
                [_, "", cgroup] => ("sys/fs/cgroup", &["memory.max", "memory.high"][..], cgroup),
                [_, "memory", cgroup] => {
                    ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], cgroup)
                }
                _ => continue,
            };
            for ancestor in Path::new(cgroup.trim_start_matches('/')).ancestors() {
                files.extend(names.iter().map(|name| self.0.join(mount).join(ancestor).join(name)));
            }
        }
        // A file without a limit contains `max`.
        let limit = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
        files.into_iter().filter_map(limit).min()
    }
}

/// The memory of the replicas on a machine that is also a node: a quarter, within bounds.
fn share_beside_node(total_bytes: u64) -> u64 {
    (total_bytes / 4).clamp(MIN_SHARE_BYTES, MAX_SHARE_BYTES).min(total_bytes / 2)
}

fn is_in_use(data_dir: &Path) -> bool {
    data_dir.join(PKI).exists()
}

/// The data directories in the parent of `data_dir` that have a role's default name, or one of the
/// numbered names of `kontiki up`.
fn siblings(data_dir: &Path, default_name: &str, prefix: &str) -> Vec<PathBuf> {
    let has_role = |name: &str| {
        name == default_name
            || name.strip_prefix(prefix).is_some_and(|it| it.parse::<u32>().is_ok())
    };
    let entries = fs::read_dir(data_dir.join("..")).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(has_role))
        .map(|entry| entry.path())
        .filter(|path| is_in_use(path))
        .collect()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A machine with 16 GiB and these files.
    fn machine(files: &[(&str, &str)]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        let meminfo = ("proc/meminfo", "MemTotal:       16777216 kB\nMemFree: 1 kB\n");
        for (name, text) in files.iter().chain([&meminfo]) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("ROOT", root.path().to_str().unwrap())).unwrap();
        }
        root
    }

    fn replica_mib(root: &TempDir, data_dir: &str) -> u64 {
        Machine(root.path()).replica_memory(&root.path().join(data_dir)).unwrap() >> 20
    }

    fn reserved_mib(root: &TempDir, data_dir: &str) -> u64 {
        Machine(root.path()).reserved_memory(&root.path().join(data_dir)).unwrap() >> 20
    }

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_counts() {
        let unit = machine(&[
            ("proc/self/cgroup", "0::/system.slice/kontiki.service\n"),
            ("sys/fs/cgroup/system.slice/kontiki.service/memory.max", "max\n"),
            ("sys/fs/cgroup/system.slice/kontiki.service/memory.high", "2147483648\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "1073741824\n"),
        ]);
        assert_eq!(replica_mib(&unit, "data"), 1024);
        for (limit, expected_mib) in [("629145600\n", 600), ("9223372036854771712\n", 16_384)] {
            let container = machine(&[
                ("proc/self/cgroup", "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n"),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", limit),
            ]);
            assert_eq!(replica_mib(&container, "data"), expected_mib);
        }
    }

    #[test]
    fn node_reserves_the_memory_that_its_replicas_count_on() {
        let by_hand = machine(&[("lib/server/pki/key", ""), ("lib/agent/pki/key", "")]);
        assert_eq!(replica_mib(&by_hand, "lib/server"), 4096);
        assert_eq!(reserved_mib(&by_hand, "lib/agent"), 4096);

        let installed = machine(&[
            ("etc/kontiki/server.toml", "data-dir = 'ROOT/ssd/raft'"),
            ("etc/kontiki/agent.toml", "data-dir = 'ROOT/hdd/pods'"),
            ("ssd/raft/pki/key", ""),
            ("hdd/pods/pki/key", ""),
        ]);
        assert_eq!(replica_mib(&installed, "ssd/raft"), 4096);
        assert_eq!(reserved_mib(&installed, "hdd/pods"), 4096);

        let local = ["server-1/pki/key", "server-2/pki/key", "node-1/pki/key"];
        let local = machine(&local.map(|name| (name, "")));
        assert_eq!(replica_mib(&local, "server-1"), 2048);
        assert_eq!(reserved_mib(&local, "node-1"), 4096);

        let shares =
            [512, 1536, 4096, 262_144].map(|total_mib| share_beside_node(total_mib << 20) >> 20);
        assert_eq!(shares, [256, 512, 1024, 4096]);
    }

    #[test]
    fn role_that_is_alone_has_the_whole_machine() {
        let replica = machine(&[
            ("lib/server/pki/key", ""),
            ("lib/server-old/pki/key", ""),
            ("lib/agent/empty", ""),
            ("etc/kontiki/agent.toml", "data-dir = 'ROOT/lib/agent'"),
        ]);
        assert_eq!(replica_mib(&replica, "lib/server"), 16_384);
        assert_eq!(reserved_mib(&machine(&[("lib/agent/pki/key", "")]), "lib/agent"), 0);
    }
}
