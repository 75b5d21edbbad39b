//! Typed values that were decoded from an object's bytes, shared by all readers. The number of
//! objects with such values is limited: decoded, a pod takes several times the memory of its bytes,
//! and most pods are read once and then left alone.
//!
//! The limits do not apply to cluster-scoped objects. Controllers iterate over all nodes
//! frequently, and look up a pod's node at every change of the pod. With a limit, a large cluster
//! would decode a node each time.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

/// The maximum number of namespaced objects with cached values. The oldest values are dropped
/// first, and decoded again if needed.
const MAX_CACHED: usize = 1 << 14;
/// The limit of `DecodedCache::Large`. A decoded pod takes 13 KB or more.
const MAX_LARGE: usize = 6 << 10;
/// The limit of `DecodedCache::ShortLived`.
const MAX_SHORT_LIVED: usize = 2 << 10;

/// Decides which limit a value counts towards.
#[derive(Clone, Copy)]
pub(super) enum Class {
    ClusterScoped,
    Namespaced,
    Large,
    ShortLived,
}

/// Typed values of one revision of one object.
#[derive(Default)]
pub(super) struct TypedValues(RwLock<Vec<Arc<dyn Any + Send + Sync>>>);

/// Objects with cached values, oldest first.
type Queue = Mutex<VecDeque<Weak<TypedValues>>>;

static CACHED: Queue = Mutex::new(VecDeque::new());
static LARGE: Queue = Mutex::new(VecDeque::new());
static SHORT_LIVED: Queue = Mutex::new(VecDeque::new());

impl TypedValues {
    pub(super) fn find<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        find(&self.0.read())
    }

    /// Caches a value, unless another reader has just done so. Returns the cached value.
    pub(super) fn keep<T: Send + Sync + 'static>(
        self: &Arc<Self>,
        fresh: Arc<T>,
        class: Class,
    ) -> Arc<T> {
        let mut values = self.0.write();
        if let Some(found) = find(&values) {
            return found;
        }
        let is_first = values.is_empty();
        values.push(Arc::clone(&fresh) as Arc<dyn Any + Send + Sync>);
        drop(values);
        match class {
            Class::Large => self.track(&LARGE, MAX_LARGE),
            Class::ShortLived => self.track(&SHORT_LIVED, MAX_SHORT_LIVED),
            Class::Namespaced if is_first => self.track(&CACHED, MAX_CACHED),
            Class::Namespaced | Class::ClusterScoped => {}
        }
        fresh
    }

    fn track(self: &Arc<Self>, queue: &Queue, limit: usize) {
        let mut cached = queue.lock();
        cached.push_back(Arc::downgrade(self));
        let oldest = (cached.len() > limit).then(|| cached.pop_front()).flatten();
        drop(cached);
        if let Some(oldest) = oldest.and_then(|oldest| oldest.upgrade()) {
            oldest.clear();
        }
    }

    pub(super) fn clear(&self) {
        let values = std::mem::take(&mut *self.0.write());
        drop(values);
    }
}

fn find<T: Send + Sync + 'static>(values: &[Arc<dyn Any + Send + Sync>]) -> Option<Arc<T>> {
    let found = values.iter().find(|any| any.is::<T>())?;
    Arc::clone(found).downcast().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_values_of_namespaced_objects_are_evicted() {
        let [secret, node] = [Class::Namespaced, Class::ClusterScoped].map(|class| {
            let values = Arc::new(TypedValues::default());
            values.keep(Arc::new(1_u32), class);
            values
        });
        assert_eq!(secret.find::<u32>().as_deref(), Some(&1));
        for _ in 0..MAX_CACHED {
            Arc::new(TypedValues::default()).keep(Arc::new(2_u32), Class::Namespaced);
        }
        assert!(secret.find::<u32>().is_none());
        assert_eq!(node.find::<u32>().as_deref(), Some(&1));
        secret.keep(Arc::new(3_u32), Class::Namespaced);
        assert_eq!(
            secret.find::<u32>().as_deref(),
            Some(&3),
            "an evicted value can be cached again"
        );

        // In the same test, because the queues are global.
        let pod = Arc::new(TypedValues::default());
        pod.keep(Arc::new(4_u8), Class::Namespaced);
        pod.keep(Arc::new(5_u32), Class::Large);
        for _ in 0..MAX_LARGE {
            Arc::new(TypedValues::default()).keep(Arc::new(6_u32), Class::Large);
        }
        assert!(pod.find::<u32>().is_none());
        assert_eq!(secret.find::<u32>().as_deref(), Some(&3));
    }
}
