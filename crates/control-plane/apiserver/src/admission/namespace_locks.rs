//! Serializes the writes of one replica that charge the quotas of the same namespace.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

/// Namespaces share a fixed number of locks by hash, so that memory does not grow with their
/// number.
const LOCKS: usize = 256;

pub(crate) struct NamespaceLocks([Arc<Mutex<()>>; LOCKS]);

pub(crate) type NamespaceGuard = OwnedMutexGuard<()>;

impl Default for NamespaceLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl NamespaceLocks {
    pub(super) async fn lock(&self, namespace: &str) -> NamespaceGuard {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        let idx = (hasher.finish() % LOCKS as u64) as usize;
        Arc::clone(&self.0[idx]).lock_owned().await
    }
}
