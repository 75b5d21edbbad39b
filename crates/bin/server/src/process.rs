//! Process-wide helpers of servers, agents and gateways: the replica picker, the connection limit, and shutdown signals.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use kontiki_failover::ReplicaPicker;
use kontiki_rest::ConnectionLimiter;
use nix::sys::resource::{Resource, getrlimit};
use tokio::signal::unix::{SignalKind, signal};

/// The picker of an agent, a gateway or a joining replica, which remembers the members in its data directory.
pub fn replica_picker(configured: &[String], data_dir: &Path) -> Arc<ReplicaPicker> {
    Arc::new(ReplicaPicker::new(configured.to_vec()).with_file(data_dir.join("replicas.json")))
}

/// The connection limits that fit into this process's limit of open files.
pub fn connection_limits() -> Result<ConnectionLimiter> {
    let (n_files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(ConnectionLimiter::for_open_file_limit(n_files.try_into().unwrap_or(usize::MAX)))
}

/// Resolves on SIGTERM or SIGINT. From this call on, these signals no longer terminate the process.
pub fn shutdown_signal() -> Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
