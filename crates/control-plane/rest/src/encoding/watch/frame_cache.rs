//! Caches the encoded frames of recent events, so that an event is encoded once, not once for each of thousands of watchers.
//!
//! It is only a cache with a limited size: the oldest frames are evicted, and missing ones are encoded again. Slow watchers
//! hold references to these shared frames, but never copies of their own.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kontiki_state::Object;

/// The capacity of the cache. Watchers that keep up are within one batch of each other.
const CAPACITY_BYTES: usize = 4 * 1024 * 1024;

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

/// The address of the object, and the variant. The entry keeps the object alive, so that its address is not reused.
type Key = (usize, FrameVariant);

#[derive(Default)]
pub struct FrameCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_key: HashMap<Key, Entry>,
    oldest_first: VecDeque<Key>,
    size_bytes: usize,
}

struct Entry {
    object: Arc<Object>,
    frame: Bytes,
}

impl Entry {
    fn size_bytes(&self) -> usize {
        self.object.size_bytes() + self.frame.len()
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
        let key = (Arc::as_ptr(object).addr(), variant);
        if let Some(entry) = self.entries().by_key.get(&key) {
            return entry.frame.clone();
        }
        // Encode outside of the lock: occasional duplicate work is cheaper than making all watchers wait.
        let frame = encode();
        let entry = Entry {
            object: Arc::clone(object),
            frame: frame.clone(),
        };
        self.entries().insert(key, entry);
        frame
    }

    fn entries(&self) -> std::sync::MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn insert(&mut self, key: Key, entry: Entry) {
        self.size_bytes += entry.size_bytes();
        match self.by_key.insert(key, entry) {
            Some(replaced) => self.size_bytes -= replaced.size_bytes(),
            None => self.oldest_first.push_back(key),
        }
        while self.size_bytes > CAPACITY_BYTES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.size_bytes -= self
                .by_key
                .remove(&oldest)
                .map_or(0, |entry| entry.size_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;

    use super::*;

    #[test]
    fn cache_size_is_bounded() {
        let entry = |size_bytes: usize| {
            let key = kontiki_state::Key::new(PODS, "default", "web");
            let frame = Bytes::from(vec![0; size_bytes / 2]);
            let object = Arc::new(Object::new(key, 1, 1, Default::default(), frame.clone()));
            Entry { object, frame }
        };
        let variant = FrameVariant {
            event: "ADDED",
            is_protobuf: false,
            is_full_object: true,
            meta_version: "",
        };
        let mut entries = Entries::default();
        for address in 0..1000 {
            entries.insert((address, variant), entry(64 * 1024));
            entries.insert((address, variant), entry(64 * 1024));
        }
        assert_eq!(entries.size_bytes, CAPACITY_BYTES);
        assert_eq!(entries.by_key.len(), entries.oldest_first.len());
        assert!(entries.by_key.contains_key(&(999, variant)));
        assert!(!entries.by_key.contains_key(&(0, variant)));
        entries.insert((1000, variant), entry(2 * CAPACITY_BYTES));
        assert_eq!((entries.size_bytes, entries.by_key.len()), (0, 0));
    }
}
