//! What `kontiki compose` and `kontiki apply` share about releases: taking a project's lock, and
//! the commands that list, compare and undo releases.

mod commit;
mod connection;
mod print;
mod undo;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kontiki_actions::release::{Interrupted, LOCK_TIMEOUT_SECONDS, Lock, LockOptions, Project};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_io::output::single_line;

pub use self::commit::commit_of;
pub use self::connection::Connection;
pub use self::print::{ReleasesArgs, print};
pub use self::undo::{UndoArgs, undo};
use crate::signals::{INTERRUPTED, Signals};

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct LockArgs {
    /// Seconds to wait if another command is changing the project, or 0 to fail at once
    #[arg(long, default_value_t = LOCK_TIMEOUT_SECONDS, value_name = "SECONDS")]
    lock_timeout: u64,
}

impl Default for LockArgs {
    fn default() -> Self {
        Self { lock_timeout: LOCK_TIMEOUT_SECONDS }
    }
}

impl LockArgs {
    /// Takes the lock of a project for `command`. While the lock is held, requests are retried for
    /// the time `patience` if the API server is unavailable.
    pub async fn lock(
        self,
        connection: Connection,
        project: Project,
        command: &str,
        patience: Duration,
    ) -> Result<Lock> {
        let api = Arc::new(connection);
        let timeout = Duration::from_secs(self.lock_timeout);
        let options = LockOptions { command, timeout, patience };
        Lock::acquire(api, project, &options, &|line| eprintln!("{}", single_line(line))).await
    }
}

/// Runs `work` and frees the lock. After SIGINT or SIGTERM, it frees the lock and ends the process.
pub async fn hold<T>(lock: &Lock, work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = lock.hold_until_signal(work).await;
    if result.as_ref().is_err_and(|it| it.is::<Interrupted>()) {
        if lock.has_supervised_release() {
            eprintln!(
                "Interrupted. The cluster finishes the release if all its objects are written, and \
                 otherwise takes it back. See `kontiki releases`."
            );
        }
        std::process::exit(INTERRUPTED);
    }
    // A signal no longer ends the process by default, so exit explicitly. That lets the user
    // interrupt the remaining steps of the command.
    let mut signals = Signals::new()?;
    spawn(TaskKind::Command, async move {
        signals.recv().await;
        std::process::exit(INTERRUPTED);
    });
    result
}

/// Says so if the command runs without a lock and without a record.
pub fn note_if_unrecorded(lock: &Lock) {
    if let Some(reason) = lock.unavailable() {
        eprintln!(
            "note: this release is not recorded, and other commands are not kept from changing the \
             project at the same time. The cause: {}",
            single_line(reason)
        );
    }
}
