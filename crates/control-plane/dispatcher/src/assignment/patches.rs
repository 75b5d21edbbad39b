//! Sends a large NetworkPolicy as a patch of the version that the node has, so that a new peer does not cost each node the
//! addresses of all others.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki_base::resources::NETWORK_POLICIES;
use kontiki_feed::{PATCH_RESOURCE, patch};
use kontiki_proto::node::AssignmentChange;
use parking_lot::Mutex;
use prost::Message as _;

/// Smaller policies are sent whole.
const MIN_POLICY_BYTES: usize = 512;
/// The limit for the cached patches and the texts that they belong to.
const CACHE_BYTES: usize = 16 << 20;

/// The address and length of the old and of the new text. Sessions share the texts, so equal versions have equal addresses.
type Versions = [(usize, usize); 2];

/// Recent patches, which most sessions of a round have in common.
#[derive(Default)]
pub(crate) struct PatchCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    /// The old text, the new one and the patch. The texts are kept so that their addresses are not used again.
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
    /// Records the policies among `changes` as sent, and replaces each with a patch if that is smaller.
    pub(crate) fn shrink(&mut self, changes: &mut [AssignmentChange], cache: &PatchCache) {
        let is_policy = |it: &&mut AssignmentChange| it.resource == NETWORK_POLICIES.as_str();
        for change in changes.iter_mut().filter(is_policy) {
            let name = (change.namespace.clone(), change.name.clone());
            if change.object_json.len() < MIN_POLICY_BYTES {
                self.0.remove(&name);
            } else if let Some(old) = self.0.insert(name, change.object_json.clone()) {
                let patch = cache.patch(&old, &change.object_json);
                if patch.len() < change.object_json.len() {
                    change.resource = PATCH_RESOURCE.to_owned();
                    change.object_json = patch;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_feed::Mirror;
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
        let (cache, mut patcher, mut mirror) =
            (PatchCache::default(), Patcher::default(), Mirror::default());
        for (peers, is_patch) in [
            (0..1000, false),
            (1..1001, true),
            (1..1001, true),
            (0..0, false),
            (0..1000, false),
            (0..3, false),
        ] {
            let whole = vec![policy(peers)];
            let mut sent = whole.clone();
            patcher.shrink(&mut sent, &cache);
            assert_eq!(sent[0].resource == PATCH_RESOURCE, is_patch);
            assert!(!is_patch || sent[0].object_json.len() < 64);
            assert_eq!(mirror.expand(false, sent).unwrap(), whole);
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
