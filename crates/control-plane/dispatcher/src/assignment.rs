//! The assignment of a node: its pods and the objects that they need. It is computed from a snapshot, and only differences are
//! sent.
//!
//! Level-triggered: whatever was missed, the next look at the snapshot makes good.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::scheduling::STANDING;
use kontiki_apimachinery::volumes::{is_for, volume_of};
use kontiki_proto::node::{Assignment, AssignmentChange};
use kontiki_state::{Key, Object, Revision, Snapshot};
use serde_json::json;

use crate::references::{CLAIMS, Named, References};

/// Resource id of volumes.
pub(crate) const VOLUMES: &str = "persistentvolumes";

/// Bytes of one assignment message, well below the message limit.
pub(crate) const MESSAGE_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 2;

/// The pods of a node, what they name, and their namespaces.
pub(crate) fn own(
    snapshot: &Snapshot,
    node: &str,
    named: &mut Named,
) -> BTreeMap<Key, Arc<Object>> {
    let mut wanted = BTreeMap::new();
    for pod in snapshot.by_field("pods", "spec.nodeName", node) {
        let namespace = Key::new("namespaces", "", Arc::clone(&pod.key.namespace));
        let by_pod = named.by(&pod);
        for key in by_pod.0.iter().chain([&namespace]) {
            if let Some(object) = snapshot.get(key) {
                wanted.insert(key.clone(), object);
            }
        }
        for volume in bound(snapshot, &by_pod) {
            for key in secrets_of(&volume) {
                wanted.extend(snapshot.get(&key).map(|secret| (key, secret)));
            }
            wanted.insert(volume.key.clone(), volume);
        }
        wanted.insert(pod.key.clone(), pod);
    }
    named.retain(|pod| wanted.contains_key(pod));
    // What the node keeps, also without a pod: what is not listed any more is removed there.
    for volume in snapshot.by_field(VOLUMES, "spec.nodeName", node) {
        wanted.insert(volume.key.clone(), volume);
    }
    wanted
}

/// The claims among these, each with the volume that it names.
fn claims(
    snapshot: &Snapshot,
    named: &References,
) -> impl Iterator<Item = (Arc<PersistentVolumeClaim>, Key)> {
    let claims = named.0.iter().filter(|key| &*key.resource == CLAIMS);
    claims.filter_map(|key| {
        let claim = snapshot.get(key)?.typed::<PersistentVolumeClaim>().ok()?;
        let volume = Key::new(VOLUMES, "", volume_of(&claim));
        (!volume.name.is_empty()).then_some((claim, volume))
    })
}

/// The volumes of the claims among these. A claim may name whatever volume it likes: what is another's, with its secrets, is
/// not for its node.
fn bound(snapshot: &Snapshot, named: &References) -> Vec<Arc<Object>> {
    let volume = |(claim, key): (Arc<PersistentVolumeClaim>, Key)| {
        let found = snapshot.get(&key)?;
        let volume = found.typed::<PersistentVolume>().ok()?;
        is_for(&volume, &claim).then_some(found)
    };
    claims(snapshot, named).filter_map(volume).collect()
}

/// The secrets that a volume's driver needs on a node.
fn secrets_of(volume: &Object) -> Vec<Key> {
    let value = volume.value();
    let named = ["nodeStageSecretRef", "nodePublishSecretRef"]
        .into_iter()
        .filter_map(|field| {
            let secret = &value["spec"]["csi"][field];
            let (namespace, name) = (secret["namespace"].as_str()?, secret["name"].as_str()?);
            Some(Key::new("secrets", namespace, name))
        });
    named.collect()
}

/// All that the pods of a node name, there or not: what to wait for.
pub(crate) fn awaited(snapshot: &Snapshot, node: &str, named: &mut Named) -> BTreeSet<Key> {
    let pods = snapshot.by_field("pods", "spec.nodeName", node);
    let by_pod = |pod: &Arc<Object>| {
        let named = named.by(pod);
        let volumes = claims(snapshot, &named).map(|(_, volume)| volume);
        let secrets = bound(snapshot, &named).into_iter();
        let secrets = secrets.flat_map(|volume| secrets_of(&volume));
        let all = named.0.iter().cloned().chain(volumes).chain(secrets);
        all.collect::<Vec<_>>()
    };
    pods.iter().flat_map(by_pod).collect()
}

/// Labels and taints of a node: what its pods are held against.
struct Standing(Bytes);

impl Standing {
    fn of(node: &Object) -> Arc<Self> {
        let make = |node: &Object| {
            let node = node.value();
            let [labels, taints] = ["/metadata/labels", "/spec/taints"].map(|at| node.pointer(at));
            let standing = json!({"metadata": {"labels": labels}, "spec": {"taints": taints}});
            Ok::<_, Infallible>(Self(standing.to_string().into()))
        };
        match node.project(make) {
            Ok(standing) => standing,
            Err(never) => match never {},
        }
    }
}

/// What an agent has been sent of its own objects.
#[derive(Default)]
pub(crate) struct Sent {
    objects: BTreeMap<Key, Revision>,
    standing: Bytes,
}

impl Sent {
    /// The node's labels and taints, where they are others than it was sent.
    pub(crate) fn standing(&mut self, snapshot: &Snapshot, node: &str) -> Option<AssignmentChange> {
        let node = snapshot.find("nodes", "", node)?;
        let standing = Standing::of(&node).0.clone();
        if self.standing == standing {
            return None;
        }
        self.standing = standing.clone();
        let mut change = change(&node, standing);
        change.resource = STANDING.to_owned();
        Some(change)
    }

    /// Notes `wanted` as sent and returns how it differs from what was: removals first.
    pub(crate) fn difference(
        &mut self,
        wanted: &BTreeMap<Key, Arc<Object>>,
        at: Revision,
    ) -> Vec<AssignmentChange> {
        let gone: Vec<Key> = self
            .objects
            .keys()
            .filter(|key| !wanted.contains_key(*key))
            .cloned()
            .collect();
        let mut changes: Vec<AssignmentChange> =
            gone.iter().map(|key| removal(key, "", at)).collect();
        self.objects.retain(|key, _| wanted.contains_key(key));
        for (key, object) in wanted {
            if self.objects.insert(key.clone(), object.revision) != Some(object.revision) {
                changes.push(change(object, object.lean_json()));
            }
        }
        changes
    }

    /// Forgets everything: the next difference is complete.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// An object as agents get it.
pub(crate) fn change(object: &Object, object_json: Bytes) -> AssignmentChange {
    let mut change = removal(&object.key, &object.header.uid, object.revision);
    change.object_json = object_json;
    change
}

/// The end of an object, as far as the node is concerned.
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
    let mut out = Vec::new();
    let mut open = Assignment {
        complete,
        ..Assignment::default()
    };
    let mut size_bytes = 0;
    for change in changes {
        let change_bytes = change.object_json.len() + change.name.len() + 256;
        if size_bytes + change_bytes > MESSAGE_BYTES && !open.changes.is_empty() {
            out.push(std::mem::take(&mut open));
            size_bytes = 0;
        }
        size_bytes += change_bytes;
        open.changes.push(change);
    }
    if open.complete || !open.changes.is_empty() {
        out.push(open);
    }
    let n_messages = out.len();
    for (idx, assignment) in out.iter_mut().enumerate() {
        *sequence += 1;
        assignment.sequence = *sequence;
        assignment.more = complete && idx + 1 < n_messages;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_assignments_are_split_and_numbered() {
        let key = Key::new("services", "default", "web");
        let mut big = removal(&key, "u", 1);
        big.object_json = Bytes::from(vec![b' '; MESSAGE_BYTES / 2]);
        let mut sequence = 4;
        let sent = messages(vec![big; 3], true, &mut sequence);
        let shape: Vec<_> = sent
            .iter()
            .map(|a| (a.sequence, a.complete, a.more, a.changes.len()))
            .collect();
        let parts = [
            (5, true, true, 1),
            (6, false, true, 1),
            (7, false, false, 1),
        ];
        assert_eq!(shape, parts);
        assert_eq!(
            messages(vec![], true, &mut sequence).len(),
            1,
            "an empty node is told so"
        );
        assert!(messages(vec![], false, &mut sequence).is_empty());
    }
}
