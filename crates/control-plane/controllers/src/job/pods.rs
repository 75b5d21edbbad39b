//! How many pods a job should run now, and how they are created.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use kontiki_apimachinery::meta::{add_finalizer, remove_finalizer};

use super::count::tracked;
use super::failure_policy::Verdict;
use super::indexes::{INDEX, Indexes, index_of, parse};
use super::per_index::Failures;
use super::{FINALIZER, Work};
use crate::plan::{CreateReport, Plan};
use crate::pods::{
    burst, controller_ref, deletion_rank, ended_ms, from_template, is_active, is_finished,
    name_prefix, name_prefix_with, phase,
};
use crate::view::Found;

/// Pods created in one step.
const BURST: usize = 500;
/// First and longest pause after failures, in milliseconds (upstream's defaults).
const BACKOFF_FIRST_MS: u64 = 10_000;
const BACKOFF_CAP_MS: u64 = 600_000;

/// Lets a pod go.
pub fn release(pod: &Found<Pod>, plan: &mut Plan) {
    plan.edit(&pod.object, |value| remove_finalizer(value, FINALIZER));
}

impl Work<'_> {
    /// Takes the finalizer off all pods: nothing is counted any more.
    pub fn release_all(&mut self) {
        for pod in self.pods.clone() {
            release(&pod, &mut self.plan);
        }
    }

    /// Takes active pods that are not tracked into account: they were adopted.
    pub fn track(&mut self) {
        let adopted: Vec<Found<Pod>> = self
            .active()
            .into_iter()
            .filter(|it| !tracked(it))
            .collect();
        for pod in adopted {
            self.plan
                .edit(&pod.object, |value| add_finalizer(value, FINALIZER));
        }
    }

    /// Deletes a pod whose result does not count.
    pub fn dismiss(&mut self, pod: &Found<Pod>) {
        self.plan.delete_released(&pod.object, FINALIZER);
        let message = format!("Deleted pod: {}", pod.name());
        self.plan.event(&self.job, "SuccessfulDelete", message);
    }

    /// Lets a pod go, and ends it if it runs.
    pub fn let_go(&mut self, pod: &Found<Pod>) {
        if is_active(pod) {
            self.dismiss(pod)
        } else {
            release(pod, &mut self.plan)
        }
    }

    /// Creates or deletes towards the wanted number.
    pub fn manage(&mut self, active: &[Found<Pod>]) {
        let n_active = active.len() as i32;
        let succeeded = self.status.succeeded.unwrap_or(0);
        let wanted = match self.spec.completions {
            None if succeeded > 0 => n_active.min(self.parallelism()),
            None => self.parallelism(),
            Some(completions) => {
                let failed = i32::try_from(self.failed_indexes().count()).unwrap_or(i32::MAX);
                let open = completions - succeeded - failed;
                open.min(self.parallelism()).max(0)
            }
        };
        let excess = usize::try_from(n_active - wanted).unwrap_or(0);
        let unwanted = self.unwanted(active, excess);
        if !unwanted.is_empty() {
            unwanted.iter().for_each(|pod| self.dismiss(pod));
            return;
        }
        let waiting = if self.replaces_only_failed() {
            self.terminating()
        } else {
            0
        };
        let most = i32::try_from(burst(&self.job.object, BURST)).unwrap_or(i32::MAX);
        let missing = (wanted - n_active - waiting).min(most);
        if missing <= 0 {
            return;
        }
        // Indexes that fail by themselves wait by themselves.
        let pause = match self.limit_per_index() {
            Some(_) => 0,
            None => self.remaining_backoff_ms(None),
        };
        if pause > 0 {
            self.plan.requeue_after_ms(pause);
        } else if self.indexed() {
            self.create_indexed(active, missing as usize);
        } else {
            (0..missing).for_each(|_| self.create_pod(None));
        }
    }

    /// The pods to delete, at least this many: first those without an index and duplicates of an index.
    fn unwanted(&self, active: &[Found<Pod>], at_least: usize) -> Vec<Found<Pod>> {
        let mut ranked: Vec<&Found<Pod>> = active.iter().collect();
        ranked.sort_by_cached_key(|pod| deletion_rank(pod, 0, self.view.now_ms));
        let mut taken = BTreeSet::new();
        let mut is_of_use = |pod: &&&Found<Pod>| {
            let last = self.spec.completions.unwrap_or(0);
            let index = index_of(pod).filter(|index| (0..last).contains(index));
            !self.indexed() || index.is_some_and(|index| taken.insert(index))
        };
        // The best of an index comes last and stays.
        let (useful, useless): (Vec<_>, Vec<_>) = ranked.iter().rev().partition(|it| is_of_use(it));
        let more = at_least.saturating_sub(useless.len());
        let chosen = useless
            .into_iter()
            .chain(useful.into_iter().rev().take(more));
        chosen.map(Found::clone).collect()
    }

    fn create_indexed(&mut self, active: &[Found<Pod>], missing: usize) {
        let mut taken: Indexes = active.iter().filter_map(|pod| index_of(pod)).collect();
        taken.add_all(parse(
            self.status.completed_indexes.as_deref().unwrap_or_default(),
        ));
        taken.add_all(self.failed_indexes());
        if self.replaces_only_failed() {
            let unfinished = self.pods.iter().filter(|pod| !is_finished(pod));
            taken.extend(unfinished.filter_map(|pod| index_of(pod)));
        }
        for index in taken
            .absent_below(self.spec.completions.unwrap_or(0))
            .take(missing)
        {
            let pause = match self.limit_per_index() {
                Some(_) => self.remaining_backoff_ms(Some(index)),
                None => 0,
            };
            if pause > 0 {
                self.plan.requeue_after_ms(pause);
            } else {
                self.create_pod(Some(index));
            }
        }
    }

    fn create_pod(&mut self, index: Option<i32>) {
        let (owner, name) = (controller_ref(&self.job), self.job.name());
        let prefix = match index {
            Some(index) => name_prefix_with(name, &format!("-{index}-")),
            None => name_prefix(name),
        };
        let mut pod = from_template(&self.spec.template, self.job.namespace(), &prefix, owner);
        pod.metadata
            .finalizers
            .get_or_insert_default()
            .push(FINALIZER.into());
        if let Some(index) = index {
            let text = index.to_string();
            if self.limit_per_index().is_some() {
                self.failures(index).note(&mut pod);
            }
            pod.metadata
                .annotations
                .get_or_insert_default()
                .insert(INDEX.into(), text.clone());
            pod.metadata
                .labels
                .get_or_insert_default()
                .insert(INDEX.into(), text);
            if let Some(spec) = &mut pod.spec {
                spec.hostname = Some(format!("{name}-{index}"));
                let inits = spec.init_containers.iter_mut().flatten();
                for container in inits.chain(&mut spec.containers) {
                    add_index(container.env.get_or_insert_default());
                }
            }
        }
        self.plan
            .create_for_owner(&pod, CreateReport::pod(&self.job));
    }

    fn failures(&self, index: i32) -> Failures {
        let ignores = |pod: &Pod| self.verdict(pod) == Some(Verdict::Ignore);
        self.failures_of(index, &ignores)
    }

    /// Pause after the failures since the last success, of one index or of all: 10 s, 20 s, ... up to 10 min after the
    /// last failure.
    fn remaining_backoff_ms(&self, index: Option<i32>) -> u64 {
        let ended = |wanted: &'static str| {
            let concerned = move |pod: &&Found<Pod>| {
                phase(pod) == wanted && (index.is_none() || index_of(pod) == index)
            };
            let pods = self.pods.iter().filter(concerned);
            pods.map(|pod| ended_ms(pod)).collect::<Vec<_>>()
        };
        let last_success = ended("Succeeded").into_iter().max().unwrap_or(0);
        let failures: Vec<u64> = ended("Failed")
            .into_iter()
            .filter(|at| *at > last_success)
            .collect();
        let Some(last) = failures.iter().max() else {
            return 0;
        };
        let n_failures = match index {
            Some(index) => self.failures(index).total() as usize,
            None => failures.len(),
        };
        let doubled = BACKOFF_FIRST_MS << n_failures.saturating_sub(1).min(10);
        (last + doubled.min(BACKOFF_CAP_MS)).saturating_sub(self.view.now_ms)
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
        value_from: Some(EnvVarSource {
            field_ref: Some(field),
            ..EnvVarSource::default()
        }),
    });
}
