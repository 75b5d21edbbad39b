//! Shares equal strings and lists of labels in memory: a million pods contain the same few thousand
//! namespaces, label keys and node names.
//!
//! There is one pool per process, and strings are looked up in it when they are decoded. This only
//! affects memory: nothing that leaves the state machine depends on which strings are shared.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::sync::{Arc, LazyLock};

use parking_lot::{Mutex, MutexGuard};

use crate::Labels;

/// Capacity of the pool. Whenever the pool has doubled in size, strings that are not used elsewhere
/// are removed. If it is then still more than half full, it is emptied, and later strings share a
/// new copy.
const MAX_STRINGS: usize = 1 << 17;
/// The smallest pool that is swept for unused strings.
const MIN_SWEPT_STRINGS: usize = 1 << 12;
/// Longer strings (such as image digests) are seldom repeated, so they are not shared.
const MAX_LENGTH: usize = 256;
/// The maximum number of label lists in the pool. Equal lists mostly arrive together, so all lists
/// are dropped when the limit is reached.
const MAX_LISTS: usize = 1 << 12;
/// Lists that take more memory than this are not shared, because the pool may keep them after their
/// objects are gone.
const MAX_LIST_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(crate) struct Interner {
    strings: HashSet<Arc<str>>,
    /// The number of strings that the last sweep has left.
    n_swept: usize,
    /// Lists of labels by their hash.
    lists: HashMap<u64, Labels>,
}

/// Locks the pool. Hold it only while decoding a few strings.
pub(crate) fn pool() -> MutexGuard<'static, Interner> {
    static POOL: LazyLock<Mutex<Interner>> = LazyLock::new(Mutex::default);
    POOL.lock()
}

impl Interner {
    pub(crate) fn intern(&mut self, text: &str) -> Arc<str> {
        if text.len() > MAX_LENGTH {
            return text.into();
        }
        if let Some(found) = self.strings.get(text) {
            return Arc::clone(found);
        }
        if self.strings.len() >= MIN_SWEPT_STRINGS.max(2 * self.n_swept) {
            self.strings.retain(|string| Arc::strong_count(string) > 1);
            if self.strings.len() >= MAX_STRINGS / 2 {
                self.strings.clear();
            }
            self.n_swept = self.strings.len();
        }
        debug_assert!(self.strings.len() < MAX_STRINGS);
        let text = Arc::<str>::from(text);
        self.strings.insert(Arc::clone(&text));
        text
    }

    pub(crate) fn intern_labels(&mut self, pairs: &[(&str, &str)]) -> Labels {
        if pairs.is_empty() {
            return Labels::default();
        }
        let hash = self.lists.hasher().hash_one(pairs);
        if let Some(found) = self.lists.get(&hash)
            && (found.iter().map(|it| (&*it.0, &*it.1))).eq(pairs.iter().copied())
        {
            return Arc::clone(found);
        }
        let labels: Labels =
            pairs.iter().map(|(key, value)| (self.intern(key), self.intern(value))).collect();
        let text_bytes: usize = pairs.iter().map(|it| it.0.len() + it.1.len()).sum();
        if size_of_val(pairs) + text_bytes <= MAX_LIST_BYTES {
            if self.lists.len() >= MAX_LISTS {
                self.lists.clear();
            }
            self.lists.insert(hash, Arc::clone(&labels));
        }
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_strings_are_shared_and_the_pool_stays_bounded() {
        let mut interner = Interner::default();
        let first = interner.intern("default");
        let second = interner.intern("default");
        assert!(Arc::ptr_eq(&first, &second));
        for n in 0..=MAX_STRINGS {
            interner.intern(&n.to_string());
        }
        assert!(interner.strings.len() <= MIN_SWEPT_STRINGS);
        assert!(interner.strings.contains("default"), "strings in use must be kept");
    }

    #[test]
    fn equal_lists_of_labels_are_shared_within_the_limits() {
        let mut interner = Interner::default();
        let long = "x".repeat(MAX_LIST_BYTES);
        let [first, other, second, third, fourth] =
            ["web", "db", "web", &long, &long].map(|app| interner.intern_labels(&[("app", app)]));
        assert!(Arc::ptr_eq(&first, &second) && !Arc::ptr_eq(&third, &fourth));
        assert_eq!((&*first[0].1, &*other[0].1), ("web", "db"));
        for n in 0..=MAX_LISTS {
            interner.intern_labels(&[("app", &n.to_string())]);
        }
        assert!(interner.lists.len() <= MAX_LISTS);
    }
}
