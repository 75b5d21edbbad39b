//! The JSON of an object as it is kept in memory: whole, or as a delta against a similar object.
//!
//! The pods of one owner only differ in a tenth of their bytes, and so do Events and Nodes. The
//! first object of such a family is kept whole and becomes its *base*. The others are kept as their
//! difference to it (`delta`). Like `intern`, this only affects memory: the log, the disk and every
//! response contain whole objects, whichever base a replica has chosen.
//!
//! A base stays in memory as long as a delta refers to it, even if its own object is gone. So in
//! the worst case, where a single object is left of each family, objects take one and a half times
//! their size.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock, Weak};

use bytes::{Buf as _, Bytes};
use kontiki_base::resources::ResourceId;
use kontiki_base::storage_policy::Similarity;
use parking_lot::Mutex;
use serde::Deserialize;

use super::delta;
use crate::{Header, Key, strings, wire};

/// Sizes of the objects that are delta-compressed. Smaller ones would gain little.
const SHARED_BYTES: RangeInclusive<usize> = 512..=delta::MAX_BYTES;
/// Objects only belong to the same family if their sizes are equal after division by this number.
/// This keeps a running pod from getting a pending pod as its base, which would lack most of the
/// status.
const SIZE_STEP_BYTES: usize = 256;
/// The smallest table that is swept for families whose bases have been freed.
const MIN_SWEPT_FAMILIES: usize = 1 << 12;

static BASES: LazyLock<Mutex<Bases>> = LazyLock::new(Mutex::default);

/// The latest base of each family.
///
/// A family is remembered for as long as its base is in use. Each rollout brings new families of
/// pods. If new families evicted old ones, every Deployment and ReplicaSet would be stored whole
/// from its next change on.
#[derive(Default)]
struct Bases {
    by_family: HashMap<Family, Weak<Bytes>>,
    /// The number of families that the last sweep has left.
    n_swept: usize,
}

impl Bases {
    fn get(&self, family: Family) -> Option<Arc<Bytes>> {
        self.by_family.get(&family)?.upgrade()
    }

    fn insert(&mut self, family: Family, base: &Arc<Bytes>) {
        if self.by_family.len() >= MIN_SWEPT_FAMILIES.max(2 * self.n_swept) {
            self.by_family.retain(|_, base| base.strong_count() > 0);
            self.n_swept = self.by_family.len();
            self.by_family.shrink_to(2 * self.n_swept);
        }
        self.by_family.insert(family, Arc::downgrade(base));
    }
}

/// A hash of what makes objects similar. If two families have the same hash, that only costs
/// memory.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Family(u64);

impl Family {
    fn new(key: &Key, header: &Header, size_bytes: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        let group = match key.resource.storage_policy().similarity {
            Similarity::SameOwner => header.owners.first().map(|uid| &**uid),
            Similarity::SameField(field) => header.field(field),
            Similarity::All => None,
        };
        let size = size_bytes / SIZE_STEP_BYTES;
        (&key.resource, &key.namespace, group, size).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The resource in the header of a `Content`. A field for it would make each packed object larger.
#[derive(Deserialize)]
struct Resource(#[serde(deserialize_with = "strings::resource")] ResourceId);

/// The bytes of one object. If it is to be packed (`packed`), they are preceded by its encoded
/// header and resource.
#[derive(Clone)]
pub(super) struct Content {
    /// The content itself if there is no `delta`.
    base: Arc<Bytes>,
    delta: Option<Arc<[u8]>>,
    /// The size to which the delta expands.
    expanded_bytes: u16,
    /// The size of the header, or 0.
    header_bytes: u16,
}

impl Content {
    /// Keeps bytes as they are, for objects that are not stored.
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self { base: Arc::new(bytes), delta: None, expanded_bytes: 0, header_bytes: 0 }
    }

    /// Keeps the bytes of a stored object as a delta, if that takes at most half their size.
    /// Otherwise they become the base of their family.
    pub(super) fn shared(key: &Key, header: &Header, bytes: Bytes) -> Self {
        if !SHARED_BYTES.contains(&bytes.len()) {
            return Self::whole(bytes);
        }
        let family = Family::new(key, header, bytes.len());
        if key.resource.storage_policy().is_packed {
            let mut both =
                wire::encode(&(header, &key.resource), header.size_bytes() + bytes.len());
            let header_bytes = both.len();
            both.extend_from_slice(&bytes);
            if SHARED_BYTES.contains(&both.len()) {
                return Self {
                    header_bytes: header_bytes as u16,
                    ..Self::in_family(family, both.into())
                };
            }
        }
        Self::in_family(family, bytes)
    }

    fn in_family(family: Family, bytes: Bytes) -> Self {
        let base = BASES.lock().get(family);
        if let Some(content) = base.and_then(|base| Self::delta(base, &bytes)) {
            return content;
        }
        let whole = Self::whole(bytes);
        BASES.lock().insert(family, &whole.base);
        whole
    }

    /// Keeps other bytes as a delta against this content's base, if that takes at most half their
    /// size.
    pub(super) fn share_base(&self, bytes: &[u8]) -> Option<Self> {
        if !SHARED_BYTES.contains(&bytes.len()) || !SHARED_BYTES.contains(&self.base.len()) {
            return None;
        }
        Self::delta(Arc::clone(&self.base), bytes)
    }

    fn delta(base: Arc<Bytes>, bytes: &[u8]) -> Option<Self> {
        let delta = delta::encode(bytes, &base, bytes.len() / 2)?;
        Some(Self {
            base,
            delta: Some(delta.into()),
            expanded_bytes: bytes.len() as u16,
            header_bytes: 0,
        })
    }

    /// The size of the delta; `None` if the bytes are kept whole.
    pub(super) fn delta_bytes(&self) -> Option<usize> {
        self.delta.as_deref().map(<[u8]>::len)
    }

    /// The length of `bytes`.
    pub(super) fn size_bytes(&self) -> usize {
        let n_bytes = match self.delta {
            Some(_) => usize::from(self.expanded_bytes),
            None => self.base.len(),
        };
        n_bytes - usize::from(self.header_bytes)
    }

    pub(super) fn bytes(&self) -> Bytes {
        self.skip_header(self.expand())
    }

    pub(super) fn has_header(&self) -> bool {
        self.header_bytes > 0
    }

    /// Requires `has_header`.
    pub(super) fn unpack(&self) -> (ResourceId, Header, Bytes) {
        let both = self.expand();
        let (header, Resource(resource)): (Header, Resource) =
            wire::decode(&both[..usize::from(self.header_bytes)])
                .expect("the header was encoded by this process");
        (resource, header, self.skip_header(both))
    }

    /// The header, if there is one, and the bytes.
    pub(super) fn expand(&self) -> Bytes {
        match &self.delta {
            Some(delta) => delta::decode(delta, &self.base, self.expanded_bytes.into()).into(),
            None => Bytes::clone(&self.base),
        }
    }

    fn skip_header(&self, mut expanded: Bytes) -> Bytes {
        expanded.advance(self.header_bytes.into());
        expanded
    }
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
    fn short_lived_families_neither_displace_a_base_nor_pile_up() {
        let mut bases = Bases::default();
        let deployment = Arc::new(Bytes::new());
        bases.insert(Family(0), &deployment);
        for rollout in 1..100_000 {
            bases.insert(Family(rollout), &Arc::new(Bytes::new()));
            assert!(bases.by_family.len() <= MIN_SWEPT_FAMILIES);
        }
        assert!(Arc::ptr_eq(&bases.get(Family(0)).unwrap(), &deployment));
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
