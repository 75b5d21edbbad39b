//! Receives SIGINT and SIGTERM, for commands that react to each signal instead of exiting.

use anyhow::Result;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The exit code after such a signal, as with Compose.
pub const INTERRUPTED: i32 = 130;

/// From its creation on, SIGINT and SIGTERM no longer end the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub fn new() -> Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for a signal, and returns its name.
    pub async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
