//! Decides when a job ends, and sets its conditions: SuccessCriteriaMet or FailureTarget
//! immediately, Complete or Failed when the last pod has finished.

use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};
use kontiki_apimachinery::time::unix_ms;

use super::{BURST, Reconciler, success_policy};

/// How a Job ends.
pub struct Ending {
    pub success: bool,
    reason: String,
    message: String,
}

fn find<'a>(status: &'a JobStatus, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == type_ && condition.status == "True")
}

/// Whether the Job is `Complete` or `Failed`.
pub fn is_finished(status: &JobStatus) -> bool {
    find(status, "Complete").or(find(status, "Failed")).is_some()
}

/// Whether the Job's outcome is decided, although pods may still be running.
pub fn is_ending(status: &JobStatus) -> bool {
    find(status, "FailureTarget").or(find(status, "SuccessCriteriaMet")).is_some()
}

impl Reconciler<'_> {
    fn set_condition(&mut self, type_: &str, status: bool, reason: &str, message: &str) {
        let now = self.view.now();
        let conditions = self.status.conditions.get_or_insert_default();
        let status = if status { "True" } else { "False" };
        let condition = JobCondition {
            type_: type_.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_probe_time: Some(now.clone()),
            last_transition_time: Some(now),
        };
        match conditions.iter_mut().find(|old| old.type_ == type_) {
            Some(old) if old.status == status && old.reason.as_deref() == Some(reason) => {}
            Some(old) => *old = condition,
            None => conditions.push(condition),
        }
    }

    /// The Job's outcome, if it is decided.
    pub fn outcome(&mut self, policy_failure: Option<String>) -> Option<Ending> {
        let recorded = |type_: &str, success| {
            find(&self.status, type_).map(|condition| Ending {
                success,
                reason: condition.reason.clone().unwrap_or_default(),
                message: condition.message.clone().unwrap_or_default(),
            })
        };
        if let Some(ending) =
            recorded("FailureTarget", false).or(recorded("SuccessCriteriaMet", true))
        {
            return Some(ending);
        }
        let failure = |reason: &str, message: &str| {
            Some(Ending { success: false, reason: reason.into(), message: message.into() })
        };
        if let Some(message) = policy_failure {
            return failure("PodFailurePolicy", &message);
        }
        if self.past_backoff_limit() {
            return failure("BackoffLimitExceeded", "Job has reached the specified backoff limit");
        }
        if self.past_deadline() {
            return failure("DeadlineExceeded", "Job was active longer than specified deadline");
        }
        let failed = self.n_failed_indexes();
        if self.spec.max_failed_indexes.is_some_and(|limit| failed > limit) {
            return failure(
                "MaxFailedIndexesExceeded",
                "Job has exceeded the specified maximal number of failed indexes",
            );
        }
        let succeeded = self.status.succeeded.unwrap_or(0);
        if failed > 0 && succeeded + failed >= self.spec.completions.unwrap_or(0) {
            return failure("FailedIndexes", "Job has failed indexes");
        }
        // Failure takes precedence over the success policy.
        if self.indexed()
            && let Some(policy) = &self.spec.success_policy
            && let Some(message) = success_policy::met(policy, &self.completed_indexes)
        {
            return Some(Ending { success: true, reason: "SuccessPolicy".into(), message });
        }
        let complete = match self.spec.completions {
            None => succeeded > 0 && self.n_active() == 0,
            Some(completions) => succeeded >= completions,
        };
        complete.then(|| Ending {
            success: true,
            reason: "CompletionsReached".into(),
            message: "Reached expected number of succeeded pods".into(),
        })
    }

    fn past_backoff_limit(&self) -> bool {
        let limit = self.spec.backoff_limit.unwrap_or(6);
        if self.status.failed.unwrap_or(0) > limit {
            return true;
        }
        let template = self.spec.template.spec.as_ref();
        let on_failure = template.and_then(|spec| spec.restart_policy.as_deref());
        if on_failure != Some("OnFailure") {
            return false;
        }
        self.pods.n_restarts >= i64::from(limit.max(1))
    }

    fn past_deadline(&mut self) -> bool {
        let (Some(limit), Some(start)) =
            (self.spec.active_deadline_seconds, self.status.start_time.as_ref())
        else {
            return false;
        };
        if self.suspended() {
            return false;
        }
        let limit_ms = u64::try_from(limit).unwrap_or(0).saturating_mul(1000);
        let due = unix_ms(start).saturating_add(limit_ms);
        if due > self.view.now_ms {
            self.plan.requeue_after_ms(due - self.view.now_ms);
        }
        due <= self.view.now_ms
    }

    /// Sets the interim condition at once, and the final one when no pod is left.
    pub fn finish(&mut self, ending: &Ending) {
        let (target, last) = if ending.success {
            ("SuccessCriteriaMet", "Complete")
        } else {
            ("FailureTarget", "Failed")
        };
        self.set_condition(target, true, &ending.reason, &ending.message);
        if self.is_counting_behind || self.n_active() > 0 || self.n_terminating() > 0 {
            return;
        }
        self.set_condition(last, true, &ending.reason, &ending.message);
        if ending.success {
            self.status.completion_time = Some(self.view.now());
            self.plan.event(&self.job, "Completed", "Job completed");
        } else {
            self.plan.warn(&self.job, &ending.reason, ending.message.clone());
        }
    }

    /// A suspended job has no active pods.
    pub fn suspend(&mut self) {
        for pod in self.pods.active.values().take(BURST) {
            self.delete_uncounted(pod);
        }
        if find(&self.status, "Suspended").is_none() {
            self.set_condition("Suspended", true, "JobSuspended", "Job suspended");
            self.plan.event(&self.job, "Suspended", "Job suspended");
        }
    }

    /// Resuming a job resets its start time.
    pub fn resume(&mut self) {
        if find(&self.status, "Suspended").is_some() {
            self.set_condition("Suspended", false, "JobResumed", "Job resumed");
            self.status.start_time = Some(self.view.now());
            self.plan.event(&self.job, "Resumed", "Job resumed");
        }
    }
}
