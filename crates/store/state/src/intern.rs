//! Shares equal strings in memory: a million pods contain the same few thousand namespaces, label keys and node names.
//!
//! There is one pool per process, and strings are looked up in it when they are decoded. This only affects memory: nothing that
//! leaves the state machine depends on which strings are shared.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use parking_lot::{Mutex, MutexGuard};

/// Capacity of the pool. When it is full, strings that are not used elsewhere are removed. If too many remain, the pool is
/// emptied, and later strings share a new copy.
const STRINGS: usize = 1 << 17;
/// Longer strings (such as image digests) are seldom repeated, so they are not shared.
const LENGTH: usize = 256;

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
    /// The shared copy of `text`.
    pub(crate) fn share(&mut self, text: &str) -> Arc<str> {
        if text.len() > LENGTH {
            return text.into();
        }
        if let Some(found) = self.strings.get(text) {
            return Arc::clone(found);
        }
        if self.strings.len() >= STRINGS {
            self.strings.retain(|string| Arc::strong_count(string) > 1);
            if self.strings.len() >= STRINGS / 2 {
                self.strings.clear();
            }
        }
        debug_assert!(self.strings.len() < STRINGS);
        let text = Arc::<str>::from(text);
        self.strings.insert(Arc::clone(&text));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_strings_share_one_copy_and_the_set_stays_bounded() {
        let mut interner = Interner::default();
        let first = interner.share("default");
        let second = interner.share("default");
        assert!(Arc::ptr_eq(&first, &second));
        for n in 0..=STRINGS {
            interner.share(&n.to_string());
        }
        assert!(interner.strings.len() <= STRINGS);
        assert!(interner.strings.contains("default"), "what is in use stays");
    }
}
