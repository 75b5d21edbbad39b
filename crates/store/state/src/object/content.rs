//! The JSON of an object as it is kept in memory: whole, or as its difference from a similar object.
//!
//! The pods of one owner only differ in a tenth of their bytes, and so do Events and Nodes. The first object of such a family is
//! kept whole and becomes its *model*. The others are compressed with LZ4, with the model as the dictionary. Like `intern`,
//! this only affects memory: the log, the disk and every answer contain whole objects, whichever model a replica has chosen.
//!
//! A model stays in memory as long as a difference refers to it, even if its own object is gone. So in the worst case, where a
//! single object is left of each family, objects take one and a half times their size.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use lz4_flex::block;
use parking_lot::Mutex;

use crate::{Header, Key};

/// Sizes of the objects that look for a model. Smaller ones would gain little, and LZ4 only looks back 64 KiB, which has to
/// cover both the model and the object.
const SHARED_BYTES: RangeInclusive<usize> = 512..=30 << 10;
/// Objects only belong to one family if their sizes are equal after division by this. So a running pod does not get a pending
/// one as its model, which lacks most of its status.
const SIZE_STEP_BYTES: usize = 256;
/// Families whose models are remembered. If there are more, all are forgotten, and each gets a new model.
const FAMILIES: usize = 1 << 14;

/// The latest model of each family.
static MODELS: LazyLock<Mutex<HashMap<Family, Weak<Bytes>>>> = LazyLock::new(Mutex::default);

/// A hash of what makes objects similar. If two families have the same hash, that only costs memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Family(u64);

impl Family {
    fn of(key: &Key, header: &Header, size_bytes: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        let (owner, size) = (header.owners.first(), size_bytes / SIZE_STEP_BYTES);
        (&key.resource, &key.namespace, owner, size).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn model(self) -> Option<Arc<Bytes>> {
        MODELS.lock().get(&self)?.upgrade()
    }

    fn adopt(self, model: &Arc<Bytes>) {
        let mut models = MODELS.lock();
        if models.len() >= FAMILIES {
            models.clear();
        }
        models.insert(self, Arc::downgrade(model));
    }
}

/// The bytes of one object.
#[derive(Clone)]
pub(super) struct Content {
    /// The bytes themselves if there is no `difference`.
    model: Arc<Bytes>,
    /// An LZ4 block whose dictionary is the model.
    difference: Option<Box<[u8]>>,
    size_bytes: usize,
}

impl Content {
    /// Keeps bytes as they are, for objects that are not stored.
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self {
            size_bytes: bytes.len(),
            model: Arc::new(bytes),
            difference: None,
        }
    }

    /// Keeps the bytes of a stored object as a difference, if that takes at most half their size. Otherwise they become the
    /// model of their family.
    pub(super) fn shared(key: &Key, header: &Header, bytes: Bytes) -> Self {
        let size_bytes = bytes.len();
        if !SHARED_BYTES.contains(&size_bytes) {
            return Self::whole(bytes);
        }
        let family = Family::of(key, header, size_bytes);
        if let Some(model) = family.model()
            && let Some(difference) = difference(&bytes, &model)
        {
            return Self {
                model,
                difference: Some(difference),
                size_bytes,
            };
        }
        let whole = Self::whole(bytes);
        family.adopt(&whole.model);
        whole
    }

    /// The size of the whole bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The whole bytes.
    pub(super) fn bytes(&self) -> Bytes {
        let Some(difference) = &self.difference else {
            return Bytes::clone(&self.model);
        };
        let bytes = block::decompress_with_dict(difference, self.size_bytes, &self.model);
        bytes.expect("it was compressed with this model").into()
    }
}

fn difference(bytes: &[u8], model: &[u8]) -> Option<Box<[u8]>> {
    let mut buffer = vec![0; block::get_maximum_output_size(bytes.len())];
    let n_bytes = block::compress_into_with_dict(bytes, &mut buffer, model).ok()?;
    (n_bytes <= bytes.len() / 2).then(|| buffer[..n_bytes].into())
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::{Random as _, SeededRandom};

    use super::*;

    /// Bytes that only a model with the same seed helps to compress.
    fn noise(seed: u64, size_bytes: usize) -> Vec<u8> {
        let random = SeededRandom::new(seed);
        (0..size_bytes).map(|_| random.bits() as u8).collect()
    }

    /// Each test has its own namespace, because models belong to the process.
    fn kept(namespace: &str, bytes: &[u8]) -> Content {
        let key = Key::new("pods", namespace, "any");
        let content = Content::shared(&key, &Header::default(), Bytes::copy_from_slice(bytes));
        assert_eq!(content.bytes(), bytes);
        assert_eq!(content.size_bytes(), bytes.len());
        content
    }

    #[test]
    fn similar_objects_take_little_memory_and_outlive_their_model() {
        for size_bytes in [*SHARED_BYTES.start(), 4000, *SHARED_BYTES.end()] {
            let mut bytes = noise(1, size_bytes);
            let first = kept("similar", &bytes);
            bytes[100..120].fill(b'x');
            let second = kept("similar", &bytes);
            assert!(Arc::ptr_eq(&first.model, &second.model));
            let n_bytes = second.difference.as_ref().unwrap().len();
            assert!(n_bytes < size_bytes / 4, "{n_bytes} of {size_bytes}");
            drop(first);
            assert_eq!(second.bytes(), bytes);
        }
    }

    #[test]
    fn an_object_that_differs_too_much_becomes_the_next_model() {
        let contents = [1, 2, 2].map(|seed| kept("different", &noise(seed, 4000)));
        let [_, second, third] = &contents;
        assert!(second.difference.is_none());
        assert!(Arc::ptr_eq(&second.model, &third.model));
    }

    #[test]
    fn very_small_and_very_large_objects_stay_whole() {
        for size_bytes in [0, SHARED_BYTES.start() - 1, SHARED_BYTES.end() + 1] {
            let twins = [1, 1].map(|seed| kept("sizes", &noise(seed, size_bytes)));
            assert!(twins.iter().all(|twin| twin.difference.is_none()));
        }
    }

    #[test]
    fn a_model_goes_with_the_last_object_that_needs_it() {
        let twins = [1, 1].map(|seed| kept("gone", &noise(seed, 4000)));
        let model = Arc::downgrade(&twins[1].model);
        drop(twins);
        assert!(model.upgrade().is_none());
    }
}
