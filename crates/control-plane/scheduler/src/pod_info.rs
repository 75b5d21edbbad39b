//! What the scheduler keeps of a pod, like upstream's `framework.PodInfo`.
//!
//! A cluster may have a million pods, so a `PodInfo` is small: labels and constraints are shared
//! with similar pods, and the pod itself is only decoded for its own scheduling cycle, or when
//! preemption needs its status.

pub(crate) mod constraints;
pub(crate) mod interner;
pub(crate) mod label_group;
pub(crate) mod selector;
pub(crate) mod source;
pub(crate) mod terms;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};

use crate::pod_info::constraints::PodConstraints;
use crate::pod_info::label_group::LabelGroup;
use crate::pod_info::source::PodSource;
pub use crate::pod_info::terms::{AffinityTerm, PodSet, SpreadConstraint};

/// One version of a pending or placed pod.
#[derive(Debug)]
pub struct PodInfo {
    pub uid: Arc<str>,
    pub group: Arc<LabelGroup>,
    /// Shared between pods whose constraints are equal.
    pub constraints: Arc<PodConstraints>,
    /// The names of the PersistentVolumeClaims that the pod uses.
    pub claims: Box<[String]>,
    /// The inline disks, which pods on the same node may be unable to share.
    pub disks: Box<[Volume]>,
    /// Whether `spec.nodeName` is set. A pod that is only assumed is placed, but not bound.
    pub is_bound: bool,
    is_terminating: bool,
    /// Whether the pod had a digest, which implies that its spec has never changed.
    has_digest: bool,
    start_ms: OnceLock<i64>,
    source: Box<dyn PodSource>,
}

impl Deref for PodInfo {
    type Target = PodConstraints;

    fn deref(&self) -> &PodConstraints {
        &self.constraints
    }
}

impl PodInfo {
    /// Whether two versions of a pod are equivalent for scheduling. Of the status, only requests
    /// and generated claims matter.
    pub fn is_same(&self, other: &Self) -> bool {
        let claim_statuses = |pod: &Pod| pod.status.as_ref()?.resource_claim_statuses.clone();
        let is_same_pod = |(one, other): (Arc<Pod>, Arc<Pod>)| {
            one.spec == other.spec && claim_statuses(&one) == claim_statuses(&other)
        };
        self.group == other.group
            && self.constraints == other.constraints
            && self.is_terminating == other.is_terminating
            && (self.has_digest && other.has_digest
                || self.read().zip(other.read()).is_some_and(is_same_pod))
    }

    /// Whether two versions of a placed pod have the same effect on the cache, apart from their
    /// label groups.
    pub fn has_same_usage(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.constraints, &other.constraints)
            && self.claims == other.claims
            && self.is_terminating == other.is_terminating
    }

    /// Decodes the pod. `None` if that fails.
    pub fn read(&self) -> Option<Arc<Pod>> {
        self.source.decode()
    }

    /// `status.startTime` in Unix milliseconds, or the latest possible time if the pod has not
    /// started.
    pub fn start_ms(&self) -> i64 {
        let read = || Some(self.read()?.status.as_ref()?.start_time.as_ref()?.0.as_millisecond());
        *self.start_ms.get_or_init(|| read().unwrap_or(i64::MAX))
    }

    pub fn namespace(&self) -> &str {
        &self.group.namespace
    }

    pub fn name(&self) -> &str {
        self.source.name()
    }

    pub fn is_terminating(&self) -> bool {
        self.is_terminating
    }
}

/// A pod during its scheduling cycle.
#[derive(Debug, Clone)]
pub struct DecodedPod {
    pub pod: Arc<Pod>,
    pub info: Arc<PodInfo>,
}

impl Deref for DecodedPod {
    type Target = PodInfo;

    fn deref(&self) -> &PodInfo {
        &self.info
    }
}

impl DecodedPod {
    /// The spec of a stored pod contains only the fields that the scheduler reads: see
    /// `PartialPod`.
    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    pub fn volumes(&self) -> &[Volume] {
        self.spec().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
    }
}
