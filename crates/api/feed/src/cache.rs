//! Keeps the content of the compact feed, and turns its updates and patches into the new states of
//! objects. The rest of the agent therefore handles only one form, whichever form the replica
//! sends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::resources::{ENDPOINT_SLICES, NETWORK_POLICIES, NODES, ResourceId, SERVICES};
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::{CachedDigests, Change, FeedRequest, PolicyPatch};
use kontiki_proto::node::{
    AssignmentChange, FeedObject, FeedPatch, FeedPosition, FeedSlice, FeedUpdate,
};
use prost::Message as _;

use crate::compression::update_in;
use crate::own_objects::OwnObjects;
use crate::routes::RouteCache;
use crate::{CompactSlice, Error, patch};

/// Namespace and name.
type Name = (String, String);

/// The part of the feed that a node has received. Keep the cache from one session to the next.
#[derive(Debug, Default)]
pub struct FeedCache {
    shared: SharedObjects,
    own: OwnObjects,
    routes: RouteCache,
}

/// The objects that an assignment creates, updates or removes.
#[derive(Debug, Default)]
pub struct ChangedObjects {
    /// All objects but EndpointSlices, in JSON.
    pub objects: Vec<AssignmentChange>,
    /// EndpointSlices with their namespace and name; `None` for a removal.
    pub slices: Vec<(Name, Option<Arc<CompactSlice>>)>,
}

/// The objects that every node gets.
#[derive(Debug, Default)]
struct SharedObjects {
    position: Option<FeedPosition>,
    services: BTreeMap<Name, Bytes>,
    nodes: BTreeMap<Name, Bytes>,
    /// A slice that has been passed on is copied before it is changed.
    slices: BTreeMap<Name, Arc<CompactSlice>>,
    /// Changes are held back until a position arrives. Before that, the state may be inconsistent:
    /// for example, two Services could seem to have the same port.
    pending: PendingChanges,
}

/// The names of the objects that have changed, but have not been passed on yet.
#[derive(Debug, Default)]
struct PendingChanges {
    services: BTreeSet<Name>,
    nodes: BTreeSet<Name>,
    slices: BTreeSet<Name>,
}

impl FeedCache {
    /// The request with which the next session resumes the feed.
    pub fn request(&self) -> FeedRequest {
        FeedRequest { position: self.shared.position, accepts_compression: true }
    }

    /// The digests with which the next session resumes the routes and the node's own objects.
    pub fn digests(&self) -> CachedDigests {
        CachedDigests { route_buckets: self.routes.digests.to_vec(), objects: self.own.digests() }
    }

    /// Applies an assignment. The parts of a complete one must have been joined; its result
    /// contains all objects, even after a resume. An error empties the cache.
    pub fn apply(&mut self, complete: bool, changes: Vec<Change>) -> Result<ChangedObjects, Error> {
        let changed = self.try_apply(complete, changes);
        if changed.is_err() {
            *self = Self::default();
        }
        changed
    }

    fn try_apply(&mut self, complete: bool, changes: Vec<Change>) -> Result<ChangedObjects, Error> {
        // A complete assignment drops these, except for what it explicitly keeps.
        let mut previous_own = OwnObjects::default();
        let mut previous_routes = None;
        if complete {
            previous_own = std::mem::take(&mut self.own);
            previous_routes = Some(std::mem::take(&mut self.routes));
            // The replica sends whole objects instead of the compact feed.
            if !changes.iter().any(|it| matches!(it.content, Some(Content::FeedUpdate(_)))) {
                self.shared = SharedObjects::default();
            }
        }
        let mut changed = ChangedObjects::default();
        let mut changed_routes = Vec::new();
        let mut is_consistent = false;
        for change in changes {
            if let Some(update) = update_in(&change)? {
                let update = FeedUpdate::decode(update)?;
                is_consistent = update.position.is_some();
                self.shared.apply(update)?;
                continue;
            }
            let object = match change.content {
                Some(Content::Object(object)) => object,
                Some(Content::PolicyPatch(policy)) => self.patched_policy(policy)?,
                Some(Content::KeptObject(object)) => with_kept_json(object, &previous_own)?,
                Some(Content::KeptRoutes(_)) => {
                    if let Some(previous) = previous_routes.take() {
                        self.routes = previous.resumed();
                    }
                    continue;
                }
                Some(Content::RouteUpdate(update)) => {
                    self.routes.apply(update, &mut changed_routes)?;
                    continue;
                }
                // Unknown content of a newer replica.
                _ => continue,
            };
            self.own.record(&object);
            changed.push(object);
        }
        if complete {
            self.shared.pending = self.shared.everything();
            changed_routes = self.routes.objects().cloned().collect();
        }
        changed.objects.append(&mut changed_routes);
        if complete || is_consistent {
            self.shared.pass_on_pending(&mut changed);
        }
        Ok(changed)
    }

    fn patched_policy(&self, policy: PolicyPatch) -> Result<AssignmentChange, Error> {
        let edits = FeedPatch::decode(policy.patch)?;
        let object = object_change(NETWORK_POLICIES, (policy.namespace, policy.name), None);
        let Some(json) = self.own.json(&object).and_then(|old| patch::apply(old, &edits)) else {
            return Err(mismatch((object.namespace, object.name)));
        };
        let object_json = json.into();
        Ok(AssignmentChange { uid: policy.uid, revision: policy.revision, object_json, ..object })
    }
}

/// Completes an object that the replica has sent without its JSON.
fn with_kept_json(object: AssignmentChange, kept: &OwnObjects) -> Result<AssignmentChange, Error> {
    match kept.json(&object) {
        Some(json) => Ok(AssignmentChange { object_json: json.clone(), ..object }),
        None => Err(mismatch((object.namespace, object.name))),
    }
}

impl ChangedObjects {
    /// Adds a whole object or a removal.
    fn push(&mut self, object: AssignmentChange) {
        if object.resource == ENDPOINT_SLICES.as_str() {
            let AssignmentChange { namespace, name, object_json, .. } = object;
            let slice = (!object_json.is_empty())
                .then(|| Arc::new(CompactSlice::from_json(&namespace, &name, &object_json)));
            self.slices.push(((namespace, name), slice));
        } else {
            self.objects.push(object);
        }
    }
}

impl SharedObjects {
    fn apply(&mut self, update: FeedUpdate) -> Result<(), Error> {
        // A reset is part of a complete assignment, which needs no removals.
        if update.reset {
            *self = Self::default();
        }
        let pending = &mut self.pending;
        apply_objects(&mut self.services, update.services, &mut pending.services);
        apply_objects(&mut self.nodes, update.nodes, &mut pending.nodes);
        for slice in update.slices {
            let name = self.apply_slice(slice)?;
            self.pending.slices.insert(name);
        }
        self.position = update.position.or(self.position);
        Ok(())
    }

    fn apply_slice(&mut self, update: FeedSlice) -> Result<Name, Error> {
        let name = (update.namespace, update.name);
        if update.deleted {
            self.slices.remove(&name);
            return Ok(name);
        }
        if let Some(header) = update.header {
            let empty = CompactSlice { header, endpoints: BTreeMap::new() };
            self.slices.insert(name.clone(), Arc::new(empty));
        }
        let Some(slice) = self.slices.get_mut(&name) else {
            return Err(mismatch(name));
        };
        let slice = Arc::make_mut(slice);
        for endpoint in update.endpoints {
            slice.apply(endpoint);
        }
        Ok(name)
    }

    fn everything(&self) -> PendingChanges {
        PendingChanges {
            services: self.services.keys().cloned().collect(),
            nodes: self.nodes.keys().cloned().collect(),
            slices: self.slices.keys().cloned().collect(),
        }
    }

    fn pass_on_pending(&mut self, changed: &mut ChangedObjects) {
        let pending = std::mem::take(&mut self.pending);
        for name in pending.services {
            let json = self.services.get(&name).cloned();
            changed.objects.push(object_change(SERVICES, name, json));
        }
        for name in pending.nodes {
            let json = self.nodes.get(&name).cloned();
            changed.objects.push(object_change(NODES, name, json));
        }
        for name in pending.slices {
            let slice = self.slices.get(&name).cloned();
            changed.slices.push((name, slice));
        }
    }
}

fn apply_objects(
    objects: &mut BTreeMap<Name, Bytes>,
    updates: Vec<FeedObject>,
    pending: &mut BTreeSet<Name>,
) {
    for object in updates {
        let name = (object.namespace, object.name);
        set(objects, name.clone(), Bytes::copy_from_slice(&object.json));
        pending.insert(name);
    }
}

/// Stores an object, or removes it if `json` is empty.
fn set(objects: &mut BTreeMap<Name, Bytes>, name: Name, json: Bytes) {
    if json.is_empty() {
        objects.remove(&name);
    } else {
        objects.insert(name, json);
    }
}

/// Without a uid, a removal applies to whichever object has the name.
fn object_change(
    resource: &ResourceId,
    (namespace, name): Name,
    json: Option<Bytes>,
) -> AssignmentChange {
    AssignmentChange {
        resource: resource.to_string(),
        namespace,
        name,
        object_json: json.unwrap_or_default(),
        ..AssignmentChange::default()
    }
}

fn mismatch((namespace, name): Name) -> Error {
    Error::Mismatch { namespace, name }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use kontiki_proto::node::{FeedEndpoint, FeedSliceHeader};

    use super::*;

    fn carrying(update: &FeedUpdate) -> Vec<Change> {
        vec![Content::FeedUpdate(update.encode_to_vec().into()).into()]
    }

    fn cache_with_a_node() -> FeedCache {
        let node = FeedObject { name: "n1".into(), json: "{}".into(), ..FeedObject::default() };
        let update = FeedUpdate {
            reset: true,
            nodes: vec![node],
            position: Some(FeedPosition::default()),
            ..FeedUpdate::default()
        };
        let mut cache = FeedCache::default();
        assert_eq!(cache.apply(true, carrying(&update)).unwrap().objects.len(), 1);
        cache
    }

    #[test]
    fn objects_outlast_a_resume_but_not_a_server_without_the_feed() {
        let mut cache = cache_with_a_node();
        let resumed = cache.apply(true, carrying(&FeedUpdate::default()));
        assert_eq!(resumed.unwrap().objects[0].name, "n1");
        assert!(cache.request().position.is_some());
        assert!(cache.apply(true, Vec::new()).unwrap().objects.is_empty());
        assert_eq!(cache.request().position, None);
    }

    #[test]
    fn change_of_an_unknown_slice_prevents_a_resume() {
        let mut cache = cache_with_a_node();
        let update = FeedUpdate { slices: vec![FeedSlice::default()], ..FeedUpdate::default() };
        let outcome = cache.apply(false, carrying(&update));
        assert!(matches!(outcome, Err(Error::Mismatch { .. })));
        assert_eq!(cache.request().position, None);
    }

    #[test]
    fn kept_object_that_the_node_lacks_prevents_a_resume() {
        let mut cache = cache_with_a_node();
        let kept = Content::KeptObject(AssignmentChange::default());
        let outcome = cache.apply(true, vec![kept.into()]);
        assert!(matches!(outcome, Err(Error::Mismatch { .. })));
        assert_eq!(cache.request().position, None);
    }

    #[test]
    fn endpoints_are_held_back_until_a_position_arrives() {
        let mut cache = FeedCache::default();
        let mut add = |last: u8, header, position| {
            let address = vec![10, 0, 0, last].into();
            let endpoints = vec![FeedEndpoint { address, ..FeedEndpoint::default() }];
            let slices = vec![FeedSlice { header, endpoints, ..FeedSlice::default() }];
            let update = FeedUpdate { slices, position, ..FeedUpdate::default() };
            let mut changed = cache.apply(false, carrying(&update)).unwrap();
            changed.slices.pop().and_then(|(_, slice)| slice)
        };
        let position = Some(FeedPosition::default());
        let first = add(1, Some(FeedSliceHeader::default()), position).unwrap();
        assert_eq!(add(2, None, None), None);
        let last = add(3, None, position).unwrap();
        assert_eq!((first.endpoints.len(), last.endpoints.len()), (1, 3));
    }

    #[test]
    fn whole_slices_are_converted() {
        let name = || ("default".to_owned(), "web-1".to_owned());
        let json = r#"{"metadata": {"labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}]}"#;
        let changes = [Some(Bytes::from(json)), None]
            .map(|json| Change::from(object_change(ENDPOINT_SLICES, name(), json)));
        let changed = FeedCache::default().apply(false, changes.to_vec()).unwrap();
        assert!(changed.objects.is_empty());
        let slice = changed.slices[0].1.as_ref().unwrap();
        assert_eq!(slice.header.service, "web");
        assert!(slice.endpoints[&(IpAddr::from([10, 0, 0, 1]), 0)].ready);
        assert_eq!(changed.slices[1], (name(), None));
    }
}
