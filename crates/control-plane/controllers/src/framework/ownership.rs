//! Adoption and release: an owner adopts matching objects that have no controller, and releases
//! objects that no longer match its selector (upstream's `ControllerRefManager`).

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::{Metadata, Resource};
use kontiki_base::resources::REPLICA_SETS;
use kontiki_queries::selector::{selected, selects};
use kontiki_registry::pod_header::sole_controller;
use kontiki_state::Object;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::framework::indexes::Selects;
use crate::framework::plan::{Plan, array_mut, to_value};
use crate::framework::pods::controller_ref;
use crate::framework::view::{Stored, View, controller_of, resource_of, typed, with_metadata};
use crate::{Error, WorkKey};

/// The owner's objects of type `T` after adoption and release, which are added to the plan. Pods
/// are too many for this, and use `claimed_pods`.
pub fn claim<O, T>(
    view: &View<'_>,
    owner: &Stored<O>,
    selector: &LabelSelector,
    plan: &mut Plan,
) -> Result<Vec<Stored<T>>, Error>
where
    O: Resource + Metadata<Ty = ObjectMeta>,
    T: Resource + Metadata<Ty = ObjectMeta> + DeserializeOwned + Send + Sync + 'static,
{
    let is_owner_deleting = owner.metadata().deletion_timestamp.is_some();
    let mut claimed = Vec::new();
    for object in view.controlled_objects::<T>(owner.as_owner()) {
        let object = object?;
        if selects(selector, &object.header.labels) {
            claimed.push(typed(object)?);
        } else if !is_owner_deleting {
            release(&object, owner.uid(), plan);
        }
    }
    if is_owner_deleting {
        return Ok(claimed);
    }
    // Headers contain the labels and the owners' UIDs, so few objects have to be decoded to find
    // orphans.
    let resource = resource_of::<T>();
    for object in selected(view.snapshot, &resource, owner.namespace(), selector) {
        let header = &object.header;
        if !header.deleting
            && !header.owners.contains(&owner.object.header.uid)
            && is_orphan(&object)
        {
            adopt(&object, &to_value(&controller_ref(owner)), plan);
            claimed.push(typed(object)?);
        }
    }
    Ok(claimed)
}

/// Whether an object has no controller. It may have other owners.
pub fn is_orphan(object: &Object) -> bool {
    if sole_controller(&object.header).is_some() {
        return false;
    }
    let is_free = |metadata: &ObjectMeta| controller_of(metadata).is_none();
    object.header.owners.is_empty() || with_metadata(object, is_free).unwrap_or(false)
}

/// Makes `reference` the controller of an object.
pub fn adopt(object: &Object, reference: &Value, plan: &mut Plan) {
    plan.edit(object, |value| {
        let owners = array_mut(&mut value["metadata"]["ownerReferences"]);
        owners.retain(|owner| owner["uid"] != reference["uid"]);
        owners.push(reference.clone());
    });
}

/// Plans the removal of an owner reference.
pub fn release(object: &Object, owner_uid: &str, plan: &mut Plan) {
    plan.edit(object, |value| remove_owner(value, owner_uid));
}

pub fn remove_owner(value: &mut Value, owner_uid: &str) {
    let Some(metadata) = value["metadata"].as_object_mut() else {
        return;
    };
    let Some(owners) = metadata.get_mut("ownerReferences").and_then(Value::as_array_mut) else {
        return;
    };
    owners.retain(|owner| owner["uid"] != owner_uid);
    if owners.is_empty() {
        metadata.remove("ownerReferences");
    }
}

/// The key of an object's controller, if that is of kind `T`.
pub fn controller_keys<T: Resource>(object: &Object) -> Vec<WorkKey> {
    if object.header.owners.is_empty() {
        return Vec::new();
    }
    let key = |api_version: &str, kind: &str, name: &str| {
        let is_of_kind = kind == T::KIND && api_version == T::API_VERSION;
        is_of_kind.then(|| WorkKey::new(object.key.namespace.clone(), name))
    };
    let from_metadata = |metadata: &ObjectMeta| {
        let owner = controller_of(metadata)?;
        key(&owner.api_version, &owner.kind, &owner.name)
    };
    let key = match sole_controller(&object.header) {
        Some(owner) => key(owner.api_version, owner.kind, owner.name),
        None => with_metadata(object, from_metadata).ok().flatten(),
    };
    key.into_iter().collect()
}

/// Like `controller_keys`, but maps an orphan to the objects of kind `T` that could adopt it.
pub fn owner_keys<T: Selects>(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !is_orphan(object) {
        return controller_keys::<T>(object);
    }
    view.selecting::<T>(object)
}

/// Maps a pod to the Deployment of its ReplicaSet, because a `Recreate` rollout waits for the last
/// old pod.
pub fn pod_to_deployments(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let sets = controller_keys::<ReplicaSet>(object);
    let found =
        sets.iter().filter_map(|key| view.snapshot.find(REPLICA_SETS, &key.namespace, &key.name));
    found.flat_map(|set| controller_keys::<Deployment>(&set)).collect()
}

pub fn job_to_cron_jobs(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    controller_keys::<CronJob>(object)
}
