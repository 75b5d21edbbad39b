//! Counts finished pods, each exactly once.

use k8s_openapi::api::core::v1::Pod;
use kontiki_base::limits;

use super::failure_policy::{Verdict, judge};
use super::indexes::{index_of, parse, render};
use super::{FINALIZER, Work};
use crate::pods::phase;
use crate::view::Found;

/// Bytes of pods that are counted in one step: they change in one transaction with the status.
const COUNTED_BYTES: usize = limits::PROPOSAL_BYTES / 4;

/// Whether a pod is yet to be counted.
pub fn tracked(pod: &Pod) -> bool {
    pod.metadata
        .finalizers
        .iter()
        .flatten()
        .any(|name| name == FINALIZER)
}

impl Work<'_> {
    fn failed(&self, pod: &Pod) -> bool {
        match phase(pod) {
            "Failed" => true,
            "Succeeded" => false,
            _ => pod.metadata.deletion_timestamp.is_some() && !self.replaces_only_failed(),
        }
    }

    /// Whether a pod has an index that the job needs. Others are released without being counted.
    fn is_asked_for(&self, pod: &Pod) -> bool {
        let n_indexes = self.spec.completions.unwrap_or(0);
        !self.indexed() || index_of(pod).is_some_and(|index| (0..n_indexes).contains(&index))
    }

    /// Whether the transaction that counts takes another pod. The first always has room.
    fn has_room(&mut self, pod: &Found<Pod>) -> bool {
        let size_bytes = self.counted_bytes + pod.object.size_bytes();
        let has_room = self.counted_bytes == 0 || size_bytes <= COUNTED_BYTES;
        self.lags |= !has_room;
        has_room
    }

    /// Lets a pod go in that transaction.
    fn let_counted_go(&mut self, pod: &Found<Pod>) {
        self.counted_bytes += pod.object.size_bytes();
        self.let_go(pod);
    }

    /// Counts what has ended and releases it. Returns why the pod failure policy ends the job, if it does.
    pub fn count_finished(&mut self) -> Option<String> {
        let mut completed = parse(self.status.completed_indexes.as_deref().unwrap_or_default());
        // The job may have been made smaller since.
        let n_indexes = self.spec.completions.unwrap_or(0);
        completed.truncate(n_indexes);
        let mut policy_failure = None;
        let (mut succeeded, mut failed) = (0, 0);
        for pod in self.pods.clone() {
            let has_succeeded = phase(&pod) == "Succeeded";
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
                succeeded += i32::from(self.is_asked_for(&pod));
                completed.extend(index_of(&pod).filter(|_| self.is_asked_for(&pod)));
            } else {
                let verdict = self.verdict(&pod);
                let ignored = verdict == Some(Verdict::Ignore);
                let fails_index = verdict == Some(Verdict::FailIndex);
                if let Some(Verdict::FailJob(why)) = verdict {
                    policy_failure = policy_failure.or(Some(why));
                } else if !self.is_settled(&pod, ignored, fails_index) {
                    self.uncounted.push(pod);
                    continue;
                }
                failed += i32::from(!ignored && self.is_asked_for(&pod));
            }
            self.let_counted_go(&pod);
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

    /// Counts the remaining pods when the job ends. If it has failed, pods that are still active count as failed immediately,
    /// even if they take a while to terminate. If it has succeeded, only pods that have failed are counted. Returns the pods
    /// that are released without being counted.
    pub fn count_rest(&mut self, success: bool) -> Vec<Found<Pod>> {
        let mut others = self.active();
        others.retain(|pod| !tracked(pod));
        let mut failed = 0;
        for pod in std::mem::take(&mut self.uncounted) {
            let counts = (!success || self.failed(&pod))
                && self.is_asked_for(&pod)
                && self.verdict(&pod) != Some(Verdict::Ignore);
            if !counts {
                others.push(pod);
            } else if self.has_room(&pod) {
                failed += 1;
                self.let_counted_go(&pod);
            }
        }
        add(&mut self.status.failed, failed);
        others
    }

    /// What the pod failure policy says of a failed pod.
    pub fn verdict(&self, pod: &Pod) -> Option<Verdict> {
        let policy = self.spec.pod_failure_policy.as_ref()?;
        judge(policy, pod)
    }
}

fn add(count: &mut Option<i32>, more: i32) {
    if more > 0 {
        *count = Some(count.unwrap_or(0) + more);
    }
}
