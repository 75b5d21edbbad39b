//! Limits how many image transfers a replica relays at a time, in total and per namespace.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::status::{Reason, Status};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

const MAX_TRANSFERS: usize = 128;
const MAX_TRANSFERS_PER_NAMESPACE: usize = 16;
/// How long a request waits for a free slot. Waiting is better than refusing at once, because a
/// node whose pull is refused waits for a backoff period before it tries again.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Slots {
    all: Arc<Semaphore>,
    by_namespace: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Default for Slots {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(MAX_TRANSFERS)), by_namespace: Mutex::default() }
    }
}

impl Slots {
    /// Waits for a free slot. The slot is occupied until the result is dropped.
    pub(crate) async fn acquire(
        &self,
        namespace: &str,
    ) -> Result<[OwnedSemaphorePermit; 2], Status> {
        let own = self.semaphore(namespace);
        let all = self.all.clone();
        let acquiring =
            async { Some([own.acquire_owned().await.ok()?, all.acquire_owned().await.ok()?]) };
        timeout(QUEUE_TIMEOUT, acquiring).await.ok().flatten().ok_or_else(|| {
            let message = format!(
                "the replica is busy with other images. It relays at most {MAX_TRANSFERS} images \
                 at a time, and {MAX_TRANSFERS_PER_NAMESPACE} of one namespace. Try again later."
            );
            Status::new(Reason::TooManyRequests, message).with_retry_after(5)
        })
    }

    fn semaphore(&self, namespace: &str) -> Arc<Semaphore> {
        let mut semaphores = self.by_namespace.lock();
        semaphores.retain(|_, it| it.strong_count() > 0);
        semaphores.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(MAX_TRANSFERS_PER_NAMESPACE));
            semaphores.insert(namespace.to_owned(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_namespace_leaves_slots_to_others() {
        let slots = Slots::default();
        let mut held = Vec::new();
        for _ in 0..MAX_TRANSFERS_PER_NAMESPACE {
            held.push(slots.acquire("shop").await.unwrap());
        }
        assert_eq!(slots.acquire("shop").await.unwrap_err().reason, Reason::TooManyRequests);
        assert!(slots.acquire("other").await.is_ok());
        held.pop();
        assert!(slots.acquire("shop").await.is_ok());
    }
}
