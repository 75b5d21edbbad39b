//! Fuzzes the code with which a node reads the feed, which is the stream of changes to Services,
//! EndpointSlices, Nodes and NetworkPolicies that the control plane sends. A panic in that code
//! would crash the agents of all nodes at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::fuzz;
use kontiki_base::resources::{ENDPOINT_SLICES, NETWORK_POLICIES, ResourceId};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{
    Assignment, BucketDigest, Change, KeptRoutes, PolicyPatch, RouteObject, RouteObjects,
    RouteUpdate,
};
use kontiki_proto::node::{AssignmentChange, FeedObject, FeedPosition, FeedSlice, FeedUpdate};
use prost::Message as _;

use super::*;

const ROUNDS: u64 = 5000;

const SLICE: &str = r#"{"metadata": {"labels": {"kubernetes.io/service-name": "web"}},
    "addressType": "IPv4", "ports": [{"name": "http", "port": 80, "protocol": "UDP"}],
    "endpoints": [{"addresses": ["10.0.0.1", "fd00::1"], "conditions": {"ready": false}},
    {"addresses": ["10.0.0.1"], "hostname": "a", "hints": {"forZones": [{"name": "z"}]}}]}"#;

/// The state that an agent builds from the changes that its `FeedCache` passes on.
#[derive(Debug, Default, PartialEq)]
struct Known {
    objects: BTreeMap<[String; 3], Bytes>,
    slices: BTreeMap<(String, String), Option<Arc<CompactSlice>>>,
}

impl Known {
    fn with(mut self, changed: ChangedObjects) -> Self {
        let objects = changed.objects.into_iter();
        self.objects
            .extend(objects.map(|it| ([it.resource, it.namespace, it.name], it.object_json)));
        self.slices.extend(changed.slices);
        self.objects.retain(|_, json| !json.is_empty());
        self.slices.retain(|_, slice| slice.is_some());
        self
    }
}

/// An update that carries a whole EndpointSlice.
fn slice_update(slice: CompactSlice) -> FeedUpdate {
    let header = Some(slice.header);
    let endpoints = slice.endpoints.into_values().collect();
    let slice = FeedSlice { name: "web-1".into(), header, endpoints, ..FeedSlice::default() };
    let position = Some(FeedPosition { epoch: 1, revision: 2 });
    FeedUpdate { slices: vec![slice], position, ..FeedUpdate::default() }
}

/// Encoded updates: one that adds objects, and others that change and remove them.
fn updates() -> [Vec<u8>; 3] {
    let object = |json: &'static str| {
        vec![FeedObject { name: "web".into(), json: json.into(), ..FeedObject::default() }]
    };
    let first = slice_update(CompactSlice::from_json("", "web-1", SLICE.as_bytes()));
    let of_slice = |deleted, endpoints| FeedUpdate {
        slices: vec![FeedSlice {
            name: "web-1".into(),
            deleted,
            endpoints,
            ..FeedSlice::default()
        }],
        position: Some(FeedPosition { epoch: 1, revision: 3 }),
        ..FeedUpdate::default()
    };
    [
        FeedUpdate { services: object("{}"), nodes: object("{}"), ..first },
        of_slice(false, vec![removed_endpoint(([10, 0, 0, 1].into(), 1))]),
        FeedUpdate { services: object(""), ..of_slice(true, Vec::new()) },
    ]
    .map(|update| update.encode_to_vec())
}

fn plain(update: &[u8]) -> Vec<Change> {
    vec![Content::FeedUpdate(Bytes::copy_from_slice(update)).into()]
}

fn whole(resource: &ResourceId, json: &[u8]) -> Vec<Change> {
    let resource = resource.to_string();
    let object_json = Bytes::copy_from_slice(json);
    let name = "web-1".into();
    vec![AssignmentChange { resource, name, object_json, ..AssignmentChange::default() }.into()]
}

/// Applies the update `first`, and then `changes`. Returns the agent's resulting state, or `None`
/// if the cache has rejected the changes.
fn read(first: &[u8], changes: Vec<Change>) -> Option<Known> {
    let mut cache = FeedCache::default();
    let known = Known::default().with(cache.apply(true, plain(first)).unwrap());
    let changed = cache.apply(false, changes);
    assert!(changed.is_ok() || cache.request().position.is_none());
    Some(known.with(changed.ok()?))
}

#[test]
fn damaged_update_is_rejected_or_leaves_the_state_of_a_resume() {
    let corpus = updates();
    fuzz::run(&corpus, fuzz::BYTES, ROUNDS, |input| {
        let known = read(&corpus[0], plain(input));
        let compressed = Content::CompressedFeedUpdate(compress(input));
        assert_eq!(read(&corpus[0], vec![compressed.into()]), known);
        let changes = [plain(&corpus[0]), plain(input)].concat();
        let mut cache = FeedCache::default();
        let mut tracker = ProgressTracker::default();
        let observed =
            tracker.observe(&Assignment { changes: changes.clone(), ..Assignment::default() });
        let Some(known) = known else {
            return;
        };
        let resumed = Known::default().with(cache.apply(true, changes).unwrap());
        assert!(observed.is_ok() && tracker.request() == cache.request());
        // `known` comes from applying the updates one by one, and `resumed` from applying them
        // together. They may differ in two cases: the cache delays an update that has no position,
        // and it does not report the objects that a reset removes.
        let update = FeedUpdate::decode(input).unwrap();
        if update.position.is_some() && !update.reset {
            assert_eq!(known, resumed);
        }
    });
}

#[test]
fn damaged_compressed_update_is_rejected_or_read_like_its_content() {
    let updates = updates();
    fuzz::run(&updates.each_ref().map(|it| compress(it)), fuzz::BYTES, ROUNDS, |input| {
        let change = Change::from(Content::CompressedFeedUpdate(Bytes::copy_from_slice(input)));
        let content = compression::update_in(&change).ok().flatten();
        let expected = content.and_then(|update| read(&updates[0], plain(&update)));
        assert_eq!(read(&updates[0], vec![change]), expected);
    });
}

/// Applies an update of routes to a node that has the route `web`. Unless the node rejects the
/// update, a resume must give the same state.
fn check_route_update(first: &RouteUpdate, update: RouteUpdate) {
    let carrying = |update| vec![Change::from(Content::RouteUpdate(update))];
    let mut cache = FeedCache::default();
    let known = Known::default().with(cache.apply(true, carrying(first.clone())).unwrap());
    let Ok(changed) = cache.apply(false, carrying(update)) else {
        assert!(cache.digests().route_buckets.is_empty());
        return;
    };
    let known = known.with(changed);
    let kept = cache.apply(true, vec![Content::KeptRoutes(KeptRoutes {}).into()]).unwrap();
    // A damaged update may put an object into a second bucket, and the other copy then remains.
    let resumed = Known::default().with(kept);
    assert!(known.objects.keys().all(|key| resumed.objects.contains_key(key)));
}

#[test]
fn damaged_route_update_is_rejected_or_can_be_resumed() {
    let object_json = Bytes::from("{}");
    let change = AssignmentChange { name: "web".into(), object_json, ..Default::default() };
    let objects = RouteObjects { objects: vec![RouteObject { bucket: 3, change: Some(change) }] };
    let objects = objects.encode_to_vec();
    let first = RouteUpdate {
        reset_buckets: vec![3],
        objects: compress(&objects),
        digests: vec![BucketDigest { bucket: 3, digest: 7 }],
    };
    fuzz::run(&[objects], fuzz::BYTES, ROUNDS, |input| {
        check_route_update(&first, RouteUpdate { objects: compress(input), ..first.clone() });
    });
    fuzz::run(&[first.encode_to_vec()], fuzz::BYTES, ROUNDS, |input| {
        if let Ok(update) = RouteUpdate::decode(input) {
            check_route_update(&first, update);
        }
    });
}

#[test]
fn damaged_patch_adds_no_more_than_its_own_size() {
    let old = br#"{"peers":["10.0.0.1","10.0.0.2","10.0.0.3"],"ports":[80]}"#;
    let new = br#"{"peers":["10.0.0.1","10.0.0.3","10.0.0.4"],"ports":[80,81]}"#;
    fuzz::run(&[patch::diff(old, new).encode_to_vec()], fuzz::BYTES, ROUNDS, |input| {
        let patch = Bytes::copy_from_slice(input);
        let patch = PolicyPatch { name: "web-1".into(), patch, ..PolicyPatch::default() };
        let changes = [whole(NETWORK_POLICIES, old), vec![Content::PolicyPatch(patch).into()]];
        let policies = read(&[], changes.concat()).unwrap_or_default().objects;
        assert!(policies.values().all(|json| json.len() <= old.len() + input.len()));
    });
}

#[test]
fn damaged_slice_is_the_same_in_json_and_in_the_compact_feed() {
    let tokens = ["\"10.0.0.1\",", "\"::\",", "null", "{", "}", "[", "]", ",", "\""];
    fuzz::run(&[SLICE], &tokens, ROUNDS, |json| {
        // Empty JSON stands for a removal, so it is skipped.
        if !json.is_empty() {
            let update = slice_update(CompactSlice::from_json("", "web-1", json)).encode_to_vec();
            let known = read(&[], whole(ENDPOINT_SLICES, json)).unwrap();
            assert_eq!(read(&[], plain(&update)), Some(known));
        }
    });
}
