//! Settings that every container gets explicitly, because it would otherwise inherit them from the
//! engine's configuration.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};
use tokio::net::UnixStream;

/// The limit of open files that most Kubernetes nodes give. By default, containers inherit the
/// engine's limit. That is 1,024 with containerd 2, which is too few for proxies and databases, or
/// a billion with older versions, which makes some programs allocate a table of that size.
const OPEN_FILES: u64 = 1 << 20;
/// The hard limit that systemd gives to a service, and so probably to the engine.
const SERVICE_OPEN_FILES: u64 = 1 << 19;
/// The number of the capability to raise hard limits.
const CAP_SYS_RESOURCE: u32 = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Defaults {
    /// The soft and hard limit of open files; 0 for the engine's.
    pub open_files: u64,
    pub may_raise_limits: bool,
    pub has_cgroup_v2: bool,
    pub has_selinux: bool,
}

impl Defaults {
    /// The defaults for this machine. `open_files` is the configured limit, if there is one.
    pub fn detect(open_files: Option<u64>) -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let may_raise = may_raise_limits(&read("/proc/self/status"), &read("/proc/self/uid_map"));
        let ceiling = if may_raise {
            read("/proc/sys/fs/nr_open").trim().parse().ok()
        } else {
            getrlimit(Resource::RLIMIT_NOFILE).ok().map(|it| it.1)
        };
        Self {
            open_files: open_files_limit(open_files, may_raise, ceiling.unwrap_or(OPEN_FILES)),
            may_raise_limits: may_raise,
            has_cgroup_v2: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
            has_selinux: Path::new("/sys/fs/selinux/enforce").exists(),
        }
    }

    /// Caps `open_files` at the hard limit of the engine at `socket`, unless hard limits can be
    /// raised. The engine may have been started with a lower limit than the agent.
    pub async fn within_engine_limits(mut self, socket: impl AsRef<Path>) -> Self {
        if !self.may_raise_limits
            && let Some(hard) = engine_open_files(socket.as_ref()).await
        {
            self.open_files = self.open_files.min(hard);
        }
        self
    }
}

/// The hard limit of open files of the process that listens at a socket.
async fn engine_open_files(socket: &Path) -> Option<u64> {
    let peer = UnixStream::connect(socket).await.ok()?.peer_cred().ok()?;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", peer.pid()?)).ok()?;
    let mut lines = limits.lines();
    let values = lines.find_map(|line| line.strip_prefix("Max open files"))?;
    values.split_whitespace().nth(1)?.parse().ok()
}

/// The limit of open files for containers. It is capped at `ceiling`, above which no container
/// could start.
fn open_files_limit(configured: Option<u64>, may_raise: bool, ceiling: u64) -> u64 {
    match configured {
        Some(limit) if limit > ceiling => {
            tracing::warn!(
                "container-open-files is {limit}, but this machine allows only {ceiling}. Raise \
                 fs.nr_open. If the node runs in a container, raise that container's hard limit of \
                 open files."
            );
            ceiling
        }
        Some(limit) => limit,
        None if may_raise => OPEN_FILES.min(ceiling),
        None => SERVICE_OPEN_FILES.min(ceiling),
    }
}

/// Whether a process can raise its hard limits, which requires `CAP_SYS_RESOURCE` in the initial
/// user namespace. Machines that are containers themselves often lack it.
fn may_raise_limits(status: &str, uid_map: &str) -> bool {
    let held = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    maps_all_users(uid_map) && held.is_some_and(|held| held & (1 << CAP_SYS_RESOURCE) != 0)
}

pub(crate) fn is_in_initial_user_namespace() -> bool {
    maps_all_users(&std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default())
}

fn maps_all_users(uid_map: &str) -> bool {
    // A kernel without user namespaces has no map.
    uid_map.is_empty() || uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_stay_within_what_the_machine_allows() {
        assert_eq!(open_files_limit(None, true, 1 << 30), 1_048_576);
        assert_eq!(open_files_limit(None, false, 1 << 20), 524_288);
        assert_eq!(open_files_limit(None, false, 20_000), 20_000);
        assert_eq!(open_files_limit(Some(1 << 22), true, 1 << 30), 1 << 22);
        assert_eq!(open_files_limit(Some(1 << 22), true, 1 << 20), 1 << 20);
        assert_eq!(open_files_limit(Some(0), true, 1 << 20), 0);
    }

    #[tokio::test]
    async fn open_files_stay_within_the_engines_hard_limit() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let defaults = Defaults { open_files: u64::MAX, ..Defaults::default() };
        let limited = defaults.within_engine_limits(socket.to_str().unwrap());
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(limited.await.open_files, hard);
    }

    #[test]
    fn root_of_a_container_cannot_raise_limits() {
        let all = "CapEff:\t000001ffffffffff\n";
        let whole = "   0   0 4294967295\n";
        assert!(may_raise_limits(all, whole));
        assert!(!may_raise_limits(all, "0 100000 65536\n"));
        assert!(!may_raise_limits("CapEff:\t000001fffeffffff\n", whole));
    }
}
