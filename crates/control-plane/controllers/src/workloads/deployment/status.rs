//! The status of a Deployment: counters, the conditions Available, Progressing and ReplicaFailure,
//! and the progress deadline.

use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::time::unix_ms;

use super::Reconciler;
use super::replica_sets::WorkingSet;

const AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";

fn find<'a>(status: &'a DeploymentStatus, type_: &str) -> Option<&'a DeploymentCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_.or_empty() == type_)
}

fn remove(status: &mut DeploymentStatus, type_: &str) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| condition.type_.or_empty() != type_);
    }
}

/// Sets a condition, unless its status and reason are unchanged.
fn set(status: &mut DeploymentStatus, mut condition: DeploymentCondition) {
    if let Some(current) = find(status, condition.type_.or_empty()) {
        if current.status == condition.status && current.reason == condition.reason {
            return;
        }
        if current.status == condition.status {
            condition.last_transition_time = current.last_transition_time.clone();
        }
    }
    remove(status, condition.type_.or_empty());
    status.conditions.get_or_insert_default().push(condition);
}

fn none_if_zero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

impl Reconciler<'_> {
    fn condition(
        &self,
        type_: &str,
        status: &str,
        reason: &str,
        message: String,
    ) -> DeploymentCondition {
        DeploymentCondition {
            type_: Some(type_.into()),
            status: Some(status.into()),
            reason: Some(reason.into()),
            message: Some(message),
            last_update_time: Some(self.view.now()),
            last_transition_time: Some(self.view.now()),
        }
    }

    fn deadline_seconds(&self) -> Option<u64> {
        let seconds = self.spec.progress_deadline_seconds.unwrap_or(600);
        if seconds == i32::MAX { None } else { u64::try_from(seconds).ok() }
    }

    /// Sets the `Progressing` condition if the Deployment has a progress deadline.
    pub fn progressing(&mut self, is_true: bool, reason: &str, message: String) {
        if self.deadline_seconds().is_some() {
            let status = if is_true { "True" } else { "Unknown" };
            let condition = self.condition("Progressing", status, reason, message);
            set(&mut self.status, condition);
        }
    }

    /// Sets the `Progressing` condition only if it is missing.
    pub fn progressing_if_unknown(&mut self, reason: &str, message: String) {
        if find(&self.status, "Progressing").is_none() {
            self.progressing(true, reason, message);
        }
    }

    /// Pausing a rollout stops its progress deadline, and resuming restarts it.
    pub fn check_paused(&mut self) {
        let reason =
            find(&self.status, "Progressing").and_then(|condition| condition.reason.as_deref());
        if reason == Some(TIMED_OUT) {
            return;
        }
        let paused = self.spec.paused == Some(true);
        let was_paused = reason == Some(PAUSED);
        if paused && !was_paused {
            self.progressing(false, PAUSED, "Deployment is paused".into());
        } else if !paused && was_paused {
            self.progressing(false, "DeploymentResumed", "Deployment is resumed".into());
        }
    }

    /// Only updates the status, for a Deployment that is being deleted.
    pub fn sync_status_only(&mut self) {
        self.status = self.calculate_status();
    }

    /// Computes the replica counts and the `Available` condition.
    pub fn calculate_status(&self) -> DeploymentStatus {
        let available = self.total_available();
        let actual: i32 = self.sets().map(WorkingSet::actual).sum();
        let ready =
            |set: &WorkingSet| set.set.status.as_ref().and_then(|status| status.ready_replicas);
        let ready: i32 = self.sets().map(|set| ready(set).unwrap_or(0)).sum();
        let terminating = |set: &WorkingSet| set.set.status.as_ref()?.terminating_replicas;
        let terminating: i32 = self.sets().filter_map(terminating).sum();
        let mut status = DeploymentStatus {
            observed_generation: self.deployment.metadata.generation,
            replicas: none_if_zero(actual),
            updated_replicas: none_if_zero(self.new.as_ref().map_or(0, WorkingSet::actual)),
            ready_replicas: none_if_zero(ready),
            terminating_replicas: Some(terminating),
            available_replicas: none_if_zero(available),
            unavailable_replicas: none_if_zero((self.total_replicas() - available).max(0)),
            ..self.status.clone()
        };
        let (is_available, reason, message) =
            if available >= self.replicas() - self.max_unavailable() {
                ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
            } else {
                let message = "Deployment does not have minimum availability.";
                ("False", "MinimumReplicasUnavailable", message)
            };
        let condition = self.condition("Available", is_available, reason, message.into());
        set(&mut status, condition);
        status
    }

    /// Whether all pods are updated and available.
    pub fn complete(&self, status: &DeploymentStatus) -> bool {
        let desired = self.replicas();
        status.updated_replicas.unwrap_or(0) == desired
            && status.replicas.unwrap_or(0) == desired
            && status.available_replicas.unwrap_or(0) == desired
    }

    fn made_progress(&self, new: &DeploymentStatus) -> bool {
        let empty = DeploymentStatus::default();
        let before = self.deployment.status.as_ref().unwrap_or(&empty);
        let count = |count: Option<i32>| count.unwrap_or(0);
        let old_pods =
            |status: &DeploymentStatus| count(status.replicas) - count(status.updated_replicas);
        count(new.updated_replicas) > count(before.updated_replicas)
            || old_pods(new) < old_pods(before)
            || count(new.ready_replicas) > count(before.ready_replicas)
            || count(new.available_replicas) > count(before.available_replicas)
    }

    fn timed_out(&self, status: &DeploymentStatus) -> bool {
        let (Some(deadline), Some(condition)) =
            (self.deadline_seconds(), find(status, "Progressing"))
        else {
            return false;
        };
        match condition.reason.as_deref() {
            Some(AVAILABLE) => false,
            Some(TIMED_OUT) => true,
            _ => {
                let from = condition.last_update_time.as_ref().map_or(0, unix_ms);
                from + deadline * 1000 < self.view.now_ms
            }
        }
    }

    /// Updates the status during a rollout, which may be complete, progressing or past its
    /// deadline.
    pub fn sync_rollout_status(&mut self) {
        let mut status = self.calculate_status();
        if self.deadline_seconds().is_none() {
            remove(&mut status, "Progressing");
        }
        let current = find(&status, "Progressing").cloned();
        let reason = current.as_ref().and_then(|condition| condition.reason.as_deref());
        let settled = status.replicas == status.updated_replicas && reason == Some(AVAILABLE);
        if self.deadline_seconds().is_some() && !settled {
            self.update_progressing(&mut status, current.as_ref());
        }
        self.update_replica_failure(&mut status);
        self.requeue_for_deadline(&status);
        self.status = status;
    }

    fn update_progressing(
        &self,
        status: &mut DeploymentStatus,
        current: Option<&DeploymentCondition>,
    ) {
        let subject = match &self.new {
            Some(new) => format!("ReplicaSet \"{}\"", new.name()),
            None => format!("Deployment \"{}\"", self.deployment.name()),
        };
        if self.complete(status) {
            let message = format!("{subject} has successfully progressed.");
            set(status, self.condition("Progressing", "True", AVAILABLE, message));
        } else if self.made_progress(status) {
            let message = format!("{subject} is progressing.");
            let mut condition = self.condition("Progressing", "True", "ReplicaSetUpdated", message);
            if let Some(current) = current.filter(|current| current.status.or_empty() == "True") {
                condition.last_transition_time = current.last_transition_time.clone();
            }
            remove(status, "Progressing");
            set(status, condition);
        } else if self.timed_out(status) {
            let message = format!("{subject} has timed out progressing.");
            set(status, self.condition("Progressing", "False", TIMED_OUT, message));
        }
    }

    fn update_replica_failure(&self, status: &mut DeploymentStatus) {
        let mut sets = self.new.iter().chain(&self.old);
        let failure = sets.find_map(|set| {
            let conditions = set.set.status.as_ref()?.conditions.as_ref()?;
            conditions.iter().find(|condition| condition.type_.or_empty() == "ReplicaFailure")
        });
        match failure {
            Some(failure) => set(
                status,
                DeploymentCondition {
                    type_: failure.type_.clone(),
                    status: failure.status.clone(),
                    reason: failure.reason.clone(),
                    message: failure.message.clone(),
                    last_update_time: failure.last_transition_time.clone(),
                    last_transition_time: failure.last_transition_time.clone(),
                },
            ),
            None => remove(status, "ReplicaFailure"),
        }
    }

    fn requeue_for_deadline(&mut self, status: &DeploymentStatus) {
        let (Some(deadline), Some(condition)) =
            (self.deadline_seconds(), find(status, "Progressing"))
        else {
            return;
        };
        // A completed rollout has no deadline, even if pods become unavailable later.
        let is_over = matches!(condition.reason.as_deref(), Some(TIMED_OUT | AVAILABLE));
        if is_over || self.complete(status) {
            return;
        }
        let from = condition.last_update_time.as_ref().map_or(self.view.now_ms, unix_ms);
        let due = from + (deadline + 1) * 1000;
        self.plan.requeue_after_ms(due.saturating_sub(self.view.now_ms));
    }
}
