//! The assignment of a node: its pods and the objects that they need. It is computed from a snapshot, and only differences
//! are sent. This is level-triggered, so the next snapshot makes up for any missed change.

pub(crate) mod feed;
pub(crate) mod ingress;
pub(crate) mod network_policies;
pub(crate) mod old_agents;
mod probed;
pub(crate) mod references;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_apimachinery::volumes::{claim_volume_name, is_reserved_for};
use kontiki_base::resources::{
    NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, ResourceId, SECRETS,
};
use kontiki_proto::node::{Assignment, AssignmentChange};
use kontiki_state::{Interest, Key, Object, Revision, Snapshot, Store, Subscription, Waker};
use serde_json::json;
use tokio::sync::Notify;

use crate::assignment::references::{ReferenceCache, References};

/// The size limit of one assignment message, well below gRPC's.
pub(crate) const MESSAGE_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 2;

/// A store waker that notifies `changed`.
pub(crate) fn waker(changed: &Arc<Notify>) -> Waker {
    let changed = Arc::clone(changed);
    Arc::new(move || changed.notify_one())
}

/// Subscribes to whole resources. The `Notify` fires on each change for as long as the subscriptions live.
pub(crate) fn subscribe_all<const N: usize>(
    store: &Store,
    resources: [&ResourceId; N],
) -> (Arc<Notify>, [Subscription; N]) {
    let changed = Arc::new(Notify::new());
    let subscriptions =
        resources.map(|resource| store.subscribe(&Interest::resource(resource), waker(&changed)));
    (changed, subscriptions)
}

/// The pods of a node, the objects that they refer to, and their namespaces.
pub(crate) fn node_objects(
    snapshot: &Snapshot,
    node: &str,
    cache: &mut ReferenceCache,
) -> BTreeMap<Key, Arc<Object>> {
    let mut desired = BTreeMap::new();
    for pod in snapshot.by_field(PODS, "spec.nodeName", node) {
        let namespace = Key::new(NAMESPACES, "", Arc::clone(&pod.key.namespace));
        let references = cache.get(&pod);
        for key in references.0.iter().chain([&namespace]) {
            if let Some(object) = snapshot.get(key) {
                desired.insert(key.clone(), object);
            }
        }
        for volume in bound_volumes(snapshot, &references) {
            for key in secrets_of(&volume) {
                desired.extend(snapshot.get(&key).map(|secret| (key, secret)));
            }
            desired.insert(volume.key.clone(), volume);
        }
        desired.insert(pod.key.clone(), pod);
    }
    cache.retain(|pod| desired.contains_key(pod));
    // Local volumes are included even if no pod uses them, because the agent deletes those that are not listed.
    for volume in snapshot.by_field(PERSISTENT_VOLUMES, "spec.nodeName", node) {
        desired.insert(volume.key.clone(), volume);
    }
    desired
}

/// The referenced claims, each with the key of its volume.
fn claims(
    snapshot: &Snapshot,
    references: &References,
) -> impl Iterator<Item = (Arc<PersistentVolumeClaim>, Key)> {
    references
        .0
        .iter()
        .filter(|key| key.resource == PERSISTENT_VOLUME_CLAIMS)
        .filter_map(|key| {
            let claim = snapshot.get(key)?.typed::<PersistentVolumeClaim>().ok()?;
            let volume = Key::new(PERSISTENT_VOLUMES, "", claim_volume_name(&claim));
            (!volume.name.is_empty()).then_some((claim, volume))
        })
}

/// The volumes that are bound to the referenced claims. A claim can name any volume, so the binding is checked in both
/// directions: the node must not get another claim's volume and its secrets.
fn bound_volumes(snapshot: &Snapshot, references: &References) -> Vec<Arc<Object>> {
    let volume = |(claim, key): (Arc<PersistentVolumeClaim>, Key)| {
        let found = snapshot.get(&key)?;
        let volume = found.typed::<PersistentVolume>().ok()?;
        is_reserved_for(&volume, &claim).then_some(found)
    };
    claims(snapshot, references).filter_map(volume).collect()
}

/// The secrets that a volume's driver needs on a node.
fn secrets_of(volume: &Object) -> Vec<Key> {
    let value = volume.value();
    ["nodeStageSecretRef", "nodePublishSecretRef"]
        .into_iter()
        .filter_map(|field| {
            let secret = &value["spec"]["csi"][field];
            let (namespace, name) = (secret["namespace"].as_str()?, secret["name"].as_str()?);
            Some(Key::new(SECRETS, namespace, name))
        })
        .collect()
}

/// The keys of all objects that the pods of a node refer to, including those that do not exist yet.
pub(crate) fn referenced_keys(
    snapshot: &Snapshot,
    node: &str,
    cache: &mut ReferenceCache,
) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    for pod in snapshot.by_field(PODS, "spec.nodeName", node) {
        let references = cache.get(&pod);
        keys.extend(references.0.iter().cloned());
        keys.extend(claims(snapshot, &references).map(|(_, volume)| volume));
        for volume in bound_volumes(snapshot, &references) {
            keys.extend(secrets_of(&volume));
        }
    }
    keys
}

/// The labels and taints of a node as JSON. The agent admits pods against them.
struct LabelsAndTaints(Bytes);

fn labels_and_taints(node: &Object) -> Bytes {
    let Ok(cached) = node.project(|node| {
        let node = node.value();
        let [labels, taints] = ["/metadata/labels", "/spec/taints"].map(|path| node.pointer(path));
        let json = json!({"metadata": {"labels": labels}, "spec": {"taints": taints}});
        Ok::<_, Infallible>(LabelsAndTaints(json.to_string().into()))
    });
    cached.0.clone()
}

/// The node-specific objects that an agent has been sent.
#[derive(Default)]
pub(crate) struct SentObjects {
    objects: BTreeMap<Key, Revision>,
    labels_and_taints: Bytes,
}

impl SentObjects {
    /// The node's labels and taints, if they have changed since they were last sent.
    pub(crate) fn diff_node(
        &mut self,
        snapshot: &Snapshot,
        node: &str,
    ) -> Option<AssignmentChange> {
        let node = snapshot.find(NODES, "", node)?;
        let json = labels_and_taints(&node);
        if self.labels_and_taints == json {
            return None;
        }
        self.labels_and_taints = json.clone();
        let mut change = change(&node, json);
        change.resource = OWN_NODE_RESOURCE.to_string();
        Some(change)
    }

    /// Records `desired` as sent and returns the changes that lead to it, removals first.
    pub(crate) fn diff(
        &mut self,
        desired: &BTreeMap<Key, Arc<Object>>,
        revision: Revision,
    ) -> Vec<AssignmentChange> {
        let mut changes = removals(self.objects.keys(), desired, revision);
        self.objects.retain(|key, _| desired.contains_key(key));
        for (key, object) in desired {
            if self.objects.insert(key.clone(), object.revision) != Some(object.revision) {
                changes.push(change(object, object.json_without_managed_fields()));
            }
        }
        changes
    }
}

/// The change that creates or updates an object.
pub(crate) fn change(object: &Object, object_json: Bytes) -> AssignmentChange {
    let mut change = removal(&object.key, &object.header.uid, object.revision);
    change.object_json = object_json;
    change
}

/// Removals for the `sent` keys that are no longer desired.
pub(crate) fn removals<'a, T>(
    sent: impl Iterator<Item = &'a Key>,
    desired: &BTreeMap<Key, T>,
    revision: Revision,
) -> Vec<AssignmentChange> {
    let stale = sent.filter(|key| !desired.contains_key(*key));
    stale.map(|key| removal(key, "", revision)).collect()
}

/// The change that removes an object from a node.
pub(crate) fn removal(key: &Key, uid: &str, revision: Revision) -> AssignmentChange {
    AssignmentChange {
        resource: key.resource.to_string(),
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid: uid.to_owned(),
        revision,
        object_json: Bytes::new(),
    }
}

/// Splits an assignment into messages of limited size. Only the first message of a complete assignment is marked as complete,
/// and all except the last one are marked as continued.
pub(crate) fn messages(
    changes: Vec<AssignmentChange>,
    complete: bool,
    sequence: &mut u64,
) -> Vec<Assignment> {
    let mut messages = Vec::new();
    let mut current = Assignment {
        complete,
        ..Assignment::default()
    };
    let mut size_bytes = 0;
    for change in changes {
        let change_bytes = change.object_json.len() + change.name.len() + 256;
        if size_bytes + change_bytes > MESSAGE_BYTES && !current.changes.is_empty() {
            messages.push(std::mem::take(&mut current));
            size_bytes = 0;
        }
        size_bytes += change_bytes;
        current.changes.push(change);
    }
    if current.complete || !current.changes.is_empty() {
        messages.push(current);
    }
    let n_messages = messages.len();
    for (idx, assignment) in messages.iter_mut().enumerate() {
        *sequence += 1;
        assignment.sequence = *sequence;
        assignment.more = complete && idx + 1 < n_messages;
    }
    messages
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::SERVICES;

    use super::*;

    #[test]
    fn large_assignments_are_split_and_numbered() {
        let key = Key::new(SERVICES, "default", "web");
        let mut big = removal(&key, "u", 1);
        big.object_json = Bytes::from(vec![b' '; MESSAGE_BYTES / 2]);
        let mut sequence = 4;
        let sent = messages(vec![big; 3], true, &mut sequence);
        let shape = |a: &Assignment| (a.sequence, a.complete, a.more, a.changes.len());
        assert_eq!(sent.len(), 3);
        assert_eq!(shape(&sent[0]), (5, true, true, 1));
        assert_eq!(shape(&sent[1]), (6, false, true, 1));
        assert_eq!(shape(&sent[2]), (7, false, false, 1));
        assert_eq!(messages(vec![], true, &mut sequence).len(), 1);
        assert!(messages(vec![], false, &mut sequence).is_empty());
    }
}
