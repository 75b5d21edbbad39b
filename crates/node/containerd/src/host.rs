//! Detects the features and programs of the machine on which containerd's config depends.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The `PATH` of systemd's services. It follows the agent's own, which may lack these directories.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const CAP_SYS_RESOURCE: u32 = 24;
/// The fields of `uid_map` in the initial user namespace.
const IDENTITY_MAP: [&str; 3] = ["0", "0", "4294967295"];

#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub run_dir: PathBuf,
    pub search_path: Vec<PathBuf>,
    pub has_systemd: bool,
    pub has_apparmor: bool,
    pub can_lower_oom_score: bool,
}

impl Host {
    pub fn detect() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let own_path = std::env::var_os("PATH").unwrap_or_default();
        Self {
            run_dir: "/run".into(),
            search_path: std::env::split_paths(&own_path)
                .chain(std::env::split_paths(SYSTEM_PATH))
                .filter(|dir| dir.is_absolute())
                .collect(),
            has_systemd: read("/proc/1/comm").trim() == "systemd"
                && Path::new("/run/systemd/system").exists(),
            has_apparmor: read("/sys/module/apparmor/parameters/enabled").trim() == "Y"
                && Path::new("/sys/kernel/security/apparmor").exists()
                && Path::new("/sbin/apparmor_parser").exists(),
            can_lower_oom_score: has_capability(&read("/proc/self/status"), CAP_SYS_RESOURCE)
                && read("/proc/self/uid_map").split_whitespace().eq(IDENTITY_MAP),
        }
    }

    pub fn find_program(&self, name: &str) -> Option<PathBuf> {
        let is_executable = |file: &PathBuf| {
            file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        };
        self.search_path.iter().map(|dir| dir.join(name)).find(is_executable)
    }

    /// An installed containerd owns the standard paths even while it is stopped, and Docker would
    /// mistake any socket there for that one.
    pub fn has_own_containerd(&self) -> bool {
        ["containerd", "dockerd"].iter().any(|name| self.find_program(name).is_some())
    }

    /// The directory in which add-ons look for the socket, and where all shims put theirs.
    pub fn standard_dir(&self) -> PathBuf {
        self.run_dir.join("containerd")
    }

    pub fn standard_nri_socket(&self) -> PathBuf {
        self.run_dir.join("nri/nri.sock")
    }
}

/// `status` is the text of `/proc/PID/status`.
fn has_capability(status: &str, capability: u32) -> bool {
    status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << capability) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capability_is_read_from_the_effective_set() {
        let status = |mask: &str| format!("CapPrm:\t000001ffffffffff\nCapEff:\t{mask}\n");
        assert!(has_capability(&status("000001ffffffffff"), CAP_SYS_RESOURCE));
        assert!(!has_capability(&status("000001fffeffffff"), CAP_SYS_RESOURCE));
    }
}
