//! The signals that ask a process to stop.

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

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
