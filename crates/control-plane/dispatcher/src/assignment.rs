//! The assignment of a node: its pods and the objects that they need. It is computed from a
//! snapshot, and only differences are sent. This is level-triggered, so the next snapshot makes up
//! for any missed change.

pub(crate) mod feed;
pub(crate) mod ingress;
pub(crate) mod kept;
mod local_volumes;
pub(crate) mod network_policies;
pub(crate) mod node_settings;
pub(crate) mod old_agents;
pub(crate) mod patches;
mod probed;
pub(crate) mod references;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_apimachinery::volumes::{claim_volume_name, is_reserved_for};
use kontiki_base::resources::{
    NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, ResourceId, SECRETS,
};
use kontiki_internal_proto::node::Change;
use kontiki_internal_proto::node::change::Content;
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Interest, Key, Object, Revision, Snapshot, Store, Subscription, Waker};
use prost::Message as _;
use serde_json::json;
use tokio::sync::Notify;

use crate::assignment::references::References;

/// The size of the parts of a complete assignment and of the feed. Most parts then fit into one
/// HTTP/2 frame and one TLS record.
pub(crate) const PART_BYTES: usize = if cfg!(test) { 4 << 10 } else { 15 << 10 };
/// The size of a part before it is compressed.
const UNCOMPRESSED_PART_BYTES: usize = 2 * PART_BYTES;
/// The largest object that is sent. It leaves room for the other fields of its message, and for
/// what LZ4 adds to data that it cannot compress.
pub(crate) const MAX_CHANGE_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES - (64 << 10);
/// The size beyond which the pods and route updates of an incremental assignment go into further
/// messages.
const SMALL_MESSAGE_BYTES: usize = 16 << 10;
/// The size limit for other changes, well below gRPC's. Whole routes and policies that replace each
/// other should arrive together.
const MESSAGE_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 2;

/// A store waker that notifies `changed`.
pub(crate) fn waker(changed: &Arc<Notify>) -> Waker {
    let changed = Arc::clone(changed);
    Arc::new(move || changed.notify_one())
}

/// Subscribes to whole resources. The `Notify` fires on each change for as long as the
/// subscriptions live.
pub(crate) fn subscribe_all<const N: usize>(
    store: &Store,
    resources: [&ResourceId; N],
) -> (Arc<Notify>, [Subscription; N]) {
    let changed = Arc::new(Notify::new());
    let subscriptions =
        resources.map(|resource| store.subscribe(&Interest::resource(resource), waker(&changed)));
    (changed, subscriptions)
}

/// The objects that a node needs besides its pods.
struct NodeObjects {
    /// The objects that the pods refer to, their namespaces, and the node's volumes.
    objects: BTreeMap<Key, Arc<Object>>,
    /// The keys of all objects that the pods refer to, including those that do not exist yet.
    referenced: BTreeSet<Key>,
}

fn node_objects(snapshot: &Snapshot, node: &str, pods: &[SentPod]) -> NodeObjects {
    let mut objects = BTreeMap::new();
    let mut referenced = BTreeSet::new();
    let mut needed = BTreeSet::new();
    let mut namespaces = BTreeSet::new();
    for SentPod { object, references } in pods {
        needed.extend(references.0.iter().cloned());
        referenced.extend(claims(snapshot, references).map(|(_, volume)| volume));
        for (volume, typed) in bound_volumes(snapshot, references) {
            needed.extend(secrets_of(&typed));
            objects.insert(volume.key.clone(), volume);
        }
        namespaces.insert(&*object.key.namespace);
    }
    let found = needed.iter().filter_map(|key| snapshot.get(key));
    let namespaces = namespaces.into_iter().filter_map(|name| snapshot.find(NAMESPACES, "", name));
    // Local volumes are included even if no pod uses them, because the agent deletes those that are
    // not listed.
    let volumes = snapshot.by_field(PERSISTENT_VOLUMES, "spec.nodeName", node);
    let all = found.chain(namespaces).chain(volumes);
    objects.extend(all.map(|it| (it.key.clone(), it)));
    referenced.append(&mut needed);
    NodeObjects { objects, referenced }
}

/// The referenced claims, each with the key of its volume.
fn claims(
    snapshot: &Snapshot,
    references: &References,
) -> impl Iterator<Item = (Arc<PersistentVolumeClaim>, Key)> {
    references.0.iter().filter(|key| key.resource == PERSISTENT_VOLUME_CLAIMS).filter_map(|key| {
        let claim = snapshot.get(key)?.typed::<PersistentVolumeClaim>().ok()?;
        let volume = Key::new(PERSISTENT_VOLUMES, "", claim_volume_name(&claim));
        (!volume.name.is_empty()).then_some((claim, volume))
    })
}

/// The volumes that are bound to the referenced claims. A claim can name any volume, so the binding
/// is checked in both directions: the node must not get another claim's volume and its secrets.
fn bound_volumes(
    snapshot: &Snapshot,
    references: &References,
) -> Vec<(Arc<Object>, Arc<PersistentVolume>)> {
    let volume = |(claim, key): (Arc<PersistentVolumeClaim>, Key)| {
        let found = snapshot.get(&key)?;
        let volume = found.typed::<PersistentVolume>().ok()?;
        is_reserved_for(&volume, &claim).then_some((found, volume))
    };
    claims(snapshot, references).filter_map(volume).collect()
}

/// The secrets that a volume's driver needs on a node.
fn secrets_of(volume: &PersistentVolume) -> Vec<Key> {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    csi.into_iter()
        .flat_map(|csi| csi.node_stage_secret_ref.iter().chain(&csi.node_publish_secret_ref))
        .filter_map(|it| Some(Key::new(SECRETS, it.namespace.as_deref()?, it.name.as_deref()?)))
        .collect()
}

/// The labels and taints of a node as JSON. The agent admits pods against them.
struct LabelsAndTaints(Bytes);

fn labels_and_taints(node: &Object) -> Bytes {
    let Ok(cached) = node.project(|node| {
        let node = node.value();
        let [labels, taints] = ["/metadata/labels", "/spec/taints"].map(|path| node.pointer(path));
        let mut json = json!({"metadata": {"labels": labels}, "spec": {"taints": taints}});
        // A node that is being deleted fails the health checks of load balancers.
        if let Some(time) = node.pointer("/metadata/deletionTimestamp") {
            json["metadata"]["deletionTimestamp"] = time.clone();
        }
        Ok::<_, Infallible>(LabelsAndTaints(json.to_string().into()))
    });
    cached.0.clone()
}

/// The node-specific objects that an agent has been sent.
#[derive(Default)]
pub(crate) struct SentObjects {
    /// Sorted by key.
    pods: Vec<SentPod>,
    others: BTreeMap<Key, Revision>,
    labels_and_taints: Bytes,
}

struct SentPod {
    object: Arc<Object>,
    references: References,
}

#[derive(Default)]
pub(crate) struct PodChanges {
    pub(crate) removals: Vec<AssignmentChange>,
    pub(crate) updates: Vec<AssignmentChange>,
    /// Whether a pod was added or removed, or its labels or references have changed. Most changes
    /// are only new statuses.
    pub(crate) affect_others: bool,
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

    /// Records the node's pods as sent, and returns their changes.
    pub(crate) fn diff_pods(&mut self, snapshot: &Snapshot, node: &str) -> PodChanges {
        let mut current = snapshot.by_field(PODS, "spec.nodeName", node);
        current.sort_by(|a, b| a.key.cmp(&b.key));
        let mut sent = std::mem::replace(&mut self.pods, Vec::with_capacity(current.len()))
            .into_iter()
            .peekable();
        let mut changes = PodChanges::default();
        let remove = |pod: SentPod| removal(&pod.object.key, "", snapshot.revision());
        for object in current {
            while let Some(gone) = sent.next_if(|it| it.object.key < object.key) {
                changes.removals.push(remove(gone));
            }
            let references = match sent.next_if(|it| it.object.key == object.key) {
                Some(old) if old.object.revision == object.revision => old.references,
                old => {
                    let json = object.json_without_managed_fields();
                    let references = References::of_pod(&object.key, &json);
                    changes.affect_others |= !old.is_some_and(|old| {
                        old.object.created == object.created
                            && old.object.header.labels == object.header.labels
                            && old.references == references
                    });
                    changes.updates.push(change(&object, json));
                    references
                }
            };
            self.pods.push(SentPod { object, references });
        }
        changes.removals.extend(sent.map(remove));
        changes.affect_others |= !changes.removals.is_empty();
        changes
    }

    /// The pods of the last [`Self::diff_pods`].
    pub(crate) fn pods(&self) -> impl Iterator<Item = &Object> {
        self.pods.iter().map(|pod| &*pod.object)
    }

    /// Records the objects that the node's pods need as sent. Returns the changes, removals first,
    /// and the keys that the pods refer to.
    pub(crate) fn diff_others(
        &mut self,
        snapshot: &Snapshot,
        node: &str,
    ) -> (Vec<AssignmentChange>, BTreeSet<Key>) {
        let NodeObjects { objects, referenced } = node_objects(snapshot, node, &self.pods);
        let mut changes = removals(self.others.keys(), &objects, snapshot.revision());
        let updated = objects.values().filter(|it| self.others.get(&it.key) != Some(&it.revision));
        changes.extend(updated.map(|it| change(it, local_volumes::marked_json(it, snapshot))));
        let revisions = objects.into_iter().map(|(key, it)| (key, it.revision));
        self.others = revisions.collect();
        (changes, referenced)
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
        resource: key.resource.as_str().to_owned(),
        namespace: String::from(&*key.namespace),
        name: String::from(&*key.name),
        uid: uid.to_owned(),
        revision,
        object_json: Bytes::new(),
    }
}

pub(crate) fn is_pod_update(change: &AssignmentChange) -> bool {
    change.resource == PODS.as_str() && !change.object_json.is_empty()
}

/// Takes the changes for one message of an incremental assignment.
pub(crate) fn take_message(changes: &mut VecDeque<Change>) -> Vec<Change> {
    let mut n_bytes = 0;
    let fitting = changes.iter().take_while(|change| {
        let is_first = n_bytes == 0;
        n_bytes += change.encoded_len();
        let limit = match &change.content {
            Some(Content::Object(object)) if is_pod_update(object) => SMALL_MESSAGE_BYTES,
            Some(Content::RouteUpdate(_)) => SMALL_MESSAGE_BYTES,
            _ => MESSAGE_BYTES,
        };
        is_first || n_bytes <= limit
    });
    let n_changes = fitting.count();
    changes.drain(..n_changes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_split_between_pods_unless_they_are_huge() {
        let change = |resource: &ResourceId, n_bytes: usize| {
            Change::from(AssignmentChange {
                object_json: vec![b' '; n_bytes].into(),
                ..removal(&Key::new(resource, "default", "web"), "u", 1)
            })
        };
        let mut changes = VecDeque::from([
            change(SECRETS, MESSAGE_BYTES),
            change(SECRETS, SMALL_MESSAGE_BYTES),
            change(SECRETS, SMALL_MESSAGE_BYTES),
        ]);
        changes.extend(vec![change(PODS, SMALL_MESSAGE_BYTES / 3); 3]);
        let sizes = [(); 5].map(|()| take_message(&mut changes).len());
        assert_eq!(sizes, [1, 2, 2, 1, 0]);
    }
}
