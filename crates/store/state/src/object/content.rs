//! The JSON of an object as it is kept in memory: whole, or as a delta against a similar object.
//!
//! The pods of one owner only differ in a tenth of their bytes, and so do Events and Nodes. The first object of such a family is
//! kept whole and becomes its *base*. The others are compressed with LZ4, with the base as the dictionary. Like `intern`, this
//! only affects memory: the log, the disk and every response contain whole objects, whichever base a replica has chosen.
//!
//! A base stays in memory as long as a delta refers to it, even if its own object is gone. So in the worst case, where a single
//! object is left of each family, objects take one and a half times their size.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use lz4_flex::block;
use parking_lot::Mutex;

use crate::{Header, Key};

/// Sizes of the objects that are delta-compressed. Smaller ones would gain little, and LZ4 only looks back 64 KiB, which has to
/// cover both the base and the object.
const SHARED_BYTES: RangeInclusive<usize> = 512..=30 << 10;
/// Objects only belong to one family if their sizes are equal after division by this. So a running pod does not get a pending
/// one as its base, which lacks most of its status.
const SIZE_STEP_BYTES: usize = 256;
/// Families whose bases are remembered. If there are more, all are forgotten, and each gets a new base.
const MAX_FAMILIES: usize = 1 << 14;

/// The latest base of each family.
static BASES: LazyLock<Mutex<HashMap<Family, Weak<Bytes>>>> = LazyLock::new(Mutex::default);

/// A hash of what makes objects similar. If two families have the same hash, that only costs memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Family(u64);

impl Family {
    fn new(key: &Key, header: &Header, size_bytes: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        let (owner, size) = (header.owners.first(), size_bytes / SIZE_STEP_BYTES);
        (&key.resource, &key.namespace, owner, size).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn base(self) -> Option<Arc<Bytes>> {
        BASES.lock().get(&self)?.upgrade()
    }

    fn set_base(self, base: &Arc<Bytes>) {
        let mut bases = BASES.lock();
        if bases.len() >= MAX_FAMILIES {
            bases.clear();
        }
        bases.insert(self, Arc::downgrade(base));
    }
}

/// The bytes of one object.
#[derive(Clone)]
pub(super) struct Content {
    /// The bytes themselves if there is no `delta`.
    base: Arc<Bytes>,
    /// An LZ4 block whose dictionary is the base.
    delta: Option<Box<[u8]>>,
    size_bytes: usize,
}

impl Content {
    /// Keeps bytes as they are, for objects that are not stored.
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self {
            size_bytes: bytes.len(),
            base: Arc::new(bytes),
            delta: None,
        }
    }

    /// Keeps the bytes of a stored object as a delta, if that takes at most half their size. Otherwise they become the
    /// base of their family.
    pub(super) fn shared(key: &Key, header: &Header, bytes: Bytes) -> Self {
        let size_bytes = bytes.len();
        if !SHARED_BYTES.contains(&size_bytes) {
            return Self::whole(bytes);
        }
        let family = Family::new(key, header, size_bytes);
        if let Some(base) = family.base()
            && let Some(delta) = delta(&bytes, &base)
        {
            return Self {
                base,
                delta: Some(delta),
                size_bytes,
            };
        }
        let whole = Self::whole(bytes);
        family.set_base(&whole.base);
        whole
    }

    /// The size of the delta; `None` if the bytes are kept whole.
    pub(super) fn delta_bytes(&self) -> Option<usize> {
        self.delta.as_deref().map(<[u8]>::len)
    }

    /// The uncompressed size.
    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(super) fn bytes(&self) -> Bytes {
        let Some(delta) = &self.delta else {
            return Bytes::clone(&self.base);
        };
        let bytes = block::decompress_with_dict(delta, self.size_bytes, &self.base);
        bytes
            .expect("the delta was compressed with this base")
            .into()
    }
}

fn delta(bytes: &[u8], base: &[u8]) -> Option<Box<[u8]>> {
    let mut buffer = vec![0; block::get_maximum_output_size(bytes.len())];
    let n_bytes = block::compress_into_with_dict(bytes, &mut buffer, base).ok()?;
    (n_bytes <= bytes.len() / 2).then(|| buffer[..n_bytes].into())
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::{Random as _, SeededRandom};
    use kontiki_base::resources::PODS;

    use super::*;

    /// Bytes that only a base with the same seed helps to compress.
    fn noise(seed: u64, size_bytes: usize) -> Vec<u8> {
        let random = SeededRandom::new(seed);
        (0..size_bytes).map(|_| random.bits() as u8).collect()
    }

    /// Each test has its own namespace, because bases belong to the process.
    fn store(namespace: &str, bytes: &[u8]) -> Content {
        let key = Key::new(PODS, namespace, "any");
        let content = Content::shared(&key, &Header::default(), Bytes::copy_from_slice(bytes));
        assert_eq!(content.bytes(), bytes);
        assert_eq!(content.size_bytes(), bytes.len());
        content
    }

    #[test]
    fn similar_objects_take_little_memory_and_outlive_their_base() {
        for size_bytes in [*SHARED_BYTES.start(), 4000, *SHARED_BYTES.end()] {
            let mut bytes = noise(1, size_bytes);
            let first = store("similar", &bytes);
            bytes[100..120].fill(b'x');
            let second = store("similar", &bytes);
            assert!(Arc::ptr_eq(&first.base, &second.base));
            let n_bytes = second.delta.as_ref().unwrap().len();
            assert!(n_bytes < size_bytes / 4, "{n_bytes} of {size_bytes}");
            drop(first);
            assert_eq!(second.bytes(), bytes);
        }
    }

    #[test]
    fn dissimilar_object_becomes_the_next_base() {
        let contents = [1, 2, 2].map(|seed| store("different", &noise(seed, 4000)));
        let [_, second, third] = &contents;
        assert!(second.delta.is_none());
        assert!(Arc::ptr_eq(&second.base, &third.base));
    }

    #[test]
    fn very_small_and_very_large_objects_stay_whole() {
        for size_bytes in [0, SHARED_BYTES.start() - 1, SHARED_BYTES.end() + 1] {
            let twins = [1, 1].map(|seed| store("sizes", &noise(seed, size_bytes)));
            assert!(twins.iter().all(|twin| twin.delta.is_none()));
        }
    }

    #[test]
    fn base_is_freed_with_the_last_object_that_needs_it() {
        let twins = [1, 1].map(|seed| store("gone", &noise(seed, 4000)));
        let base = Arc::downgrade(&twins[1].base);
        drop(twins);
        assert!(base.upgrade().is_none());
    }
}
