//! Divides routes and certificates into buckets by their names, and keeps a digest of each bucket.
//!
//! A node that reconnects names its digests, and gets only the buckets that differ. A revision
//! would not do as its position: routes are derived from several objects, and each replica derives
//! them at other revisions, so one replica may never see a state that another has sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_feed::{compress, digest};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{
    BucketDigest, Change, KeptRoutes, RouteObject, RouteObjects, RouteUpdate,
};
use kontiki_proto::node::AssignmentChange;
use kontiki_routes::CERTIFICATES;
use prost::Message as _;

use crate::assignment::{MAX_CHANGE_BYTES, UNCOMPRESSED_PART_BYTES};

/// Routes and certificates have separate buckets, because routes are smaller and change more often.
const BUCKETS_PER_RESOURCE: u32 = 128;
const N_BUCKETS: u32 = 2 * BUCKETS_PER_RESOURCE;
/// The digest of a bucket without objects.
const EMPTY_DIGEST: u64 = 0;

/// Resource, namespace and name.
type Name = [String; 3];

pub(super) struct Buckets {
    buckets: Vec<Bucket>,
    /// Counts the calls of [`Self::apply`] that have changed something.
    version: u64,
    /// The latest state of each object that has changed since the last batch.
    pending: BTreeMap<Name, AssignmentChange>,
    /// The objects that fit into no message. Nodes lose their previous versions too, because a new
    /// version may restrict access.
    oversized: BTreeMap<Name, AssignmentChange>,
}

#[derive(Default)]
struct Bucket {
    /// Each object with its digest.
    objects: BTreeMap<Name, (AssignmentChange, u64)>,
    digest: u64,
    /// The updates that replace a node's copy of this bucket. They are encoded when the first
    /// session needs them.
    encoded: Option<Vec<Change>>,
}

/// The changes of one round, in both forms. They carry whole states, so they also fit a node that
/// has connected during the round.
pub(crate) struct Batch {
    pub(super) version: u64,
    pub(super) updates: Vec<Change>,
    /// The same changes as whole objects, removals first.
    pub(super) objects: Vec<AssignmentChange>,
    pub(super) oversized: Vec<AssignmentChange>,
}

impl Default for Buckets {
    fn default() -> Self {
        Self {
            buckets: (0..N_BUCKETS).map(|_| Bucket::default()).collect(),
            version: 0,
            pending: BTreeMap::new(),
            oversized: BTreeMap::new(),
        }
    }
}

impl Buckets {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn apply(&mut self, changes: Vec<AssignmentChange>) {
        let mut changed_buckets = BTreeSet::new();
        for mut change in changes {
            let name = [change.resource.clone(), change.namespace.clone(), change.name.clone()];
            self.oversized.remove(&name);
            if change.encoded_len() > MAX_CHANGE_BYTES {
                self.oversized.insert(name.clone(), change.clone());
                change.object_json = Bytes::new();
            }
            let idx = bucket_of(&change) as usize;
            let objects = &mut self.buckets[idx].objects;
            if change.object_json.is_empty() {
                objects.remove(&name);
            } else {
                objects.insert(name.clone(), (change.clone(), digest::of_object(&change)));
            }
            changed_buckets.insert(idx);
            self.pending.insert(name, change);
        }
        self.version += u64::from(!changed_buckets.is_empty());
        for idx in changed_buckets {
            self.buckets[idx].note_change();
        }
    }

    /// Encodes the changes since the last batch; `None` if there are none.
    pub(super) fn take_batch(&mut self) -> Option<Batch> {
        if self.pending.is_empty() {
            return None;
        }
        let pending = std::mem::take(&mut self.pending);
        let oversized = pending.keys().filter_map(|name| self.oversized.get(name));
        let oversized = oversized.cloned().collect();
        let mut objects: Vec<AssignmentChange> = pending.into_values().collect();
        objects.sort_by_key(|change| !change.object_json.is_empty());
        let changed_buckets: BTreeSet<u32> = objects.iter().map(bucket_of).collect();
        let digests = changed_buckets
            .into_iter()
            .map(|bucket| BucketDigest { bucket, digest: self.buckets[bucket as usize].digest });
        let updates = encode(Vec::new(), objects.iter(), digests.collect());
        Some(Batch { version: self.version, updates, objects, oversized })
    }

    /// Forgets the changes since the last batch, for when no session needs them.
    pub(super) fn skip_batch(&mut self) {
        self.pending.clear();
    }

    /// The part of a complete assignment for a node whose buckets have the digests `known`.
    pub(super) fn updates_since(&mut self, known: &[u64]) -> Vec<Change> {
        // A replica of another release may have used more buckets, which no update here would
        // reset.
        let known = if known.len() <= self.buckets.len() { known } else { &[] };
        let mut updates = Vec::new();
        if !known.is_empty() {
            updates.push(Content::KeptRoutes(KeptRoutes {}).into());
        }
        for (idx, bucket) in (0..).zip(&mut self.buckets) {
            if known.get(idx as usize).copied().unwrap_or(EMPTY_DIGEST) != bucket.digest {
                updates.extend_from_slice(bucket.encoded(idx));
            }
        }
        updates
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &AssignmentChange> {
        self.buckets.iter().flat_map(|bucket| bucket.objects.values()).map(|(object, _)| object)
    }

    pub(super) fn oversized(&self) -> impl Iterator<Item = &AssignmentChange> {
        self.oversized.values()
    }
}

impl Bucket {
    fn note_change(&mut self) {
        let digests = self.objects.values().map(|(_, digest)| digest.to_le_bytes());
        self.digest =
            if self.objects.is_empty() { EMPTY_DIGEST } else { digest::of_fields(digests) };
        self.encoded = None;
    }

    fn encoded(&mut self, idx: u32) -> &[Change] {
        self.encoded.get_or_insert_with(|| {
            let objects = self.objects.values().map(|(object, _)| object);
            encode(vec![idx], objects, vec![BucketDigest { bucket: idx, digest: self.digest }])
        })
    }
}

fn bucket_of(object: &AssignmentChange) -> u32 {
    let first = if object.resource == CERTIFICATES.as_str() { BUCKETS_PER_RESOURCE } else { 0 };
    let hash = digest::of_fields([&object.namespace, &object.name]);
    first + (hash % u64::from(BUCKETS_PER_RESOURCE)) as u32
}

/// Compresses objects into updates. The first update has the resets, and the last has the digests.
/// Only an update with a single object can exceed [`UNCOMPRESSED_PART_BYTES`].
fn encode<'a>(
    mut reset_buckets: Vec<u32>,
    objects: impl Iterator<Item = &'a AssignmentChange>,
    digests: Vec<BucketDigest>,
) -> Vec<Change> {
    let mut update = |part: &RouteObjects, digests| {
        let reset_buckets = std::mem::take(&mut reset_buckets);
        let objects = compress(&part.encode_to_vec());
        Change::from(Content::RouteUpdate(RouteUpdate { reset_buckets, objects, digests }))
    };
    let mut updates = Vec::new();
    let mut part = RouteObjects::default();
    let mut n_bytes = 0;
    for change in objects {
        let object = RouteObject { bucket: bucket_of(change), change: Some(change.clone()) };
        if n_bytes > 0 && n_bytes + object.encoded_len() > UNCOMPRESSED_PART_BYTES {
            updates.push(update(&std::mem::take(&mut part), Vec::new()));
            n_bytes = 0;
        }
        n_bytes += object.encoded_len();
        part.objects.push(object);
    }
    updates.push(update(&part, digests));
    updates
}
