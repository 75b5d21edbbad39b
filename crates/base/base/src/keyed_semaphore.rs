//! Keeps a separate semaphore for each key, such as a client or a namespace. Work for one key never
//! waits behind work for another key.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Gives each key `PERMITS` permits. A key is removed once no task holds or waits for one of its
/// permits.
pub struct KeyedSemaphore<K, const PERMITS: usize>(Mutex<BTreeMap<K, Arc<Semaphore>>>);

impl<K, const PERMITS: usize> Default for KeyedSemaphore<K, PERMITS> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, const PERMITS: usize> KeyedSemaphore<K, PERMITS> {
    pub fn acquire(&self, key: K) -> impl Future<Output = OwnedSemaphorePermit> + use<K, PERMITS> {
        let mut all = self.0.lock();
        all.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let semaphore =
            Arc::clone(all.entry(key).or_insert_with(|| Arc::new(Semaphore::new(PERMITS))));
        async move { semaphore.acquire_owned().await.expect("the semaphore is never closed") }
    }
}
