//! `backoffLimitPerIndex`: limits the retries of each index separately.
//!
//! The number of failures of an index is stored in an annotation of its latest pod. So a failed pod
//! is only counted and released after its replacement exists or its index has finally failed.
//! Otherwise, the number could be lost in between.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::meta::annotation;

use super::Reconciler;
use super::failure_policy::Action;
use super::status::is_ending;
use super::summary::JobPod;

/// Annotation with the failures of the index before this pod.
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation with the failures before this pod that the pod failure policy ignored.
const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The failure counts of an index.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failures {
    counted: u32,
    ignored: u32,
}

impl Failures {
    /// The failures before this pod, from its annotations.
    pub fn before(pod: &Pod) -> Self {
        let number = |name: &str| {
            annotation(&pod.metadata, name).and_then(|text| text.parse().ok()).unwrap_or(0)
        };
        Self { counted: number(FAILURES), ignored: number(IGNORED) }
    }

    /// The failures up to and including this pod.
    fn after(pod: &JobPod) -> Self {
        let mut failures = pod.failures_before;
        let count = match pod.action {
            Some(Action::Ignore) => &mut failures.ignored,
            _ => &mut failures.counted,
        };
        *count = count.saturating_add(1);
        failures
    }

    /// Counted and ignored failures together, which determine the backoff.
    pub fn total(self) -> u32 {
        self.counted.saturating_add(self.ignored)
    }

    /// Writes the counts to the annotations of the index's next pod.
    pub fn annotate(self, pod: &mut Pod) {
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(FAILURES.into(), self.counted.to_string());
        if self.ignored > 0 {
            annotations.insert(IGNORED.into(), self.ignored.to_string());
        }
    }
}

impl Reconciler<'_> {
    /// `backoffLimitPerIndex`, if the Job is indexed and sets it.
    pub fn limit_per_index(&self) -> Option<u32> {
        if !self.indexed() {
            return None;
        }
        let limit = self.spec.backoff_limit_per_index?;
        Some(u32::try_from(limit).unwrap_or(0))
    }

    /// Whether a failed pod can be counted: either its index has finally failed (which is recorded
    /// here), or its replacement exists. If neither is true, the pod has to be kept.
    pub fn is_settled(&mut self, pod: &JobPod) -> bool {
        let (Some(limit), Some(index)) = (self.limit_per_index(), pod.index) else {
            return true;
        };
        // If the pod fails because the Job is ending, its index is not marked as failed.
        if is_ending(&self.status) || !(0..self.spec.completions.unwrap_or(0)).contains(&index) {
            return true;
        }
        let after = Failures::after(pod);
        if pod.action == Some(Action::FailIndex) || after.counted > limit {
            self.failed_indexes.insert(index);
        }
        self.failed_indexes.contains(index)
            || self.completed_indexes.contains(index)
            || self.pods.of_index(index).iter().any(|other| {
                other.name() != pod.name() && other.failures_before.total() >= after.total()
            })
    }

    /// The number of failures for the annotation of an index's next pod.
    pub fn failures_of(&self, index: i32) -> Failures {
        let after = self.pods.of_index(index).iter().map(|pod| Failures::after(pod));
        after.max_by_key(|it| (it.total(), *it)).unwrap_or_default()
    }
}
