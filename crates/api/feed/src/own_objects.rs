//! Remembers the objects that are assigned to this node alone, so that a replica can patch them or
//! leave out their JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_base::resources::{
    ENDPOINT_SLICES, INGRESS_CERTIFICATES, INGRESS_ROUTES, NETWORK_POLICIES, NODES, ResourceId,
    SERVICES,
};
use kontiki_proto::node::AssignmentChange;

use crate::digest;

/// Older replicas send these as whole objects. Newer ones resume them in other ways.
const SHARED_RESOURCES: [&ResourceId; 5] =
    [SERVICES, ENDPOINT_SLICES, NODES, INGRESS_ROUTES, INGRESS_CERTIFICATES];

/// Resource, namespace and name.
pub(crate) type Key = [String; 3];

pub(crate) fn key_of(object: &AssignmentChange) -> Key {
    [object.resource.clone(), object.namespace.clone(), object.name.clone()]
}

/// All NetworkPolicies, and the other objects that are large enough to be worth a digest. The JSON
/// is shared with the rest of the agent.
#[derive(Debug, Default)]
pub(crate) struct OwnObjects(BTreeMap<Key, AssignmentChange>);

impl OwnObjects {
    /// Records a whole object or a removal.
    pub(crate) fn record(&mut self, object: &AssignmentChange) {
        if SHARED_RESOURCES.iter().any(|resource| object.resource == resource.as_str()) {
            return;
        }
        let is_policy = object.resource == NETWORK_POLICIES.as_str();
        let min_bytes = if is_policy { 1 } else { digest::MIN_OBJECT_BYTES };
        if object.object_json.len() >= min_bytes {
            self.0.insert(key_of(object), object.clone());
        } else {
            self.0.remove(&key_of(object));
        }
    }

    /// The recorded JSON of the object with the same resource, namespace and name.
    pub(crate) fn json(&self, object: &AssignmentChange) -> Option<&Bytes> {
        self.0.get(&key_of(object)).map(|recorded| &recorded.object_json)
    }

    pub(crate) fn digests(&self) -> Vec<u64> {
        let large = self.0.values().filter(|it| it.object_json.len() >= digest::MIN_OBJECT_BYTES);
        large.take(digest::MAX_OBJECTS).map(digest::of_object).collect()
    }
}
