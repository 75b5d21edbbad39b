//! Counts finished pods, each exactly once.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};
use kontiki_base::limits;

use super::failure_policy::{Action, match_policy};
use super::indexes::{index_of, parse, render};
use super::{FINALIZER, Reconciler};
use crate::framework::view::Stored;

/// The maximum total size of the pods counted in one reconcile, since they change in one
/// transaction with the status.
const COUNTED_BYTES: usize = limits::PROPOSAL_BYTES / 4;

/// Whether a pod still has the tracking finalizer.
pub fn tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER)
}

impl Reconciler<'_> {
    fn failed(&self, pod: &Pod) -> bool {
        match pod.phase() {
            PodPhase::Failed => true,
            PodPhase::Succeeded => false,
            _ => pod.metadata.deletion_timestamp.is_some() && !self.replaces_only_failed(),
        }
    }

    /// Whether a pod has an index that the job needs. Others are released without being counted.
    fn has_valid_index(&self, pod: &Pod) -> bool {
        let num_indexes = self.spec.completions.unwrap_or(0);
        !self.indexed() || index_of(pod).is_some_and(|index| (0..num_indexes).contains(&index))
    }

    /// Whether the counting transaction has room for another pod. The first one always fits.
    fn has_room(&mut self, pod: &Stored<Pod>) -> bool {
        let size_bytes = self.counted_bytes + pod.object.size_bytes();
        let has_room = self.counted_bytes == 0 || size_bytes <= COUNTED_BYTES;
        self.is_counting_behind |= !has_room;
        has_room
    }

    /// Releases a pod in the counting transaction.
    fn release_counted(&mut self, pod: &Stored<Pod>) {
        self.counted_bytes += pod.object.size_bytes();
        self.release_or_delete(pod);
    }

    /// Counts and releases finished pods. Returns a message if the pod failure policy fails the
    /// Job.
    pub fn count_finished(&mut self) -> Option<String> {
        let mut completed = parse(self.status.completed_indexes.as_deref().unwrap_or_default());
        // `spec.completions` may have been reduced.
        let num_indexes = self.spec.completions.unwrap_or(0);
        completed.truncate(num_indexes);
        let mut policy_failure = None;
        let mut succeeded = 0;
        let mut failed = 0;
        for pod in self.pods.clone() {
            let has_succeeded = pod.phase() == PodPhase::Succeeded;
            if !tracked(&pod) {
                continue;
            }
            if !has_succeeded && !self.failed(&pod) {
                self.uncounted.push(pod);
                continue;
            }
            if !self.has_room(&pod) {
                continue;
            }
            if has_succeeded {
                if self.has_valid_index(&pod) {
                    succeeded += 1;
                    completed.extend(index_of(&pod));
                }
            } else {
                let action_for = self.action_for(&pod);
                let ignored = action_for == Some(Action::Ignore);
                let fails_index = action_for == Some(Action::FailIndex);
                if let Some(Action::FailJob(message)) = action_for {
                    policy_failure = policy_failure.or(Some(message));
                } else if !self.is_settled(&pod, ignored, fails_index) {
                    self.uncounted.push(pod);
                    continue;
                }
                failed += i32::from(!ignored && self.has_valid_index(&pod));
            }
            self.release_counted(&pod);
        }
        add(&mut self.status.failed, failed);
        if self.indexed() {
            let count = completed.count() as i32;
            self.status.succeeded = (count > 0).then_some(count);
            self.status.completed_indexes = (count > 0).then(|| render(&completed));
        } else {
            add(&mut self.status.succeeded, succeeded);
        }
        if self.limit_per_index().is_some() {
            self.status.failed_indexes.get_or_insert_default();
        }
        policy_failure
    }

    /// Counts the remaining pods when the job ends. If it has failed, pods that are still active
    /// count as failed immediately, even if they take a while to terminate. If it has succeeded,
    /// only pods that have failed are counted. Returns the pods that are released without being
    /// counted.
    pub fn count_rest(&mut self, success: bool) -> Vec<Stored<Pod>> {
        let mut others = self.active();
        others.retain(|pod| !tracked(pod));
        let mut failed = 0;
        for pod in std::mem::take(&mut self.uncounted) {
            let counts = (!success || self.failed(&pod))
                && self.has_valid_index(&pod)
                && self.action_for(&pod) != Some(Action::Ignore);
            if !counts {
                others.push(pod);
            } else if self.has_room(&pod) {
                failed += 1;
                self.release_counted(&pod);
            }
        }
        add(&mut self.status.failed, failed);
        others
    }

    /// The action that the pod failure policy takes for a failed pod.
    pub fn action_for(&self, pod: &Pod) -> Option<Action> {
        let policy = self.spec.pod_failure_policy.as_ref()?;
        match_policy(policy, pod)
    }
}

fn add(count: &mut Option<i32>, more: i32) {
    if more > 0 {
        *count = Some(count.unwrap_or(0) + more);
    }
}
