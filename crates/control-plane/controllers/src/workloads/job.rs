//! Jobs: runs pods until enough of them have succeeded, or too many have failed.
//!
//! A pod has the finalizer `batch.kubernetes.io/job-tracking` until it is counted. It is removed in
//! the same transaction that updates the counters, so each pod is counted exactly once. (Upstream
//! has no transactions, and needs `uncountedTerminatedPods` for this.)

mod count;
mod failure_policy;
mod indexes;
mod orphans;
mod per_index;
mod pods;
mod status;
mod success_policy;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{JOBS, PODS};
pub use orphans::JobOrphans;

use crate::framework::ownership::{claim, owner_keys};
use crate::framework::plan::Write;
use crate::framework::pods::is_active;
use crate::framework::prelude::*;

/// The finalizer of pods that have not been counted yet.
const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

pub struct JobController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    job: Stored<Job>,
    spec: JobSpec,
    status: JobStatus,
    pods: Vec<Stored<Pod>>,
    plan: Plan,
    /// Tracked pods that this reconcile has not counted.
    uncounted: Vec<Stored<Pod>>,
    /// The size in bytes of the pods counted so far.
    counted_bytes: usize,
    /// Whether more pods have finished than one reconcile can count.
    is_counting_behind: bool,
}

impl Controller for JobController {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![JOBS => own_key, PODS => owner_keys::<Job>]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(job) = view.get::<Job>(&key.namespace, &key.name)? else {
            return Ok(Plan::default());
        };
        let Some(spec) = job.spec.clone() else {
            return Ok(Plan::default());
        };
        let managed_by = spec.managed_by.as_deref();
        if managed_by.is_some_and(|manager| manager != "kubernetes.io/job-controller") {
            return Ok(Plan::default());
        }
        let mut plan = Plan::default();
        let selector: LabelSelector = spec.selector.clone().unwrap_or_default();
        if label_selector::is_empty(&selector) {
            return Err(Error::Invalid(format!("job {} selects all pods", job.name())));
        }
        let pods = claim::<Job, Pod>(view, &job, &selector, &mut plan)?;
        let status = job.status.clone().unwrap_or_default();
        let mut work = Reconciler {
            view,
            job,
            spec,
            status,
            pods,
            plan,
            uncounted: Vec::new(),
            counted_bytes: 0,
            is_counting_behind: false,
        };
        if status::is_finished(&work.status) || work.job.metadata.deletion_timestamp.is_some() {
            work.release_all();
            return Ok(work.plan);
        }
        work.sync();
        Ok(work.plan)
    }
}

impl Reconciler<'_> {
    fn parallelism(&self) -> i32 {
        self.spec.parallelism.unwrap_or(1)
    }

    fn indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Whether replacement waits until a pod has failed. Otherwise a terminating pod counts as
    /// failed at once.
    fn replaces_only_failed(&self) -> bool {
        self.spec.pod_failure_policy.is_some()
            || self.spec.pod_replacement_policy.as_deref() == Some("Failed")
    }

    fn active(&self) -> Vec<Stored<Pod>> {
        self.pods.iter().filter(|pod| is_active(pod)).cloned().collect()
    }

    fn terminating(&self) -> i32 {
        let terminating = self.pods.iter().filter(|pod| {
            pod.metadata.deletion_timestamp.is_some() && !crate::framework::pods::is_finished(pod)
        });
        terminating.count() as i32
    }

    fn sync(&mut self) {
        if self.status.start_time.is_none() && !self.suspended() {
            self.status.start_time = Some(self.view.now());
        }
        self.status.uncounted_terminated_pods.get_or_insert(UncountedTerminatedPods::default());
        let others = std::mem::take(&mut self.plan.writes);
        let policy_failure = self.count_finished();
        let ending = self.outcome(policy_failure);
        let rest = match &ending {
            Some(ending) => self.count_rest(ending.success),
            None => Vec::new(),
        };
        let counted = std::mem::replace(&mut self.plan.writes, others);
        let active = self.active();
        if let Some(ending) = ending {
            rest.iter().for_each(|pod| self.release_or_delete(pod));
            self.finish(&ending);
        } else if self.suspended() {
            self.suspend(&active);
        } else if !self.is_counting_behind {
            self.resume();
            self.manage(&active);
            self.track();
        }
        self.write_status(counted);
    }

    /// Plans the status update and the release of the counted pods first, so that truncating the
    /// plan cannot separate them.
    fn write_status(&mut self, counted: Vec<Write>) {
        let active = self.active();
        let ready =
            active.iter().filter(|pod| crate::framework::pods::is_ready(pod)).count() as i32;
        let finished = status::is_finished(&self.status);
        self.status.active = (!active.is_empty() && !finished).then_some(active.len() as i32);
        self.status.ready = Some(if finished { 0 } else { ready });
        self.status.terminating = Some(if finished { 0 } else { self.terminating() });
        let status = self.status.clone();
        let others = std::mem::replace(&mut self.plan.writes, counted);
        self.plan.atomic = true;
        self.plan.set_status(&self.job.object.clone(), &status);
        self.plan.writes.extend(others);
    }
}
