//! Removes the tracking finalizer from pods that no longer belong to a job (upstream's `syncOrphanPod`).

use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kontiki_state::Object;

use super::count::tracked;
use super::pods::release;
use crate::owned::pod_to_jobs;
use crate::plan::Plan;
use crate::view::{View, controller_of};
use crate::{Controller, Error, PartialPod, Watch, WorkKey};

/// The controller. Its keys are pods.
pub struct JobOrphans;

impl Controller for JobOrphans {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "pods",
                map: if_orphan,
            },
            Watch {
                resource: "jobs.batch",
                map: left_behind,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        if let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)?
            && is_orphan(view, &pod.object, &pod)?
        {
            release(&pod, &mut plan);
        }
        Ok(plan)
    }
}

/// Whether a pod has the tracking finalizer, but its job does not exist and no other one is going to adopt it.
fn is_orphan(view: &View<'_>, object: &Object, pod: &Pod) -> Result<bool, Error> {
    if !tracked(pod) {
        return Ok(false);
    }
    Ok(match controller_of(&pod.metadata) {
        None => object.header.deleting || pod_to_jobs(view, object).is_empty(),
        Some(owner) if owner.kind == Job::KIND && owner.api_version == Job::API_VERSION => {
            let job = view.get::<Job>(&object.key.namespace, &owner.name)?;
            job.is_none_or(|job| job.uid() != owner.uid)
        }
        // Who controls it counts it too: others hold their pods by the same finalizer.
        Some(_) => false,
    })
}

fn if_orphan(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let pod = object.typed::<PartialPod>();
    let is_orphan = pod.is_ok_and(|pod| is_orphan(view, object, &pod).unwrap_or(false));
    is_orphan.then(|| WorkKey::of(object)).into_iter().collect()
}

/// Job that is gone → its pods.
fn left_behind(view: &View<'_>, job: &Object) -> Vec<WorkKey> {
    let stored = view.snapshot.get(&job.key);
    if stored.is_some_and(|stored| stored.header.uid == job.header.uid) {
        return Vec::new();
    }
    let owned = view.snapshot.by_owner(&job.header.uid).into_iter();
    let pods = owned.filter(|object| &*object.key.resource == "pods");
    pods.map(|pod| WorkKey::of(&pod)).collect()
}
