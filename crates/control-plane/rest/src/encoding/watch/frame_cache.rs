//! Caches the encoded frames of recent events, so that an event is encoded once, not once for each
//! of thousands of watchers.
//!
//! It is only a cache with a limited size: the oldest frames are evicted, and missing ones are
//! encoded again. Slow watchers hold references to these shared frames, but never copies of their
//! own.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use kontiki_state::Object;

/// The capacity of the cache. Watchers that keep up are within one batch of each other.
const CAPACITY_BYTES: usize = 4 * 1024 * 1024;
/// The memory of an entry apart from its object and the object's copy in the frame.
const ENTRY_BYTES: usize = 256;

/// Everything other than the object that a frame depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FrameVariant {
    /// The event type, such as `ADDED`.
    pub event: &'static str,
    pub is_protobuf: bool,
    /// False if only the metadata is sent.
    pub is_full_object: bool,
    /// The `apiVersion` of PartialObjectMetadata.
    pub meta_version: &'static str,
}

/// The address of the object, and the variant. The entry keeps the object alive, so that its
/// address is not reused.
type Key = (usize, FrameVariant);

#[derive(Default)]
pub struct FrameCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Arc<Entry>>,
    oldest_first: VecDeque<Key>,
    size_bytes: usize,
}

struct Entry {
    object: Arc<Object>,
    frame: OnceLock<Bytes>,
}

impl Entry {
    /// An estimate, because an entry is counted before it has its frame.
    fn size_bytes(&self) -> usize {
        ENTRY_BYTES + 2 * self.object.size_bytes()
    }
}

impl FrameCache {
    /// Returns the cached frame of an event, or encodes and caches it.
    pub fn frame(
        &self,
        object: &Arc<Object>,
        variant: FrameVariant,
        encode: impl FnOnce() -> Bytes,
    ) -> Bytes {
        let entry = self.entries().get_or_insert(object, variant);
        // Encode outside of the lock, so that only the watchers of this event wait for the frame.
        entry.frame.get_or_init(encode).clone()
    }

    fn entries(&self) -> std::sync::MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn get_or_insert(&mut self, object: &Arc<Object>, variant: FrameVariant) -> Arc<Entry> {
        let key = (Arc::as_ptr(object).addr(), variant);
        if let Some(entry) = self.by_key.get(&key) {
            return Arc::clone(entry);
        }
        let entry = Arc::new(Entry { object: Arc::clone(object), frame: OnceLock::new() });
        self.size_bytes += entry.size_bytes();
        self.by_key.insert(key, Arc::clone(&entry));
        self.oldest_first.push_back(key);
        while self.size_bytes > CAPACITY_BYTES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.size_bytes -= self.by_key.remove(&oldest).map_or(0, |entry| entry.size_bytes());
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kontiki_base::resources::PODS;

    use super::*;

    const VARIANT: FrameVariant =
        FrameVariant { event: "ADDED", is_protobuf: false, is_full_object: true, meta_version: "" };

    fn object(size_bytes: usize) -> Arc<Object> {
        let key = kontiki_state::Key::new(PODS, "default", "web");
        let bytes = Bytes::from(vec![0; size_bytes]);
        Arc::new(Object::new(key, 1, 1, Default::default(), bytes))
    }

    #[test]
    fn cache_size_is_bounded() {
        let size_bytes = (64 * 1024 - ENTRY_BYTES) / 2;
        let objects: Vec<_> = (0..100).map(|_| object(size_bytes)).collect();
        let mut entries = Entries::default();
        for object in &objects {
            entries.get_or_insert(object, VARIANT);
            entries.get_or_insert(object, VARIANT);
        }
        assert_eq!(entries.size_bytes, CAPACITY_BYTES);
        assert_eq!(entries.by_key.len(), entries.oldest_first.len());
        let is_cached = |index: usize| Arc::strong_count(&objects[index]) > 1;
        assert!(is_cached(99) && !is_cached(0));
        entries.get_or_insert(&object(CAPACITY_BYTES), VARIANT);
        assert_eq!((entries.size_bytes, entries.by_key.len()), (0, 0));
    }

    #[test]
    fn simultaneous_watchers_encode_an_event_once() {
        const N_WATCHERS: usize = 4;
        let cache = FrameCache::default();
        let object = object(100);
        let start = Barrier::new(N_WATCHERS);
        let n_encoded = AtomicUsize::new(0);
        let encode = || {
            n_encoded.fetch_add(1, Ordering::Relaxed);
            std::thread::yield_now();
            Bytes::from_static(b"frame")
        };
        std::thread::scope(|scope| {
            for _ in 0..N_WATCHERS {
                scope.spawn(|| {
                    start.wait();
                    assert_eq!(cache.frame(&object, VARIANT, encode), "frame");
                });
            }
        });
        assert_eq!(n_encoded.into_inner(), 1);
    }
}
