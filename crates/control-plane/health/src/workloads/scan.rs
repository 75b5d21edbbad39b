//! Visits all workloads, Jobs and pods, and picks the suspects: the objects that may have a problem
//! and need a closer look.
//!
//! The cost of the scan grows with the size of the cluster. To keep it low, the scan marks an
//! object as healthy if no problem can arise until the object changes. Later scans skip the marked
//! objects.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::resources::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, HORIZONTAL_POD_AUTOSCALERS, JOBS, PODS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, ResourceId, STATEFUL_SETS,
};
use kontiki_state::{Object, Snapshot};

use super::owners::top_controller;
use super::summary::{NextRun, PodSummary, Summary};
use super::{Result, autoscalers};

const WORKLOADS: [&ResourceId; 5] =
    [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, REPLICA_SETS, REPLICATION_CONTROLLERS];
/// A pod that is younger than this is not examined, unless one of its containers has failed.
const NEW_POD_MS: u64 = 10_000;
/// How long a terminating pod may remain after its grace period before it becomes a suspect.
const TERMINATION_MARGIN_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodState {
    Healthy,
    /// The pod has succeeded or failed. Only its owner can tell whether that is a problem.
    Finished,
    /// The pod has just been created or deleted.
    Changing,
    Suspect,
}

/// Returns the objects that need a closer look, sorted by key: topmost owners, and pods without an
/// owner. An object that cannot be decoded is included, so that its examination reports the error.
pub(super) fn suspects(snapshot: &Snapshot, now_ms: u64) -> Vec<Arc<Object>> {
    let mut suspects = BTreeMap::new();
    let mut add = |object: Arc<Object>| {
        let top = top_controller(snapshot, &object).unwrap_or(object);
        suspects.insert(top.key.clone(), top);
    };
    let unmarked = |resource: &ResourceId| {
        snapshot.list(resource, None, None).filter(|it| !it.is_marked_healthy())
    };

    // Once a controller has one suspect pod, its other pods can be skipped here. Examining the
    // controller covers all of its pods.
    let mut suspect_owners = HashSet::<Arc<str>>::new();
    for pod in unmarked(PODS) {
        let owner = match &pod.header.owners[..] {
            [uid] => Some(Arc::clone(uid)),
            _ => None,
        };
        if owner.as_ref().is_some_and(|it| suspect_owners.contains(it))
            || pod_state(&pod, now_ms) != PodState::Suspect
        {
            continue;
        }
        let controller = top_controller(snapshot, &pod);
        if controller.is_some() {
            suspect_owners.extend(owner);
        }
        add(controller.unwrap_or(pod));
    }

    for resource in WORKLOADS.into_iter().chain([JOBS, HORIZONTAL_POD_AUTOSCALERS]) {
        for object in unmarked(resource) {
            if has_bad_status(&object).unwrap_or(true) {
                add(object);
            } else {
                object.mark_healthy();
            }
        }
    }

    for cron_job in snapshot.list(CRON_JOBS, None, None) {
        let is_on_time = NextRun::of(&cron_job).is_ok_and(|next| match &*next {
            NextRun::Suspended => true,
            NextRun::Never(_) => false,
            NextRun::At { due, .. } => due.at_ms >= now_ms,
        });
        if !is_on_time {
            add(cron_job);
        }
    }
    suspects.into_values().collect()
}

/// Whether the status of a workload, Job or autoscaler shows trouble. Failing pods do not count
/// here, because the scan of pods finds them.
fn has_bad_status(object: &Object) -> Result<bool> {
    if object.header.deleting {
        return Ok(false);
    }
    let summary = Summary::of(object)?;
    let has = |type_, status| summary.condition(type_, status).is_some();
    Ok(match &object.key.resource {
        JOBS => {
            let is_idle = summary.status.active.unwrap_or(0) == 0;
            let should_run = !has("Complete", "True") && summary.spec.suspend != Some(true);
            has("Failed", "True") || (is_idle && should_run)
        }
        HORIZONTAL_POD_AUTOSCALERS => autoscalers::failure(&summary).is_some(),
        _ => summary.lacks_pods() || has("ReplicaFailure", "True") || has("Progressing", "False"),
    })
}

pub(super) fn pod_state(pod: &Object, now_ms: u64) -> PodState {
    if phase(pod).is_terminal() && !pod.header.deleting {
        return PodState::Finished;
    }
    if pod.is_marked_healthy() {
        return PodState::Healthy;
    }
    let Ok(summary) = PodSummary::of(pod) else {
        return PodState::Suspect;
    };
    let is_changing = match summary.deletion_ms {
        Some(deletion_ms) => now_ms < deletion_ms + TERMINATION_MARGIN_MS,
        None if summary.is_ready && !summary.is_restarting(now_ms) => {
            pod.mark_healthy();
            return PodState::Healthy;
        }
        None => now_ms < summary.created_ms + NEW_POD_MS && !summary.has_failure,
    };
    if is_changing { PodState::Changing } else { PodState::Suspect }
}

pub(super) fn phase(pod: &Object) -> PodPhase {
    PodPhase::parse(pod.header.field("status.phase"))
}

/// The number of workloads, without the ReplicaSets that have an owner.
pub(super) fn count_workloads(snapshot: &Snapshot) -> usize {
    let n_all: usize = WORKLOADS.iter().map(|resource| snapshot.count(resource)).sum();
    let sets = snapshot.list(REPLICA_SETS, None, None);
    n_all - sets.filter(|it| !it.header.owners.is_empty()).count()
}
