//! What server, agent and gateway have in common: startup, shutdown by signals, and the flags for joining.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use kontiki_failover::ReplicaPicker;
use kontiki_rest::Places;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::JoinConfig;
use crate::local::process::DETACHED;

/// Flags of a machine that joins.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// host:port of a replica of the cluster to join
    #[arg(long)]
    join: Option<String>,
    /// Join token; all users of this machine can read it in the list of processes
    #[arg(long, requires = "join", conflicts_with = "token_file")]
    token: Option<String>,
    /// File that holds the join token, for the first start, and to replace a certificate that no longer works
    #[arg(long, requires = "join")]
    token_file: Option<PathBuf>,
}

impl JoinArgs {
    /// What they say. A machine that has joined needs no token any more.
    pub fn config(self) -> Option<JoinConfig> {
        Some(JoinConfig {
            endpoint: self.join?,
            token: self.token.unwrap_or_default(),
            token_file: self.token_file,
        })
    }
}

/// Every process that serves begins with it: a process of `up` outlives the terminal that it was started in, and each
/// connection is an open file, of which shells and systemd allow 1,024 unless one asks for more.
pub fn begin() -> Result<()> {
    if std::env::var_os(DETACHED).is_some() {
        nix::unistd::setsid().context("cannot leave the terminal's session")?;
    }
    // Service managers and logrotate send SIGHUP to ask for a reload, and reloadable files are watched anyway. Tokio's handler
    // stays for the life of the process. Unlike ignoring the signal, child processes do not inherit it.
    drop(signal(SignalKind::hangup()).context("cannot handle SIGHUP")?);
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most).context("cannot open more files")
}

/// The picker of an agent, a gateway or a joining replica, which remembers the members in its data directory.
pub fn replica_picker(configured: &[String], data_dir: &Path) -> Arc<ReplicaPicker> {
    Arc::new(ReplicaPicker::new(configured.to_vec()).with_file(data_dir.join("replicas.json")))
}

/// The places for the connections of this process, as far as it may open files.
pub fn places() -> Result<Places> {
    let (n_files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(Places::within(n_files.try_into().unwrap_or(usize::MAX)))
}

/// Is over with SIGTERM or SIGINT, which from this call on end nothing by themselves.
pub fn told_to_end() -> Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
