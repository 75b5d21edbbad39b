//! Caches a value that is derived from stored objects, such as the RBAC index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_base::resources::ResourceId;
use kontiki_state::{Interest, Snapshot, Store, Subscription};
use parking_lot::RwLock;

/// A value that is rebuilt at the first read after one of its resources has changed.
pub(crate) struct StoreCache<T> {
    store: Store,
    is_stale: Arc<AtomicBool>,
    value: RwLock<T>,
    _subscriptions: Vec<Subscription>,
}

impl<T: Clone + Default> StoreCache<T> {
    pub(crate) fn new(store: &Store, resources: &[&ResourceId]) -> Self {
        let is_stale = Arc::new(AtomicBool::new(true));
        let subscribe = |resource: &&ResourceId| {
            let is_stale = Arc::clone(&is_stale);
            let waker = Arc::new(move || is_stale.store(true, Ordering::Release));
            store.subscribe(&Interest::resource(*resource), waker)
        };
        Self {
            store: store.clone(),
            _subscriptions: resources.iter().map(subscribe).collect(),
            is_stale,
            value: RwLock::default(),
        }
    }

    /// The current value. If it is stale, `rebuild` computes it from the previous one and a new
    /// snapshot.
    pub(crate) fn get(&self, rebuild: impl FnOnce(&T, &Snapshot) -> T) -> T {
        if !self.is_stale.load(Ordering::Acquire) {
            return self.value.read().clone();
        }
        // Concurrent readers wait for this lock instead of using the stale value.
        let mut value = self.value.write();
        if self.is_stale.swap(false, Ordering::AcqRel) {
            *value = rebuild(&value, &self.store.snapshot());
        }
        value.clone()
    }
}
