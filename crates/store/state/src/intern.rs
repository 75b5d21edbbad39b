//! Shares equal strings in memory: a million pods contain the same few thousand namespaces, label keys and node names.
//!
//! There is one pool per process, and strings are looked up in it when they are decoded. This only affects memory: nothing that
//! leaves the state machine depends on which strings are shared.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use parking_lot::{Mutex, MutexGuard};

/// Capacity of the pool. When it is full, strings that are not used elsewhere are removed. If too many remain, the pool is
/// emptied, and later strings share a new copy.
const MAX_STRINGS: usize = 1 << 17;
/// Longer strings (such as image digests) are seldom repeated, so they are not shared.
const MAX_LENGTH: usize = 256;

#[derive(Default)]
pub(crate) struct Interner {
    strings: HashSet<Arc<str>>,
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
        if self.strings.len() >= MAX_STRINGS {
            self.strings.retain(|string| Arc::strong_count(string) > 1);
            if self.strings.len() >= MAX_STRINGS / 2 {
                self.strings.clear();
            }
        }
        debug_assert!(self.strings.len() < MAX_STRINGS);
        let text = Arc::<str>::from(text);
        self.strings.insert(Arc::clone(&text));
        text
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
        assert!(interner.strings.len() <= MAX_STRINGS);
        assert!(
            interner.strings.contains("default"),
            "strings in use must be kept"
        );
    }
}
