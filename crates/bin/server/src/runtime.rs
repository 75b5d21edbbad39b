//! Separate threads for parts of a replica that must not wait for each other.
//!
//! If Raft's heartbeats queued behind thousands of requests, or behind a reconcile that takes a
//! second, the followers would elect another leader. So Raft has its own tokio runtime, and the
//! controllers and the scheduler share another. The controllers that route traffic have a third,
//! and the health checks a fourth. Requests and agent sessions use the main runtime.

use anyhow::{Context as _, Result};
use tikv_jemalloc_ctl::{Access as _, AsName as _};
use tokio::runtime::{Builder, Runtime};

/// The controllers and the scheduler get one thread each.
const CONTROL_THREADS: usize = 2;
/// Up to this many cores, Raft has one thread.
const FEW_CORES: usize = 2;
/// The allocator's arena that holds the stored objects. It exists however many arenas are
/// configured.
const STORE_ARENA: u32 = 0;
const THREAD_ARENA: &[u8] = b"thread.arena\0";

/// The number of Raft's threads. With two, Raft replicates on one while the other applies a large
/// entry. The threads also wake each other several times per write, so the second one only helps if
/// there are cores to spare.
fn raft_threads() -> usize {
    let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
    if n_cores <= FEW_CORES { 1 } else { 2 }
}

/// Makes the calling thread allocate from `STORE_ARENA`. Raft's threads allocate the stored
/// objects, and their tasks move to a new thread when a thread waits for the disk. With another
/// arena, the new thread could not reuse the free space of the previous one, and memory would grow
/// with each move.
fn use_store_arena() {
    if let Err(error) = THREAD_ARENA.name().write(STORE_ARENA) {
        tracing::warn!(
            %error,
            "failed to select the allocator's arena. The replica may use more memory."
        );
    }
}

/// A tokio runtime that cancels its tasks when it is dropped.
pub struct DedicatedRuntime(Option<Runtime>);

impl DedicatedRuntime {
    /// Starts the threads of Raft.
    pub fn raft() -> Result<Self> {
        Self::start("kontiki-raft", raft_threads(), use_store_arena)
    }

    /// Starts the threads of the controllers and the scheduler.
    pub fn control() -> Result<Self> {
        Self::start("kontiki-control", CONTROL_THREADS, || {})
    }

    /// Starts the thread of the controllers that route traffic.
    pub fn routing() -> Result<Self> {
        Self::start("kontiki-routing", 1, || {})
    }

    /// Starts the thread of the health checks. They get a single thread, so that the CPU time of
    /// that thread measures their cost.
    pub fn health() -> Result<Self> {
        Self::start("kontiki-health", 1, || {})
    }

    /// `name` is the thread name, which tools such as `top` show.
    fn start(name: &str, n_threads: usize, on_thread_start: fn()) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(n_threads)
            .thread_name(name)
            .on_thread_start(on_thread_start)
            .enable_all()
            .build()
            .with_context(|| format!("failed to start the {name} threads"))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn spare_threads_of_raft_use_the_arena_of_the_store() {
        const N_THREADS: usize = 8;
        let runtime = DedicatedRuntime::raft().unwrap();
        // The barrier gives each task a thread of its own.
        let barrier = std::sync::Arc::new(std::sync::Barrier::new(N_THREADS));
        let tasks = [(); N_THREADS].map(|()| {
            let barrier = barrier.clone();
            let read_arena = move || -> u32 {
                barrier.wait();
                THREAD_ARENA.name().read().unwrap()
            };
            runtime.run(|| tokio::task::spawn_blocking(read_arena))
        });
        for task in tasks {
            assert_eq!(task.await.unwrap(), STORE_ARENA);
        }
    }
}
