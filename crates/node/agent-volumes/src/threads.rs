//! Runs slow volume operations on separate threads: measuring and deleting files, and waiting for
//! file servers. A pod can make these operations take arbitrarily long. Each namespace has its own
//! threads, so that a slow volume delays no other namespace.

use std::io;

use kontiki_base::keyed_semaphore::KeyedSemaphore;
use tokio::sync::oneshot;

/// Runs at most `LIMIT` threads for each namespace.
#[derive(Default)]
pub struct NamespaceThreads<const LIMIT: usize>(KeyedSemaphore<String, LIMIT>);

impl<const LIMIT: usize> NamespaceThreads<LIMIT> {
    /// Runs `work` on a new thread once the namespace is below its limit. Work that has begun
    /// continues, and counts against the limit, even if the future is dropped.
    pub fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        namespace: &str,
        work: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F, LIMIT> {
        let permit = self.0.acquire(namespace.to_owned());
        async move {
            let permit = permit.await;
            let (sender, result) = oneshot::channel();
            // `spawn_blocking` is not used, because the runtime would wait for the thread when the
            // agent exits.
            std::thread::Builder::new().name("volume".into()).spawn(move || {
                let _permit = permit;
                // Sending fails if the caller has stopped waiting, which is harmless.
                let _ = sender.send(work());
            })?;
            result.await.map_err(io::Error::other)
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn slow_work_delays_only_its_own_namespace() {
        let threads = NamespaceThreads::<1>::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(threads.run("red", move || released.recv()).now_or_never().is_none());
        assert_eq!(threads.run("blue", || 1).await.unwrap(), 1);
        assert!(threads.0.acquire("red".into()).now_or_never().is_none());
        drop(release);
        assert_eq!(threads.run("red", || 2).await.unwrap(), 2);
    }
}
