//! The code that `kontiki server`, `agent` and `gateway` share with each other and with `kontiki
//! install`: flags, preflight checks, the checks of the data directory, and the setup of the
//! process.

pub mod agent;
mod allocator;
pub mod data_dir;
pub mod gateway;
pub mod mounts;
mod node;
mod oom_score;
pub mod preflight;
pub mod server;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_config::JoinConfig;
use kontiki_local::process::DETACHED;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};

pub use self::allocator::purge_memory_in_background;
pub use self::node::NodeArgs;
pub use self::oom_score::protect_from_oom_killer;

/// The flags for joining a cluster.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// host:port of a replica of the cluster to join
    #[arg(long)]
    join: Option<String>,
    /// Join token; prefer --token-file, because any local user can read this in the process list
    #[arg(long, requires = "join", conflicts_with = "token_file")]
    token: Option<String>,
    /// File that holds the join token, for the first start, and to replace a certificate that no
    /// longer works
    #[arg(long, requires = "join")]
    token_file: Option<PathBuf>,
}

impl JoinArgs {
    /// `None` without `--join`. The token is optional, because a machine that has joined no longer
    /// needs it.
    pub fn config(self) -> Option<JoinConfig> {
        Some(JoinConfig {
            endpoint: self.join?,
            token: self.token.unwrap_or_default(),
            token_file: self.token_file,
        })
    }
}

/// The config in the file of `--config`, or else the defaults.
pub fn load_config<T: DeserializeOwned + Default>(path: Option<&Path>) -> Result<T> {
    path.map_or_else(|| Ok(T::default()), kontiki_config::load)
}

/// Prepares a long-running process. Detaches from the terminal if `kontiki up` has started the
/// process. Also raises the limit of open files, because each connection needs a file descriptor,
/// and shells and systemd default to 1,024.
pub fn init() -> Result<()> {
    // After an upgrade, the process has its own session already.
    let is_detached = nix::unistd::getsid(None) == Ok(nix::unistd::getpid());
    if std::env::var_os(DETACHED).is_some() && !is_detached {
        nix::unistd::setsid().context("failed to detach from the terminal")?;
    }
    // Survive SIGHUP, which service managers and logrotate send to ask for a reload. No reload is
    // needed, because reloadable files are watched anyway. Tokio's handler stays installed for the
    // life of the process. A handler is used because child processes would inherit an ignored
    // signal.
    drop(signal(SignalKind::hangup()).context("cannot handle SIGHUP")?);
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)
        .context("failed to raise the limit of open files")
}
