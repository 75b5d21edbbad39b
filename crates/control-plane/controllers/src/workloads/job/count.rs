//! Counts finished pods, each exactly once.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::limits;

use super::failure_policy::Action;
use super::indexes::render;
use super::summary::JobPod;
use super::{BURST, FINALIZER, Reconciler};

/// The maximum total size of the pods counted in one reconcile, since they change in one
/// transaction with the status.
const COUNTED_BYTES: usize = limits::PROPOSAL_BYTES / 4;

/// Whether a pod still has the tracking finalizer.
pub fn tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER)
}

impl<'a> Reconciler<'a> {
    /// Whether a pod has an index that the job needs. Others are released without being counted.
    fn has_valid_index(&self, pod: &JobPod) -> bool {
        let num_indexes = self.spec.completions.unwrap_or(0);
        !self.indexed() || pod.index.is_some_and(|index| (0..num_indexes).contains(&index))
    }

    /// Whether the counting transaction has room for another pod. The first one always fits.
    fn has_room(&mut self, pod: &JobPod) -> bool {
        let size_bytes = self.counted_bytes + pod.object.size_bytes();
        let has_room = self.counted_bytes == 0 || size_bytes <= COUNTED_BYTES;
        self.is_counting_behind |= !has_room;
        has_room
    }

    /// Releases a pod in the counting transaction.
    fn release_counted(&mut self, pod: &'a JobPod) {
        self.counted_bytes += pod.object.size_bytes();
        self.counted.insert(pod.name());
        self.release_or_delete(pod);
    }

    /// Counts and releases finished pods. Returns a message if the pod failure policy fails the
    /// Job.
    pub fn count_finished(&mut self) -> Option<String> {
        let mut policy_failure = None;
        let mut succeeded = Vec::new();
        let mut n_failed = 0;
        for pod in self.pods.to_count.values() {
            if !self.has_room(pod) {
                break;
            }
            if pod.phase == PodPhase::Succeeded {
                if self.has_valid_index(pod) {
                    succeeded.push(pod);
                }
            } else {
                if let Some(Action::FailJob(message)) = &pod.action {
                    policy_failure.get_or_insert_with(|| message.clone());
                } else if !self.is_settled(pod) {
                    continue;
                }
                let is_ignored = pod.action == Some(Action::Ignore);
                n_failed += i32::from(!is_ignored && self.has_valid_index(pod));
            }
            self.release_counted(pod);
        }
        add(&mut self.status.failed, n_failed);
        if self.indexed() {
            self.completed_indexes.extend(succeeded.iter().filter_map(|pod| pod.index));
            let count = self.completed_indexes.count() as i32;
            self.status.succeeded = (count > 0).then_some(count);
            self.status.completed_indexes = (count > 0).then(|| render(&self.completed_indexes));
        } else {
            add(&mut self.status.succeeded, succeeded.len() as i32);
        }
        if self.limit_per_index().is_some() {
            self.status.failed_indexes = Some(render(&self.failed_indexes));
        }
        policy_failure
    }

    /// Counts the remaining pods when the job ends. If it has failed, pods that are still active
    /// count as failed immediately, even if they take a while to terminate. If it has succeeded,
    /// only pods that have failed are counted. Returns the pods that are released without being
    /// counted.
    pub fn count_rest(&mut self, success: bool) -> Vec<&'a JobPod> {
        if self.is_counting_behind {
            // The remaining pods may have succeeded, which the next reconcile counts first.
            return Vec::new();
        }
        let mut others: Vec<&JobPod> = self.pods.untracked.values().map(|pod| &**pod).collect();
        let mut n_failed = 0;
        for pod in self.pods.tracked.values() {
            if self.counted.contains(&**pod.name()) {
                continue;
            }
            let counts = (!success || pod.has_failed)
                && self.has_valid_index(pod)
                && pod.action != Some(Action::Ignore);
            if !counts {
                others.push(pod);
            } else if self.has_room(pod) {
                n_failed += 1;
                self.release_counted(pod);
            } else {
                break;
            }
        }
        add(&mut self.status.failed, n_failed);
        others.truncate(BURST);
        others
    }
}

fn add(count: &mut Option<i32>, more: i32) {
    if more > 0 {
        *count = Some(count.unwrap_or(0) + more);
    }
}
