//! Checks whether a containerd is available before anything is started.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Fails when nothing listens at the socket.
pub async fn check(socket: &Path) -> Result<()> {
    let failed = || format!("no containerd responds at {}", socket.display());
    let connected = tokio::time::timeout(TIMEOUT, UnixStream::connect(socket)).await;
    connected.with_context(failed)?.with_context(failed).map(drop)
}
