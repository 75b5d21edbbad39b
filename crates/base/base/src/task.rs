//! Named background tasks, which replace `tokio::spawn` everywhere else, and `abort`.
//!
//! If a task panics, the process aborts rather than continuing without one of its parts.

use std::fmt::Display;
use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;
use tokio::task::JoinHandle;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident => $label:literal,)*) => {
        /// What a background task is for.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum TaskKind { $($(#[$doc])* $name,)* }

        impl TaskKind {
            /// The name that appears in logs.
            pub const fn label(self) -> &'static str {
                match self { $(TaskKind::$name => $label,)* }
            }
        }
    };
}

kinds! {
    /// Accepts and serves connections of a listener.
    Listener => "listener",
    /// Serves one connection.
    Connection => "connection",
    /// Serves a request or stream that outlives its handler.
    Request => "request",
    /// Groups and proposes writes.
    Proposer => "proposer",
    /// Talks to one peer.
    Peer => "peer",
    /// Storage's writer and compaction.
    Storage => "storage",
    /// One agent's session on the server.
    Session => "session",
    /// A controller's workers.
    Controller => "controller",
    /// The scheduler's loop.
    Scheduler => "scheduler",
    /// The agent's main loops.
    Agent => "agent",
    /// One pod on a node.
    PodWorker => "pod-worker",
    /// One probe of a container.
    Probe => "probe",
    /// The node's network rules.
    Network => "network",
    /// Periodic work: certificates, tokens, metrics.
    Housekeeping => "housekeeping",
    /// The work of a CLI command, such as a load generator.
    Command => "command",
}

/// Logs a fatal error and aborts the process. If errors are not being logged, as in tests, the
/// reason goes to stderr.
pub fn abort(reason: impl Display) -> ! {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{reason}; aborting the process");
    } else {
        // Not `eprintln!`: the test harness captures its output, and loses it on abort.
        let _ = writeln!(std::io::stderr(), "{reason}; aborting the process");
    }
    std::process::abort()
}

/// Spawns a task on the current runtime. If it panics, the process aborts.
#[expect(clippy::disallowed_methods, reason = "this is the one place that spawns")]
pub fn spawn<F>(kind: TaskKind, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(Guarded { kind, future })
}

pin_project! {
    /// A future whose panic ends the process. An `async` block would contain the future twice, once
    /// as what it has captured and once as what it awaits, and so double the memory of every task.
    struct Guarded<F> {
        kind: TaskKind,
        #[pin]
        future: F,
    }
}

impl<F: Future> Future for Guarded<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let _guard = PanicGuard(self.kind);
        self.project().future.poll(context)
    }
}

/// Aborts the process when a panic unwinds through it.
struct PanicGuard(TaskKind);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            abort(format_args!("a {} task panicked", self.0.label()));
        }
    }
}
