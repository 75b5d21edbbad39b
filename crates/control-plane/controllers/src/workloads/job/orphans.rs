//! Removes the tracking finalizer from pods that no longer belong to a job (upstream's
//! `syncOrphanPod`).

use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kontiki_base::resources::{JOBS, PODS};
use kontiki_registry::pod_header::sole_controller;

use super::FINALIZER;
use super::count::tracked;
use super::pods::release;
use crate::framework::ownership::owner_keys;
use crate::framework::pods::mentions;
use crate::framework::prelude::*;

/// The controller has one work key for each pod.
pub struct JobOrphans;

impl Controller for JobOrphans {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![PODS => if_orphan, JOBS => pods_of_deleted_job]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)?
            && is_orphan(view, &pod.object, &pod)?
        {
            release(&pod.object, &mut plan);
        }
        Ok(plan)
    }
}

/// Whether a pod has the tracking finalizer, but its job does not exist and no other one is going
/// to adopt it.
fn is_orphan(view: &View<'_>, object: &Object, pod: &Pod) -> Result<bool, Error> {
    if !tracked(pod) {
        return Ok(false);
    }
    Ok(match controller_of(&pod.metadata) {
        None => object.header.deleting || owner_keys::<Job>(view, object).is_empty(),
        Some(owner) if owner.kind == Job::KIND && owner.api_version == Job::API_VERSION => {
            let job = view.get::<Job>(&object.key.namespace, &owner.name)?;
            job.is_none_or(|job| job.uid() != owner.uid)
        }
        // Other controllers use the same finalizer, and count their pods themselves.
        Some(_) => false,
    })
}

fn if_orphan(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let has_owner = sole_controller(&object.header).is_some_and(|owner| {
        let job = || view.snapshot.find(JOBS, &object.key.namespace, owner.name);
        owner.kind != Job::KIND || job().is_some_and(|job| *job.header.uid == *owner.uid)
    });
    if has_owner || !mentions(object, FINALIZER) {
        return Vec::new();
    }
    let pod = object.typed::<PartialPod>();
    let is_orphan = pod.is_ok_and(|pod| is_orphan(view, object, &pod).unwrap_or(false));
    is_orphan.then(|| WorkKey::for_object(object)).into_iter().collect()
}

/// Maps a deleted Job to its pods.
fn pods_of_deleted_job(view: &View<'_>, job: &Object) -> Vec<WorkKey> {
    if !view.is_gone(job) {
        return Vec::new();
    }
    let owned = view.snapshot.by_owner(&job.header.uid);
    let pods = owned.filter(|object| object.key.resource == PODS);
    pods.map(|pod| WorkKey::for_object(&pod)).collect()
}
