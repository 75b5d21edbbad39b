//! Separate threads for parts of a replica that must not wait for each other.
//!
//! Behind thousands of requests, or a reconcile that takes a second, Raft's heartbeats would be so late that the followers elect
//! another leader. So Raft has its own tokio runtime, and the controllers and the scheduler share another. Requests and agent
//! sessions use the main one.

use anyhow::{Context as _, Result};
use tokio::runtime::{Builder, Runtime};

/// The controllers and the scheduler get one thread each.
pub const CONTROL_THREADS: usize = 2;
/// Up to this many cores, Raft has one thread.
const FEW_CORES: usize = 2;

/// With two threads, Raft replicates on one while the other applies a large entry. But they also wake each other several times
/// for each write, which only pays if there are cores to spare.
pub fn raft_threads() -> usize {
    let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
    if n_cores <= FEW_CORES { 1 } else { 2 }
}

/// A tokio runtime that cancels its tasks when it is dropped.
pub struct DedicatedRuntime(Option<Runtime>);

impl DedicatedRuntime {
    /// `name` is the thread name, which tools such as `top` show.
    pub fn start(name: &str, n_threads: usize) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(n_threads)
            .thread_name(name)
            .enable_all()
            .build();
        let runtime = runtime.with_context(|| format!("failed to start the {name} threads"))?;
        Ok(Self(Some(runtime)))
    }

    /// Runs a function whose spawned tasks run on these threads.
    pub fn run<T>(&self, f: impl FnOnce() -> T) -> T {
        let _guard = self.0.as_ref().map(Runtime::enter);
        f()
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        // This runs in an async task, which must not block on the threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
