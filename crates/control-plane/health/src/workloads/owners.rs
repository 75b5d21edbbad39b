//! Follows owner references from a pod to its workload, and back.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_base::json;
use kontiki_base::resources::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS,
    ResourceId, STATEFUL_SETS,
};
use kontiki_findings::ObjectRef;
use kontiki_registry::pod_header::sole_controller;
use kontiki_state::{Object, Snapshot};
use serde::Deserialize;

/// The owner references that are followed. Each entry has the resource of an object, and then the
/// kind and the resource of its controller.
const CONTROLLERS: [(&ResourceId, &str, &ResourceId); 7] = [
    (PODS, "ReplicaSet", REPLICA_SETS),
    (PODS, "StatefulSet", STATEFUL_SETS),
    (PODS, "DaemonSet", DAEMON_SETS),
    (PODS, "ReplicationController", REPLICATION_CONTROLLERS),
    (PODS, "Job", JOBS),
    (REPLICA_SETS, "Deployment", DEPLOYMENTS),
    (JOBS, "CronJob", CRON_JOBS),
];

#[derive(Deserialize)]
struct Owned {
    metadata: Owners,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Owners {
    owner_references: Vec<OwnerReference>,
}

/// Returns the object under which a pod's problems are reported. This is the pod's topmost
/// controller of a built-in kind, or the pod itself if it has no such controller.
pub(crate) fn owner_of(snapshot: &Snapshot, pod: &Object) -> ObjectRef {
    reference(top_controller(snapshot, pod).as_deref().unwrap_or(pod))
}

/// Returns the topmost controller of an object. Returns `None` if the object has no controller of a
/// built-in kind, or if that controller is gone.
pub(super) fn top_controller(snapshot: &Snapshot, object: &Object) -> Option<Arc<Object>> {
    let direct = controller(snapshot, object)?;
    Some(controller(snapshot, &direct).unwrap_or(direct))
}

/// Whether a pod's header names a controller of a built-in kind. That controller may be gone.
pub(super) fn has_built_in_controller(pod: &Object) -> bool {
    sole_controller(&pod.header)
        .is_some_and(|owner| CONTROLLERS.iter().any(|it| it.0 == PODS && it.1 == owner.kind))
}

fn controller(snapshot: &Snapshot, object: &Object) -> Option<Arc<Object>> {
    if object.header.owners.is_empty() {
        return None;
    }
    let key = &object.key;
    // The uid rules out a custom kind that has the name of a built-in one.
    let find = |kind: &str, name: &str, uid: &str| {
        let (.., resource) = CONTROLLERS.iter().find(|it| *it.0 == key.resource && it.1 == kind)?;
        snapshot.find(resource, &key.namespace, name).filter(|it| &*it.header.uid == uid)
    };
    if let Some(owner) = sole_controller(&object.header) {
        return find(owner.kind, owner.name, owner.uid);
    }
    let owned = object.project(|it| json::from_slice::<Owned>(&it.bytes())).ok()?;
    let owner = owned.metadata.owner_references.iter().find(|it| it.controller == Some(true))?;
    find(&owner.kind, &owner.name, &owner.uid)
}

/// Refers to an object of a built-in kind.
pub(super) fn reference(object: &Object) -> ObjectRef {
    let key = &object.key;
    let kind = kontiki_kinds::by_resource(&key.resource).map_or("", |it| it.kind());
    ObjectRef::new(key.resource.as_str(), kind, &key.namespace, &key.name)
}

/// Returns the objects of the type `resource` that belong to `owner`.
pub(super) fn owned(
    snapshot: &Snapshot,
    owner: &Object,
    resource: &ResourceId,
) -> Vec<Arc<Object>> {
    snapshot.by_owner_in(&owner.header.uid, resource, &owner.key.namespace).collect()
}

/// The pods of a workload or a Job in any phase, the oldest first.
pub(super) fn pods_of(snapshot: &Snapshot, owner: &Object) -> Vec<Arc<Object>> {
    let mut pods = if owner.key.resource == DEPLOYMENTS {
        let sets = owned(snapshot, owner, REPLICA_SETS);
        sets.iter().flat_map(|set| owned(snapshot, set, PODS)).collect()
    } else {
        owned(snapshot, owner, PODS)
    };
    pods.sort_unstable_by_key(|pod| pod.created);
    pods
}
