//! How many pods a job should run now, and how they are created.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::count::tracked;
use super::failure_policy::Action;
use super::indexes::{INDEX, Indexes, index_of, parse};
use super::per_index::Failures;
use super::{FINALIZER, Reconciler};
use crate::framework::pods::{
    burst, controller_ref, deletion_rank, finished_ms, from_template, is_active, is_finished,
    name_prefix, name_prefix_with,
};
use crate::framework::prelude::*;

/// The maximum number of pods created in one reconcile.
const BURST: usize = 500;
/// The initial and the maximum backoff after failures (upstream's defaults).
const INITIAL_BACKOFF_MS: u64 = 10_000;
const MAX_BACKOFF_MS: u64 = 600_000;

/// Removes the tracking finalizer from a pod.
pub fn release(pod: &Stored<Pod>, plan: &mut Plan) {
    plan.edit(&pod.object, |value| remove_finalizer(value, FINALIZER));
}

impl Reconciler<'_> {
    /// Removes the tracking finalizer from all pods without counting them.
    pub fn release_all(&mut self) {
        for pod in self.pods.clone() {
            release(&pod, &mut self.plan);
        }
    }

    /// Adds the tracking finalizer to adopted active pods.
    pub fn track(&mut self) {
        let adopted: Vec<Stored<Pod>> =
            self.active().into_iter().filter(|it| !tracked(it)).collect();
        for pod in adopted {
            self.plan.edit(&pod.object, |value| add_finalizer(value, FINALIZER));
        }
    }

    /// Deletes a pod whose result does not count.
    pub fn delete_uncounted(&mut self, pod: &Stored<Pod>) {
        self.plan.delete_released(&pod.object, FINALIZER);
        self.plan.event(&self.job, "SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
    }

    /// Removes a pod's tracking finalizer, and deletes the pod if it is active.
    pub fn release_or_delete(&mut self, pod: &Stored<Pod>) {
        if is_active(pod) { self.delete_uncounted(pod) } else { release(pod, &mut self.plan) }
    }

    /// Creates or deletes pods to reach the desired number of active ones.
    pub fn manage(&mut self, active: &[Stored<Pod>]) {
        let num_active = active.len() as i32;
        let succeeded = self.status.succeeded.unwrap_or(0);
        let desired = match self.spec.completions {
            None if succeeded > 0 => num_active.min(self.parallelism()),
            None => self.parallelism(),
            Some(completions) => {
                let failed = i32::try_from(self.failed_indexes().count()).unwrap_or(i32::MAX);
                let open = completions - succeeded - failed;
                open.min(self.parallelism()).max(0)
            }
        };
        let excess = usize::try_from(num_active - desired).unwrap_or(0);
        let unwanted = self.unwanted(active, excess);
        if !unwanted.is_empty() {
            unwanted.iter().for_each(|pod| self.delete_uncounted(pod));
            return;
        }
        let waiting = if self.replaces_only_failed() { self.terminating() } else { 0 };
        let limit = i32::try_from(burst(&self.job.object, BURST)).unwrap_or(i32::MAX);
        let missing = (desired - num_active - waiting).min(limit);
        if missing <= 0 {
            return;
        }
        // With `backoffLimitPerIndex`, each index has its own backoff.
        let backoff = match self.limit_per_index() {
            Some(_) => 0,
            None => self.remaining_backoff_ms(None),
        };
        if backoff > 0 {
            self.plan.requeue_after_ms(backoff);
        } else if self.indexed() {
            self.create_indexed(active, missing as usize);
        } else {
            (0..missing).for_each(|_| self.create_pod(None));
        }
    }

    /// The pods to delete, at least this many: first those without an index and duplicates of an
    /// index.
    fn unwanted(&self, active: &[Stored<Pod>], at_least: usize) -> Vec<Stored<Pod>> {
        let mut ranked: Vec<&Stored<Pod>> = active.iter().collect();
        ranked.sort_by_cached_key(|pod| deletion_rank(pod, 0, self.view.now_ms));
        let mut taken = BTreeSet::new();
        let mut is_needed = |pod: &&&Stored<Pod>| {
            let last = self.spec.completions.unwrap_or(0);
            let index = index_of(pod).filter(|index| (0..last).contains(index));
            !self.indexed() || index.is_some_and(|index| taken.insert(index))
        };
        // The most valuable pod of an index ranks last, and is kept.
        let (needed, excess_pods): (Vec<_>, Vec<_>) =
            ranked.iter().rev().partition(|it| is_needed(it));
        let more = at_least.saturating_sub(excess_pods.len());
        let chosen = excess_pods.into_iter().chain(needed.into_iter().rev().take(more));
        chosen.map(Stored::clone).collect()
    }

    fn create_indexed(&mut self, active: &[Stored<Pod>], missing: usize) {
        let mut taken: Indexes = active.iter().filter_map(|pod| index_of(pod)).collect();
        taken.add_all(parse(self.status.completed_indexes.as_deref().unwrap_or_default()));
        taken.add_all(self.failed_indexes());
        if self.replaces_only_failed() {
            let unfinished = self.pods.iter().filter(|pod| !is_finished(pod));
            taken.extend(unfinished.filter_map(|pod| index_of(pod)));
        }
        for index in taken.absent_below(self.spec.completions.unwrap_or(0)).take(missing) {
            let backoff = match self.limit_per_index() {
                Some(_) => self.remaining_backoff_ms(Some(index)),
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
                self.failures(index).annotate(&mut pod);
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

    fn failures(&self, index: i32) -> Failures {
        let ignores = |pod: &Pod| self.action_for(pod) == Some(Action::Ignore);
        self.failures_of(index, &ignores)
    }

    /// The remaining backoff for one index or the whole Job. It doubles from 10 s up to 10 min with
    /// each failure since the last success, and counts from the last failure.
    fn remaining_backoff_ms(&self, index: Option<i32>) -> u64 {
        let ended = |desired: PodPhase| {
            let is_relevant = move |pod: &&Stored<Pod>| {
                pod.phase() == desired && (index.is_none() || index_of(pod) == index)
            };
            self.pods.iter().filter(is_relevant).map(|pod| finished_ms(pod)).collect::<Vec<_>>()
        };
        let last_success = ended(PodPhase::Succeeded).into_iter().max().unwrap_or(0);
        let failures: Vec<u64> =
            ended(PodPhase::Failed).into_iter().filter(|at| *at > last_success).collect();
        let Some(last) = failures.iter().max() else {
            return 0;
        };
        let num_failures = match index {
            Some(index) => self.failures(index).total() as usize,
            None => failures.len(),
        };
        let doubled = INITIAL_BACKOFF_MS << num_failures.saturating_sub(1).min(10);
        (last + doubled.min(MAX_BACKOFF_MS)).saturating_sub(self.view.now_ms)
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
