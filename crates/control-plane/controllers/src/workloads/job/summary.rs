//! What the controller needs to know about a Job's pods. A reconcile only visits the pods that it
//! counts or deletes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicy};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::count::tracked;
use super::failure_policy::{Action, match_policy};
use super::indexes::index_of;
use super::per_index::Failures;
use crate::framework::claimed_pods::OwnerSummary;
use crate::framework::multiset::Multiset;
use crate::framework::pods::{DeletionOrder, finished_ms, is_deleting, is_ready};
use crate::framework::prelude::*;
use crate::framework::ranges::Ranges;
use crate::framework::summary::{Expiry, Summary};

/// The parts of the Job's spec that decide how its pods are judged.
#[derive(Clone, Default, PartialEq)]
pub struct Rules {
    failure_policy: Option<PodFailurePolicy>,
    /// Whether replacement waits until a pod has failed. Otherwise a terminating pod counts as
    /// failed at once.
    pub replaces_only_failed: bool,
}

impl Rules {
    pub fn of(spec: &JobSpec) -> Self {
        Self {
            failure_policy: spec.pod_failure_policy.clone(),
            replaces_only_failed: spec.pod_failure_policy.is_some()
                || spec.pod_replacement_policy.as_deref() == Some("Failed"),
        }
    }
}

pub struct JobPod {
    pub object: Arc<Object>,
    pub phase: PodPhase,
    /// Whether the pod is neither finished nor being deleted.
    pub is_active: bool,
    /// Whether the pod counts as failed, which a terminating one may.
    pub has_failed: bool,
    pub is_tracked: bool,
    is_ready: bool,
    pub index: Option<i32>,
    /// The sum of the restarts of all containers.
    n_restarts: i64,
    pub finished_ms: u64,
    pub failures_before: Failures,
    /// What the pod failure policy does if the pod counts as failed.
    pub action: Option<Action>,
    pub order: DeletionOrder,
}

impl JobPod {
    fn read(pod: &Stored<PartialPod>, rules: &Rules) -> Self {
        let phase = pod.phase();
        let is_terminating = is_deleting(pod) && !phase.is_terminal();
        Self {
            object: Arc::clone(&pod.object),
            phase,
            is_active: !is_deleting(pod) && !phase.is_terminal(),
            has_failed: phase == PodPhase::Failed || is_terminating && !rules.replaces_only_failed,
            is_tracked: tracked(pod),
            is_ready: is_ready(pod),
            index: index_of(pod),
            n_restarts: total_restarts(pod),
            finished_ms: finished_ms(pod),
            failures_before: Failures::before(pod),
            action: rules.failure_policy.as_ref().and_then(|policy| match_policy(policy, pod)),
            order: DeletionOrder::of(pod),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.object.key.name
    }
}

fn total_restarts(pod: &Pod) -> i64 {
    let status = pod.status.as_ref();
    let inits = status.and_then(|status| status.init_container_statuses.as_ref());
    let mains = status.and_then(|status| status.container_statuses.as_ref());
    let statuses = inits.into_iter().chain(mains).flatten();
    statuses.map(|status| i64::from(status.restart_count)).sum()
}

type ByName = BTreeMap<Arc<str>, Arc<JobPod>>;

#[derive(Default)]
pub struct JobPods {
    pub rules: Rules,
    all: ByName,
    pub active: ByName,
    /// The pods with the tracking finalizer.
    pub tracked: ByName,
    /// The tracked pods that have succeeded or failed.
    pub to_count: ByName,
    /// Active pods without the tracking finalizer, such as adopted ones.
    pub untracked: ByName,
    pub n_ready: usize,
    pub n_terminating: usize,
    /// The restarts of the containers of all unfinished pods.
    pub n_restarts: i64,
    by_index: BTreeMap<i32, Vec<Arc<JobPod>>>,
    active_indexes: Multiset<Option<i32>>,
    /// The indexes that need no new pod for now, because they have an unfinished one.
    pub occupied: Ranges,
    /// When the pods in the phase `Succeeded` have finished.
    successes: Multiset<u64>,
    /// The same for `Failed`.
    failures: Multiset<u64>,
}

impl JobPods {
    pub fn of_index(&self, index: i32) -> &[Arc<JobPod>] {
        self.by_index.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Whether an active pod has no index below `n_indexes`, or the same one as another.
    pub fn has_misplaced(&self, n_indexes: i32) -> bool {
        let indexes = &self.active_indexes;
        let is_invalid =
            |index: &Option<i32>| !index.is_some_and(|it| (0..n_indexes).contains(&it));
        indexes.n_distinct() < self.active.len()
            || indexes.first().into_iter().chain(indexes.last()).any(is_invalid)
    }

    /// The time of the last failure and the number of failures, both since the last success. Stops
    /// counting after `max` different times.
    pub fn recent_failures(&self, max: usize) -> Option<(u64, usize)> {
        let last_success = self.successes.last().copied().unwrap_or(0);
        let last = self.failures.last().filter(|at_ms| **at_ms > last_success)?;
        let recent = self.failures.range((Bound::Excluded(last_success), Bound::Unbounded));
        Some((*last, recent.take(max).map(|(_, count)| count).sum()))
    }

    fn update_occupied(&mut self, index: i32) {
        let waits = self.rules.replaces_only_failed;
        let occupies = |pod: &Arc<JobPod>| pod.is_active || waits && !pod.phase.is_terminal();
        if self.of_index(index).iter().any(occupies) {
            self.occupied.insert(index);
        } else {
            self.occupied.remove(index);
        }
    }
}

impl OwnerSummary for JobPods {}

impl Summary for JobPods {
    type Inputs = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    fn insert(&mut self, _: &View<'_>, pod: Arc<Object>) -> Result<Expiry, Error> {
        let pod = Arc::new(JobPod::read(&typed(pod)?, &self.rules));
        let has_ended = pod.has_failed || pod.phase == PodPhase::Succeeded;
        for (pods, belongs) in [
            (&mut self.all, true),
            (&mut self.active, pod.is_active),
            (&mut self.tracked, pod.is_tracked),
            (&mut self.to_count, pod.is_tracked && has_ended),
            (&mut self.untracked, pod.is_active && !pod.is_tracked),
        ] {
            if belongs {
                pods.insert(Arc::clone(pod.name()), Arc::clone(&pod));
            }
        }
        match pod.phase {
            PodPhase::Succeeded => self.successes.insert(pod.finished_ms),
            PodPhase::Failed => self.failures.insert(pod.finished_ms),
            _ => {
                self.n_restarts += pod.n_restarts;
                self.n_terminating += usize::from(!pod.is_active);
            }
        }
        if pod.is_active {
            self.n_ready += usize::from(pod.is_ready);
            self.active_indexes.insert(pod.index);
        }
        if let Some(index) = pod.index {
            self.by_index.entry(index).or_default().push(pod);
            self.update_occupied(index);
        }
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        let Some(pod) = self.all.remove(name) else {
            return;
        };
        for pods in [&mut self.active, &mut self.tracked, &mut self.to_count, &mut self.untracked] {
            pods.remove(name);
        }
        match pod.phase {
            PodPhase::Succeeded => self.successes.remove(&pod.finished_ms),
            PodPhase::Failed => self.failures.remove(&pod.finished_ms),
            _ => {
                self.n_restarts -= pod.n_restarts;
                self.n_terminating -= usize::from(!pod.is_active);
            }
        }
        if pod.is_active {
            self.n_ready -= usize::from(pod.is_ready);
            self.active_indexes.remove(&pod.index);
        }
        if let Some(index) = pod.index {
            let pods = self.by_index.entry(index).or_default();
            pods.retain(|other| !Arc::ptr_eq(other, &pod));
            if pods.is_empty() {
                self.by_index.remove(&index);
            }
            self.update_occupied(index);
        }
    }
}
