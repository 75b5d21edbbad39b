//! Caches the encoded frames of recent events, so that an event is encoded once, not once for each of thousands of watchers.
//!
//! It is only a cache with a limited size: the oldest frames are evicted, and missing ones are encoded again. Slow watchers
//! hold references to these shared frames, but never copies of their own.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kontiki_state::Object;

/// Bytes of all that is kept. Watchers that keep up are within one batch of each other.
const KEPT_BYTES: usize = 4 * 1024 * 1024;

/// Everything other than the object that a frame depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Form {
    /// `ADDED` and so on.
    pub event: &'static str,
    /// Protobuf, or JSON.
    pub is_protobuf: bool,
    /// All of the object goes out, or the metadata alone.
    pub is_whole: bool,
    /// The version of Kubernetes' general types, which metadata alone are of.
    pub meta: &'static str,
}

/// The address of the object, and the form. An entry holds the object, so that no other gets that address meanwhile.
type Key = (usize, Form);

/// What was made.
#[derive(Default)]
pub struct Encoded(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    by_key: HashMap<Key, Entry>,
    /// Keys in the order of their making.
    oldest_first: VecDeque<Key>,
    n_bytes: usize,
}

struct Entry {
    object: Arc<Object>,
    frame: Bytes,
}

impl Entry {
    fn n_bytes(&self) -> usize {
        self.object.size_bytes() + self.frame.len()
    }
}

impl Encoded {
    /// The frame of an event with this object.
    pub fn frame(&self, object: &Arc<Object>, form: Form, make: impl FnOnce() -> Bytes) -> Bytes {
        let key = (Arc::as_ptr(object).addr(), form);
        if let Some(entry) = self.kept().by_key.get(&key) {
            return entry.frame.clone();
        }
        // Outside of the lock: two that make the same thing harm less than all waiting for one.
        let frame = make();
        let entry = Entry {
            object: Arc::clone(object),
            frame: frame.clone(),
        };
        self.kept().keep(key, entry);
        frame
    }

    fn kept(&self) -> std::sync::MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    fn keep(&mut self, key: Key, entry: Entry) {
        self.n_bytes += entry.n_bytes();
        match self.by_key.insert(key, entry) {
            Some(same) => self.n_bytes -= same.n_bytes(),
            None => self.oldest_first.push_back(key),
        }
        while self.n_bytes > KEPT_BYTES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            let gone = self.by_key.remove(&oldest);
            self.n_bytes -= gone.map_or(0, |entry| entry.n_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_bounded() {
        let entry = |n_bytes: usize| {
            let key = kontiki_state::Key::new("pods", "default", "web");
            let frame = Bytes::from(vec![0; n_bytes / 2]);
            let object = Arc::new(Object::new(key, 1, 1, Default::default(), frame.clone()));
            Entry { object, frame }
        };
        let form = Form {
            event: "ADDED",
            is_protobuf: false,
            is_whole: true,
            meta: "",
        };
        let mut kept = Kept::default();
        for address in 0..1000 {
            kept.keep((address, form), entry(64 * 1024));
            kept.keep((address, form), entry(64 * 1024));
        }
        assert_eq!(kept.n_bytes, KEPT_BYTES);
        assert_eq!(kept.by_key.len(), kept.oldest_first.len());
        assert!(kept.by_key.contains_key(&(999, form)));
        assert!(!kept.by_key.contains_key(&(0, form)));
        kept.keep((1000, form), entry(2 * KEPT_BYTES));
        assert_eq!((kept.n_bytes, kept.by_key.len()), (0, 0));
    }
}
