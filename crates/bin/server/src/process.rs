//! The connection limit of servers and gateways.

use anyhow::Result;
use kontiki_rest::ConnectionLimiter;
use nix::sys::resource::{Resource, getrlimit};

/// The connection limits that fit into this process's limit of open files.
pub fn connection_limits(max_watches: usize) -> Result<ConnectionLimiter> {
    let (n_files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(ConnectionLimiter::new(n_files.try_into().unwrap_or(usize::MAX), max_watches))
}
