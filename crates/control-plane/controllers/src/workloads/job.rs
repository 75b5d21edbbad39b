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
mod summary;

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{JOBS, PODS};
pub use orphans::JobOrphans;
use summary::{JobPod, JobPods, Rules};

use crate::framework::claimed_pods::claim_pods;
use crate::framework::ownership::owner_keys;
use crate::framework::plan::Write;
use crate::framework::prelude::*;
use crate::framework::ranges::Ranges;

/// The finalizer of pods that have not been counted yet.
const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The maximum number of pods that one reconcile creates, deletes or releases without counting
/// them.
const BURST: usize = 500;

pub struct JobController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    job: Stored<Job>,
    spec: JobSpec,
    status: JobStatus,
    /// `status.completedIndexes`.
    completed_indexes: Ranges,
    /// `status.failedIndexes`: the indexes that are no longer retried.
    failed_indexes: Ranges,
    pods: &'a JobPods,
    plan: Plan,
    /// The names of the pods that this reconcile has counted.
    counted: BTreeSet<&'a str>,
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
        let pods = claim_pods::<_, JobPods>(view, &job, &selector, Rules::of(&spec), &mut plan)?;
        let status = job.status.clone().unwrap_or_default();
        let read_indexes = |text: &Option<String>| {
            let mut indexes = indexes::parse(text.as_deref().unwrap_or_default());
            // `spec.completions` may have been reduced.
            indexes.truncate(spec.completions.unwrap_or(0));
            indexes
        };
        let mut work = Reconciler {
            view,
            completed_indexes: read_indexes(&status.completed_indexes),
            failed_indexes: read_indexes(&status.failed_indexes),
            job,
            spec,
            status,
            pods: &pods,
            plan,
            counted: BTreeSet::new(),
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

    fn n_active(&self) -> i32 {
        self.pods.active.len() as i32
    }

    fn n_terminating(&self) -> i32 {
        self.pods.n_terminating as i32
    }

    fn n_failed_indexes(&self) -> i32 {
        i32::try_from(self.failed_indexes.count()).unwrap_or(i32::MAX)
    }

    fn sync(&mut self) {
        if self.status.start_time.is_none() && !self.suspended() {
            self.status.start_time = Some(self.view.now());
        }
        self.status.uncounted_terminated_pods.get_or_insert(UncountedTerminatedPods::default());
        let others = std::mem::take(&mut self.plan.writes);
        let policy_failure = self.count_finished();
        let ending = self.outcome(policy_failure);
        let rest: Vec<&JobPod> = match &ending {
            Some(ending) => self.count_rest(ending.success),
            None => Vec::new(),
        };
        let counted = std::mem::replace(&mut self.plan.writes, others);
        if let Some(ending) = ending {
            rest.iter().for_each(|pod| self.release_or_delete(pod));
            self.finish(&ending);
        } else if self.suspended() {
            self.suspend();
        } else if !self.is_counting_behind {
            self.resume();
            self.manage();
            self.track();
        }
        self.write_status(counted);
    }

    /// Plans the status update and the release of the counted pods first, so that truncating the
    /// plan cannot separate them.
    fn write_status(&mut self, counted: Vec<Write>) {
        let finished = status::is_finished(&self.status);
        self.status.active = (self.n_active() > 0 && !finished).then_some(self.n_active());
        self.status.ready = Some(if finished { 0 } else { self.pods.n_ready as i32 });
        self.status.terminating = Some(if finished { 0 } else { self.n_terminating() });
        let status = self.status.clone();
        let others = std::mem::replace(&mut self.plan.writes, counted);
        self.plan.atomic = true;
        self.plan.set_status(&self.job.object.clone(), &status);
        self.plan.writes.extend(others);
    }
}
