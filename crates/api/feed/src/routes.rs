//! Keeps a node's routes and certificates in the buckets in which the replica sends them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_internal_proto::node::{BucketDigest, RouteObject, RouteObjects, RouteUpdate};
use kontiki_proto::node::AssignmentChange;
use prost::Message as _;

use crate::Error;
use crate::compression::decompress;
use crate::own_objects::{Key, key_of};

/// Limits the digests in a Hello. Replicas use far fewer buckets.
pub(crate) const MAX_BUCKETS: u32 = 16_384;

/// The digest of each bucket, by its index.
#[derive(Debug, Clone, Default)]
pub(crate) struct BucketDigests(Vec<u64>);

impl BucketDigests {
    pub(crate) fn apply(&mut self, digests: &[BucketDigest]) -> Result<(), Error> {
        for &BucketDigest { bucket, digest } in digests {
            if bucket >= MAX_BUCKETS {
                return Err(Error::UnknownBucket(bucket));
            }
            let idx = bucket as usize;
            if idx >= self.0.len() {
                self.0.resize(idx + 1, 0);
            }
            self.0[idx] = digest;
        }
        Ok(())
    }

    pub(crate) fn to_vec(&self) -> Vec<u64> {
        self.0.clone()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    buckets: BTreeMap<u32, BTreeMap<Key, AssignmentChange>>,
    pub(crate) digests: BucketDigests,
    /// The updates that wait for one with digests. Routes that replace each other thus take effect
    /// together, and `digests` always describe `buckets`.
    held_back: Vec<RouteUpdate>,
}

impl RouteCache {
    /// Applies an update, and adds the resulting changes to `changed`.
    pub(crate) fn apply(
        &mut self,
        update: RouteUpdate,
        changed: &mut Vec<AssignmentChange>,
    ) -> Result<(), Error> {
        let is_last = !update.digests.is_empty();
        self.held_back.push(update);
        if is_last {
            for update in std::mem::take(&mut self.held_back) {
                self.apply_now(&update, changed)?;
            }
        }
        Ok(())
    }

    /// Drops the updates whose end the previous session has not delivered.
    pub(crate) fn resumed(self) -> Self {
        Self { held_back: Vec::new(), ..self }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &AssignmentChange> {
        self.buckets.values().flat_map(BTreeMap::values)
    }

    fn apply_now(
        &mut self,
        update: &RouteUpdate,
        changed: &mut Vec<AssignmentChange>,
    ) -> Result<(), Error> {
        for bucket in &update.reset_buckets {
            let dropped = self.buckets.remove(bucket).unwrap_or_default().into_values();
            changed.extend(dropped.map(|it| AssignmentChange { object_json: Bytes::new(), ..it }));
        }
        let encoded = decompress(&update.objects).ok_or(Error::Corrupt)?;
        // Decoding from a slice copies each JSON, so that no object keeps the whole update alive.
        for RouteObject { bucket, change } in RouteObjects::decode(encoded.as_slice())?.objects {
            let change = change.unwrap_or_default();
            let objects = self.buckets.entry(bucket).or_default();
            if change.object_json.is_empty() {
                objects.remove(&key_of(&change));
            } else {
                objects.insert(key_of(&change), change.clone());
            }
            changed.push(change);
        }
        self.digests.apply(&update.digests)
    }
}
