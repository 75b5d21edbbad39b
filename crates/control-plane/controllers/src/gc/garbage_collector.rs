//! The garbage collector: deletes objects whose owners no longer exist. Foreground deletion waits
//! for the dependents, orphaning removes the reference to the owner from them.
//!
//! An owner is the object with the reference's kind, name and UID in the dependent's namespace (or
//! at cluster scope), read from the authoritative state. An owner of an unknown kind is assumed to
//! exist.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_apimachinery::meta::{
    FOREGROUND_FINALIZER, ORPHAN_FINALIZER, group_of, remove_finalizer,
};
use kontiki_base::limits::PROPOSAL_OPS;
use kontiki_base::resources::{NAMESPACES, ResourceId};
use kontiki_registry::pod_header::sole_controller;
use kontiki_scheme::kind::Kind;
use kontiki_state::Key;
use serde_json::Value;

use crate::framework::ownership::remove_owner;
use crate::framework::plan::{EventRecord, Propagation};
use crate::framework::pods::mentions;
use crate::framework::prelude::*;
use crate::framework::view::with_metadata;

/// How many namespaces are searched for a missing owner. The search only serves to record an event.
const SEARCHED_NAMESPACES: usize = 100;
/// The delay before we check whether all dependents of an owner that is deleted with `Orphan` have
/// been released.
const ORPHAN_RECHECK_MS: u64 = 50;
/// Separates the resource from the name in a work key.
const SEPARATOR: char = '|';

pub struct GarbageCollector;

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "garbage-collector-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![_ if is_owned_or_deleting => own_and_owner_keys, _ if begins_to_wait => dependent_keys]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some((resource, name)) = key.name.split_once(SEPARATOR) else {
            return Ok(plan);
        };
        let Some(object) = view.snapshot.find(&ResourceId::new(resource), &key.namespace, name)
        else {
            return Ok(plan);
        };
        // Most objects that are being deleted are pods in their grace period, which need not be
        // decoded.
        if object.header.deleting && !mentions(&object, "finalizers") {
            return Ok(plan);
        }
        let metadata = metadata(&object)?;
        if object.header.deleting {
            finalize(view, &object, &metadata, &mut plan)?;
        } else if !object.header.owners.is_empty() {
            collect(view, &object, &metadata, &mut plan)?;
        }
        Ok(plan)
    }
}

fn metadata(object: &Object) -> Result<ObjectMeta, Error> {
    with_metadata(object, ObjectMeta::clone)
}

fn has_finalizer(metadata: &ObjectMeta, name: &str) -> bool {
    metadata.finalizers.iter().flatten().any(|finalizer| finalizer == name)
}

fn key_of(object: &Object) -> WorkKey {
    let key = &object.key;
    WorkKey::new(key.namespace.clone(), format!("{}{SEPARATOR}{}", key.resource, key.name))
}

fn is_owned_or_deleting(previous: &Object, object: &Object) -> bool {
    [&previous.header, &object.header]
        .iter()
        .any(|header| header.deleting || !header.owners.is_empty())
}

/// Whether an object is being deleted in the foreground, and so waits for its dependents.
fn is_waiting(object: &Object) -> bool {
    object.header.deleting
        && mentions(object, FOREGROUND_FINALIZER)
        && metadata(object).is_ok_and(|it| has_finalizer(&it, FOREGROUND_FINALIZER))
}

/// Later changes of a waiting owner, such as those of its status, do not concern its dependents.
fn begins_to_wait(previous: &Object, object: &Object) -> bool {
    is_waiting(object) && !is_waiting(previous)
}

/// Maps an owner that is gone or waiting to its dependents, which may have to be deleted.
fn dependent_keys(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_leaving = view.is_gone(object) || is_waiting(object);
    if !is_leaving || view.kinds.by_resource(&object.key.resource).is_none() {
        return Vec::new();
    }
    view.snapshot.by_owner(&object.header.uid).map(|dependent| key_of(&dependent)).collect()
}

/// Maps a change to the object itself if it may have to be deleted or finalized, and to the owners
/// that wait for it.
fn own_and_owner_keys(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if view.kinds.by_resource(&object.key.resource).is_none() {
        return Vec::new();
    }
    let gone = view.is_gone(object);
    let mut keys = Vec::new();
    if object.header.deleting && !gone {
        keys.push(key_of(object));
    }
    if !object.header.owners.is_empty()
        && let Ok(references) = owner_references(object)
    {
        let owners: Vec<Owner> =
            references.iter().map(|owner| look_up(view, object, owner)).collect();
        if owners.iter().any(|owner| !matches!(owner, Owner::Solid)) && !gone {
            keys.push(key_of(object));
        }
        let waiting = owners.into_iter().filter_map(|owner| match owner {
            Owner::Waiting(owner) => Some(owner),
            _ => None,
        });
        keys.extend(waiting.map(|owner| key_of(&owner)));
    }
    keys
}

/// An object's owner references. They may lack the fields that `look_up` does not read.
fn owner_references(object: &Object) -> Result<Vec<OwnerReference>, Error> {
    let Some(owner) = sole_controller(&object.header) else {
        return with_metadata(object, |it| it.owner_references.clone().unwrap_or_default());
    };
    Ok(vec![OwnerReference {
        api_version: owner.api_version.into(),
        kind: owner.kind.into(),
        name: owner.name.into(),
        uid: owner.uid.into(),
        ..OwnerReference::default()
    }])
}

/// What an owner reference points to.
enum Owner {
    /// The owner exists.
    Solid,
    /// The owner is gone, or another object has its name.
    Dangling,
    /// The owner is being deleted in the foreground and waits for its dependents.
    Waiting(std::sync::Arc<Object>),
}

fn kind_of<'a>(view: &'a View<'_>, reference: &OwnerReference) -> Option<&'a Kind> {
    let group = group_of(&reference.api_version);
    view.kinds.iter().find(|kind| kind.group() == group && kind.kind() == reference.kind)
}

fn look_up(view: &View<'_>, dependent: &Object, reference: &OwnerReference) -> Owner {
    let Some(kind) = kind_of(view, reference) else {
        return Owner::Solid;
    };
    let namespace = if kind.namespaced() { &*dependent.key.namespace } else { "" };
    if kind.namespaced() && namespace.is_empty() {
        return Owner::Solid; // an invalid reference from cluster scope to a namespace must not cause a deletion
    }
    let key = Key::new(kind.resource().clone(), namespace, reference.name.as_str());
    match view.snapshot.get(&key).filter(|owner| *owner.header.uid == *reference.uid) {
        None => Owner::Dangling,
        Some(owner) if is_waiting(&owner) => Owner::Waiting(owner),
        Some(_) => Owner::Solid,
    }
}

/// Deletes a dependent that has no live owner. If it has one, only removes the references to the
/// others.
fn collect(
    view: &View<'_>,
    object: &Object,
    meta: &ObjectMeta,
    plan: &mut Plan,
) -> Result<(), Error> {
    let mut num_solid = 0;
    let mut num_waiting = 0;
    let mut stale_uids = Vec::new();
    for reference in meta.owner_references.iter().flatten() {
        match look_up(view, object, reference) {
            Owner::Solid => num_solid += 1,
            Owner::Dangling => {
                warn_of_cross_namespace_owner(view, object, reference, plan);
                stale_uids.push(reference.uid.clone());
            }
            Owner::Waiting(_) => {
                num_waiting += 1;
                stale_uids.push(reference.uid.clone());
            }
        }
    }
    if num_solid > 0 {
        plan.edit(object, |value| stale_uids.iter().for_each(|uid| remove_owner(value, uid)));
        return Ok(());
    }
    if stale_uids.is_empty() {
        return Ok(());
    }
    let propagation = if num_waiting > 0 && dependents_of(view, object).next().is_some() {
        if blocks(meta) && dependents_of(view, object).any(|it| is_waiting(&it)) {
            // The objects may wait for each other in a cycle. This one stops blocking its owners
            // now, and is deleted next time.
            plan.edit(object, unblock);
            return Ok(());
        }
        Propagation::Foreground
    } else if has_finalizer(meta, ORPHAN_FINALIZER) {
        Propagation::Orphan
    } else if has_finalizer(meta, FOREGROUND_FINALIZER) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    plan.delete_with(object, None, propagation);
    Ok(())
}

/// Whether any owner reference has `blockOwnerDeletion`.
fn blocks(metadata: &ObjectMeta) -> bool {
    let mut references = metadata.owner_references.iter().flatten();
    references.any(|it| it.block_owner_deletion == Some(true))
}

fn unblock(value: &mut Value) {
    let references = value["metadata"]["ownerReferences"].as_array_mut();
    for reference in references.into_iter().flatten() {
        reference["blockOwnerDeletion"] = false.into();
    }
}

/// Records an event if the missing owner exists in another namespace, which is not allowed for
/// owners. It explains to the author of the reference why the object was deleted.
fn warn_of_cross_namespace_owner(
    view: &View<'_>,
    object: &Object,
    reference: &OwnerReference,
    plan: &mut Plan,
) {
    let Some(kind) = kind_of(view, reference).filter(|kind| kind.namespaced()) else {
        return;
    };
    let namespaces = view.snapshot.list(NAMESPACES, None, None);
    let is_elsewhere = namespaces.take(SEARCHED_NAMESPACES).any(|namespace| {
        let found = view.snapshot.find(kind.resource(), &namespace.key.name, &reference.name);
        found.is_some_and(|owner| *owner.header.uid == *reference.uid)
    });
    if is_elsewhere {
        let namespace = &object.key.namespace;
        let message = format!(
            "ownerRef [{}/{}, namespace: {namespace}, name: {}, uid: {}] does not exist in namespace {namespace:?}",
            reference.api_version, reference.kind, reference.name, reference.uid
        );
        plan.events.push(EventRecord {
            involved: object.key.clone(),
            uid: Arc::clone(&object.header.uid),
            warning: true,
            reason: "OwnerRefInvalidNamespace".to_owned(),
            message,
        });
    }
}

/// The dependents of an owner: in its namespace, or anywhere if it is cluster-scoped. References
/// from other namespaces are invalid, so they neither block its deletion nor get removed.
fn dependents_of<'a>(
    view: &'a View<'_>,
    owner: &'a Object,
) -> impl Iterator<Item = Arc<Object>> + use<'a> {
    let namespace = &owner.key.namespace;
    view.snapshot
        .by_owner(&owner.header.uid)
        .filter(move |dependent| namespace.is_empty() || dependent.key.namespace == *namespace)
}

/// Handles the `orphan` and `foregroundDeletion` finalizers of an object that is being deleted.
fn finalize(
    view: &View<'_>,
    object: &Object,
    meta: &ObjectMeta,
    plan: &mut Plan,
) -> Result<(), Error> {
    if has_finalizer(meta, ORPHAN_FINALIZER) {
        // No more dependents would fit into a proposal.
        let dependents = Vec::from_iter(dependents_of(view, object).take(PROPOSAL_OPS));
        for dependent in &dependents {
            plan.edit(dependent, |value| remove_owner(value, &object.header.uid));
        }
        if dependents.is_empty() {
            plan.edit(object, |value| remove_finalizer(value, ORPHAN_FINALIZER));
        } else {
            // Released dependents no longer refer to this owner, so their changes would not trigger
            // another reconcile.
            plan.requeue_after_ms(ORPHAN_RECHECK_MS);
        }
    } else if has_finalizer(meta, FOREGROUND_FINALIZER) {
        // This runs again for each dependent that disappears, so it stops at the first one that
        // blocks. Meanwhile, each dependent is deleted under its own key.
        for dependent in dependents_of(view, object) {
            let references = metadata(&dependent)?.owner_references.unwrap_or_default();
            let blocks_object = |reference: &OwnerReference| {
                reference.uid == *object.header.uid && reference.block_owner_deletion == Some(true)
            };
            if references.iter().any(blocks_object) {
                return Ok(());
            }
        }
        for dependent in dependents_of(view, object).filter(|it| !it.header.deleting) {
            collect(view, &dependent, &metadata(&dependent)?, plan)?;
        }
        plan.edit(object, |value| remove_finalizer(value, FOREGROUND_FINALIZER));
    }
    Ok(())
}
