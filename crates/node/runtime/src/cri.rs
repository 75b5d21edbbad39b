//! containerd 1.7 and 2.x through CRI, and through containerd's own API where CRI has no call.

mod connection;

use std::path::PathBuf;
use std::time::Duration;

use self::connection::Connection;

/// The time-out of ordinary calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone)]
pub struct CriConfig {
    pub socket: PathBuf,
    /// A directory for the client's own files. containerd must see it at the same path.
    pub state_dir: PathBuf,
    /// The directory of the pods' logs, usually `/var/log/pods`.
    pub log_dir: PathBuf,
    /// `cgroupfs` or `systemd`; `None` to ask containerd.
    pub cgroup_driver: Option<String>,
    /// The limit of open files of containers: `None` for the default, 0 for containerd's own.
    pub open_files: Option<u64>,
    /// How long a pull may go without progress.
    pub pull_progress_timeout: Duration,
}

pub struct Cri {
    config: CriConfig,
    connection: Connection,
}

impl Cri {
    /// containerd is not contacted before the first call.
    pub fn new(config: CriConfig) -> Self {
        Self { connection: Connection::new(&config.socket), config }
    }
}
