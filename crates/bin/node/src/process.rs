//! The state of the agent's process: its user, its umask and its signals.

use anyhow::{Context as _, Result, bail};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_io::signal::shutdown_signal;
use nix::sys::stat::{Mode, umask};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Resets the umask and the handling of SIGCHLD. The agent inherits both from its parent process,
/// and both affect pods.
pub fn reset_inherited_state() -> Result<()> {
    // Containers of any user must be able to read files such as their `/etc/hosts`.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    // While SIGCHLD is ignored, the exit codes of programs such as CNI plugins are lost.
    signal(SignalKind::child()).map(drop).context("cannot handle SIGCHLD")
}

/// A flag that becomes true on SIGTERM or SIGINT.
pub fn shutdown_flag() -> Result<watch::Receiver<bool>> {
    let (stop, shutdown_flag) = watch::channel(false);
    let end = shutdown_signal()?;
    spawn(TaskKind::Housekeeping, async move {
        end.await;
        stop.send_replace(true);
    });
    Ok(shutdown_flag)
}

/// Fails unless the process runs as root. Otherwise, a node would accept pods and then fail
/// to set up their network.
pub fn check_root() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("a node needs root to set up pod networking. Run this command as root.");
    }
    Ok(())
}
