//! How many pods a job should run now, and how they are created.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector};
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};
use kontiki_apimachinery::pod::PodPhase;

use super::indexes::INDEX;
use super::summary::JobPod;
use super::{BURST, FINALIZER, Reconciler};
use crate::framework::pods::{burst, controller_ref, from_template, name_prefix, name_prefix_with};
use crate::framework::prelude::*;

/// The initial and the maximum backoff after failures (upstream's defaults).
const INITIAL_BACKOFF_MS: u64 = 10_000;
const MAX_BACKOFF_MS: u64 = 600_000;
/// The backoff has reached its maximum after this many failures.
const MAX_BACKOFF_FAILURES: usize = 7;
const _: () = assert!(INITIAL_BACKOFF_MS << (MAX_BACKOFF_FAILURES - 1) >= MAX_BACKOFF_MS);

/// Removes the tracking finalizer from a pod.
pub fn release(pod: &Object, plan: &mut Plan) {
    plan.edit(pod, |value| remove_finalizer(value, FINALIZER));
}

impl<'a> Reconciler<'a> {
    /// Removes the tracking finalizer from all pods without counting them.
    pub fn release_all(&mut self) {
        for pod in self.pods.tracked.values().take(BURST) {
            release(&pod.object, &mut self.plan);
        }
    }

    /// Adds the tracking finalizer to adopted active pods.
    pub fn track(&mut self) {
        for pod in self.pods.untracked.values().take(BURST) {
            self.plan.edit(&pod.object, |value| add_finalizer(value, FINALIZER));
        }
    }

    /// Deletes a pod whose result does not count.
    pub fn delete_uncounted(&mut self, pod: &JobPod) {
        self.plan.delete_released(&pod.object, FINALIZER);
        self.plan.event(&self.job, "SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
    }

    /// Removes a pod's tracking finalizer, and deletes the pod if it is active.
    pub fn release_or_delete(&mut self, pod: &JobPod) {
        if pod.is_active {
            self.delete_uncounted(pod)
        } else {
            release(&pod.object, &mut self.plan)
        }
    }

    /// Creates or deletes pods to reach the desired number of active ones.
    pub fn manage(&mut self) {
        let num_active = self.n_active();
        let succeeded = self.status.succeeded.unwrap_or(0);
        let desired = match self.spec.completions {
            None if succeeded > 0 => num_active.min(self.parallelism()),
            None => self.parallelism(),
            Some(completions) => {
                let open = completions - succeeded - self.n_failed_indexes();
                open.min(self.parallelism()).max(0)
            }
        };
        let excess = usize::try_from(num_active - desired).unwrap_or(0);
        let num_indexes = self.spec.completions.unwrap_or(0);
        if excess > 0 || self.indexed() && self.pods.has_misplaced(num_indexes) {
            for pod in self.unwanted(excess).into_iter().take(BURST) {
                self.delete_uncounted(pod);
            }
            return;
        }
        let waiting = if self.pods.rules.replaces_only_failed { self.n_terminating() } else { 0 };
        let limit = i32::try_from(burst(&self.job.object, BURST)).unwrap_or(i32::MAX);
        let missing = (desired - num_active - waiting).min(limit);
        if missing <= 0 {
            return;
        }
        // With `backoffLimitPerIndex`, each index has its own backoff.
        let backoff = match self.limit_per_index() {
            Some(_) => 0,
            None => self.backoff_of_job_ms(),
        };
        if backoff > 0 {
            self.plan.requeue_after_ms(backoff);
        } else if self.indexed() {
            self.create_indexed(missing as usize);
        } else {
            (0..missing).for_each(|_| self.create_pod(None));
        }
    }

    /// The pods to delete, at least this many: first those without an index and duplicates of an
    /// index.
    fn unwanted(&self, at_least: usize) -> Vec<&'a JobPod> {
        let mut ranked: Vec<&JobPod> = self.pods.active.values().map(|pod| &**pod).collect();
        ranked.sort_by_cached_key(|pod| pod.order.rank(0, self.view.now_ms));
        let mut taken = BTreeSet::new();
        let is_needed = |pod: &&JobPod| {
            let last = self.spec.completions.unwrap_or(0);
            let index = pod.index.filter(|index| (0..last).contains(index));
            !self.indexed() || index.is_some_and(|index| taken.insert(index))
        };
        // The most valuable pod of an index ranks last, and is kept.
        let (needed, mut chosen): (Vec<_>, Vec<_>) = ranked.into_iter().rev().partition(is_needed);
        let more = at_least.saturating_sub(chosen.len());
        chosen.extend(needed.into_iter().rev().take(more));
        chosen
    }

    fn create_indexed(&mut self, missing: usize) {
        let mut taken = self.pods.occupied.clone();
        taken.add_all(&self.completed_indexes);
        taken.add_all(&self.failed_indexes);
        let num_indexes = self.spec.completions.unwrap_or(0);
        for index in taken.absent_from(0).take_while(|index| *index < num_indexes).take(missing) {
            let backoff = match self.limit_per_index() {
                Some(_) => self.backoff_of_index_ms(index),
                None => 0,
            };
            if backoff > 0 {
                self.plan.requeue_after_ms(backoff);
            } else {
                self.create_pod(Some(index));
            }
        }
    }

    fn create_pod(&mut self, index: Option<i32>) {
        let owner = controller_ref(&self.job);
        let name = self.job.name();
        let prefix = match index {
            Some(index) => name_prefix_with(name, &format!("-{index}-")),
            None => name_prefix(name),
        };
        let mut pod = from_template(&self.spec.template, self.job.namespace(), &prefix, owner);
        pod.metadata.finalizers.get_or_insert_default().push(FINALIZER.into());
        if let Some(index) = index {
            let text = index.to_string();
            if self.limit_per_index().is_some() {
                self.failures_of(index).annotate(&mut pod);
            }
            pod.metadata.annotations.get_or_insert_default().insert(INDEX.into(), text.clone());
            pod.metadata.labels.get_or_insert_default().insert(INDEX.into(), text);
            if let Some(spec) = &mut pod.spec {
                spec.hostname = Some(format!("{name}-{index}"));
                let inits = spec.init_containers.iter_mut().flatten();
                for container in inits.chain(&mut spec.containers) {
                    add_index(container.env.get_or_insert_default());
                }
            }
        }
        self.plan.create_for_owner(&pod, CreateReport::pod(&self.job));
    }

    fn backoff_of_job_ms(&self) -> u64 {
        let failures = self.pods.recent_failures(MAX_BACKOFF_FAILURES);
        failures.map_or(0, |(last_ms, count)| self.remaining_backoff_ms(last_ms, count))
    }

    fn backoff_of_index_ms(&self, index: i32) -> u64 {
        let last_ms = |phase: PodPhase| {
            let pods = self.pods.of_index(index).iter().filter(|pod| pod.phase == phase);
            pods.map(|pod| pod.finished_ms).max().unwrap_or(0)
        };
        let last_failure_ms = last_ms(PodPhase::Failed);
        if last_failure_ms <= last_ms(PodPhase::Succeeded) {
            return 0;
        }
        self.remaining_backoff_ms(last_failure_ms, self.failures_of(index).total() as usize)
    }

    /// The backoff doubles from 10 s up to 10 min with each failure since the last success, and
    /// counts from the last failure.
    fn remaining_backoff_ms(&self, last_failure_ms: u64, num_failures: usize) -> u64 {
        let doubled = INITIAL_BACKOFF_MS << (num_failures.clamp(1, MAX_BACKOFF_FAILURES) - 1);
        (last_failure_ms + doubled.min(MAX_BACKOFF_MS)).saturating_sub(self.view.now_ms)
    }
}

fn add_index(env: &mut Vec<EnvVar>) {
    const NAME: &str = "JOB_COMPLETION_INDEX";
    if env.iter().any(|variable| variable.name == NAME) {
        return;
    }
    let field = ObjectFieldSelector {
        api_version: Some("v1".into()),
        field_path: format!("metadata.labels['{INDEX}']"),
    };
    env.push(EnvVar {
        name: NAME.into(),
        value: None,
        value_from: Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() }),
    });
}
