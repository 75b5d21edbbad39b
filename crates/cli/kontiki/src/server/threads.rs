//! Separate threads for parts of a replica that must not wait for each other.
//!
//! A runtime runs its tasks in turn. Behind thousands of requests, or behind a controller's step that takes a second, Raft would
//! send its heartbeats so late that the followers elect another leader. So Raft has its own threads, and so have the controllers
//! with the scheduler. Requests and the sessions of agents keep those of the process.

use anyhow::{Context as _, Result};
use tokio::runtime::{Builder, Runtime};

/// One for each of the controllers' and the scheduler's loops. For Raft, one goes on while the other applies a large entry.
const THREADS: usize = 2;

/// The threads; dropping this ends what runs on them.
pub struct Threads(Option<Runtime>);

impl Threads {
    /// Starts them. Tools such as `top` show the name.
    pub fn start(name: &str) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name(name)
            .enable_all()
            .build();
        let runtime = runtime.with_context(|| format!("cannot start the threads {name}"))?;
        Ok(Self(Some(runtime)))
    }

    /// Runs a function whose spawned tasks run on these threads.
    pub fn run<T>(&self, begin: impl FnOnce() -> T) -> T {
        let _inside = self.0.as_ref().map(Runtime::enter);
        begin()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // It is dropped by a task, which may not wait for threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
