//! Sends a large NetworkPolicy as a patch of the version that the node has, so that a new peer does
//! not cost each node the addresses of all others.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki_base::resources::NETWORK_POLICIES;
use kontiki_feed::patch;
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{Change, PolicyPatch};
use kontiki_proto::node::AssignmentChange;
use parking_lot::Mutex;
use prost::Message as _;

/// Smaller policies are sent whole.
const MIN_POLICY_BYTES: usize = 512;
/// The limit for the cached patches and the texts that they belong to.
const CACHE_BYTES: usize = 16 << 20;

/// The memory address and length of the old and of the new text. Sessions share the texts, so equal
/// versions have equal addresses.
type Versions = [(usize, usize); 2];

/// Recent patches, which most sessions of a round have in common.
#[derive(Default)]
pub(crate) struct PatchCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    /// The old text, the new text and the patch. The texts are kept so that their memory addresses
    /// are not reused.
    patches: BTreeMap<Versions, [Bytes; 3]>,
    oldest_first: VecDeque<Versions>,
    n_bytes: usize,
}

impl PatchCache {
    fn patch(&self, old: &Bytes, new: &Bytes) -> Bytes {
        let versions = [old, new].map(|text| (text.as_ptr().addr(), text.len()));
        let mut cached = self.0.lock();
        if let Some([.., encoded]) = cached.patches.get(&versions) {
            return encoded.clone();
        }
        let encoded = Bytes::from(patch::diff(old, new).encode_to_vec());
        let entry = [old.clone(), new.clone(), encoded.clone()];
        cached.n_bytes += size(&entry);
        cached.patches.insert(versions, entry);
        cached.oldest_first.push_back(versions);
        while cached.n_bytes > CACHE_BYTES
            && let Some(oldest) = cached.oldest_first.pop_front()
        {
            let evicted = cached.patches.remove(&oldest);
            cached.n_bytes -= evicted.as_ref().map_or(0, size);
        }
        encoded
    }
}

fn size(entry: &[Bytes; 3]) -> usize {
    entry.iter().map(Bytes::len).sum()
}

/// The large policies that an agent has, by namespace and name.
#[derive(Default)]
pub(crate) struct Patcher(BTreeMap<(String, String), Bytes>);

impl Patcher {
    /// Records a policy as sent, and replaces it with a patch if that is smaller. Other objects
    /// stay whole.
    pub(crate) fn shrink(&mut self, change: AssignmentChange, cache: &PatchCache) -> Change {
        if change.resource != NETWORK_POLICIES.as_str() {
            return change.into();
        }
        let key = (change.namespace.clone(), change.name.clone());
        if change.object_json.len() < MIN_POLICY_BYTES {
            self.0.remove(&key);
        } else if let Some(old) = self.0.insert(key, change.object_json.clone()) {
            let patch = cache.patch(&old, &change.object_json);
            if patch.len() < change.object_json.len() {
                let AssignmentChange { namespace, name, uid, revision, .. } = change;
                let policy = PolicyPatch { namespace, name, uid, revision, patch };
                return Content::PolicyPatch(policy).into();
            }
        }
        change.into()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_feed::FeedCache;
    use kontiki_state::Key;

    use super::*;
    use crate::assignment::removal;

    fn policy(peers: std::ops::Range<u32>) -> AssignmentChange {
        let mut change = removal(&Key::new(NETWORK_POLICIES, "default", "db"), "", 1);
        if !peers.is_empty() {
            let peers: Vec<u32> = peers.collect();
            change.object_json = serde_json::to_vec(&peers).unwrap().into();
        }
        change
    }

    #[test]
    fn node_rebuilds_each_version_of_a_policy() {
        let cache = PatchCache::default();
        let mut patcher = Patcher::default();
        let mut node = FeedCache::default();
        for (peers, is_patch) in [
            (0..1000, false),
            (1..1001, true),
            (1..1001, true),
            (0..0, false),
            (0..1000, false),
            (0..3, false),
        ] {
            let whole = policy(peers);
            let sent = patcher.shrink(whole.clone(), &cache);
            let is_small_patch =
                matches!(&sent.content, Some(Content::PolicyPatch(it)) if it.patch.len() < 64);
            assert_eq!((is_small_patch, sent.object().is_none()), (is_patch, is_patch));
            assert_eq!(node.apply(false, vec![sent]).unwrap().objects, [whole]);
        }
    }

    #[test]
    fn patches_are_shared_within_the_limit() {
        let cache = PatchCache::default();
        let old = policy(0..1000).object_json;
        let new = policy(1..1000).object_json;
        let [first, second] = [(); 2].map(|()| cache.patch(&old, &new));
        assert_eq!(first.as_ptr(), second.as_ptr());
        let huge = Bytes::from(vec![b','; CACHE_BYTES]);
        cache.patch(&huge, &huge);
        assert_eq!(cache.0.lock().n_bytes, 0);
    }
}
