//! `backoffLimitPerIndex`: limits the retries of each index separately.
//!
//! The number of failures of an index is stored in an annotation of its latest pod. So a failed pod
//! is only counted and released after its replacement exists or its index has finally failed.
//! Otherwise, the number could be lost in between.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::meta::annotation;

use super::Reconciler;
use super::indexes::{Indexes, index_of, parse, render};
use super::status::is_ending;
use crate::framework::view::Stored;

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
    fn before(pod: &Pod) -> Self {
        let number = |name: &str| {
            annotation(&pod.metadata, name).and_then(|text| text.parse().ok()).unwrap_or(0)
        };
        Self { counted: number(FAILURES), ignored: number(IGNORED) }
    }

    /// Adds one failure.
    fn plus_one(mut self, ignored: bool) -> Self {
        let count = if ignored { &mut self.ignored } else { &mut self.counted };
        *count = count.saturating_add(1);
        self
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

    /// The indexes that are no longer retried.
    pub fn failed_indexes(&self) -> Indexes {
        let mut failed = parse(self.status.failed_indexes.as_deref().unwrap_or_default());
        failed.truncate(self.spec.completions.unwrap_or(0));
        failed
    }

    /// Whether a failed pod can be counted: either its index has finally failed (which is recorded
    /// here), or its replacement exists. If neither is true, the pod has to be kept.
    pub fn is_settled(&mut self, pod: &Stored<Pod>, ignored: bool, fails_index: bool) -> bool {
        let (Some(limit), Some(index)) = (self.limit_per_index(), index_of(pod)) else {
            return true;
        };
        if is_ending(&self.status) {
            // The pod fails because the Job is ending, so its index is not marked as failed.
            return true;
        }
        let mut failed = self.failed_indexes();
        let after = Failures::before(pod).plus_one(ignored);
        if fails_index || after.counted > limit {
            failed.insert(index);
            self.status.failed_indexes = Some(render(&failed));
        }
        let completed = parse(self.status.completed_indexes.as_deref().unwrap_or_default());
        let last = self.spec.completions.unwrap_or(0);
        let mut others = self.pods.iter();
        index >= last
            || failed.contains(index)
            || completed.contains(index)
            || others.any(|other| {
                let same = index_of(other) == Some(index) && other.uid() != pod.uid();
                same && Failures::before(other).total() >= after.total()
            })
    }

    /// The number of failures for the annotation of an index's next pod.
    pub fn failures_of(&self, index: i32, ignores: &dyn Fn(&Pod) -> bool) -> Failures {
        let pods = self.pods.iter().filter(|pod| index_of(pod) == Some(index));
        let after = pods.map(|pod| Failures::before(pod).plus_one(ignores(pod)));
        after.max_by_key(|it| it.total()).unwrap_or_default()
    }
}
