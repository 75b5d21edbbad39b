//! A pod with its scheduling constraints parsed, like upstream's `framework.PodInfo`.

pub(crate) mod constraints;
pub(crate) mod selector;
pub(crate) mod terms;

use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};
use kontiki_apimachinery::volumes::pod_claim_names;

use crate::pod_info::constraints::{PodConstraints, have_same_constraints};
use crate::pod_info::selector::Labels;
pub use crate::pod_info::terms::{AffinityTerm, PodSet, SpreadConstraint};

#[derive(Debug)]
pub struct PodInfo {
    pub pod: Arc<Pod>,
    pub uid: Arc<str>,
    /// The names of the PersistentVolumeClaims that the pod uses.
    pub claims: Vec<String>,
    /// The pod's namespace and labels as one key. A selector matches either all pods of a group or none.
    pub group: Arc<str>,
    /// Shared between pods whose constraints are equal.
    pub constraints: Arc<PodConstraints>,
}

impl Deref for PodInfo {
    type Target = PodConstraints;

    fn deref(&self) -> &PodConstraints {
        &self.constraints
    }
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> Self {
        Self::new_sharing(pod, [])
    }

    /// Like `new`, but shares the constraints of one of `others` if they are equal. Good candidates are the pod's previous
    /// version and the last pod of the same template.
    pub fn new_sharing<'a>(pod: Arc<Pod>, others: impl IntoIterator<Item = &'a Arc<Self>>) -> Self {
        let similar = others
            .into_iter()
            .find(|other| have_same_constraints(&other.pod, &pod));
        let same_labels = similar.filter(|it| it.pod.metadata.labels == pod.metadata.labels);
        Self {
            uid: pod.metadata.uid.as_deref().unwrap_or_default().into(),
            claims: pod_claim_names(&pod),
            group: same_labels.map_or_else(|| group(&pod), |it| it.group.clone()),
            constraints: similar.map_or_else(
                || Arc::new(PodConstraints::new(&pod)),
                |it| it.constraints.clone(),
            ),
            pod,
        }
    }

    /// Whether two versions of a pod are equivalent for scheduling. Of the status, only requests and generated claims matter.
    pub fn is_same(&self, other: &Self) -> bool {
        let gates = |info: &Self| info.spec().and_then(|spec| spec.scheduling_gates.clone());
        let claim_statuses =
            |info: &Self| info.pod.status.as_ref()?.resource_claim_statuses.clone();
        self.group == other.group
            && self.requests == other.requests
            && self.is_terminating() == other.is_terminating()
            && gates(self) == gates(other)
            && claim_statuses(self) == claim_statuses(other)
            && (Arc::ptr_eq(&self.pod, &other.pod) || self.pod.spec == other.pod.spec)
    }

    /// Whether two versions of a placed pod have the same effect on the cache, apart from their label groups.
    pub fn has_same_usage(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.constraints, &other.constraints)
            && self.claims == other.claims
            && self.is_terminating() == other.is_terminating()
    }

    /// The spec of a stored pod contains only the fields that the scheduler reads: see `PartialPod`.
    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    pub fn volumes(&self) -> &[Volume] {
        let volumes = self.spec().and_then(|spec| spec.volumes.as_deref());
        volumes.unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn labels(&self) -> Option<&Labels> {
        self.pod.metadata.labels.as_ref()
    }

    /// `spec.nodeName`, if the pod is bound.
    pub fn bound_node(&self) -> Option<&str> {
        self.spec()?
            .node_name
            .as_deref()
            .filter(|it| !it.is_empty())
    }

    pub fn is_terminating(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }
}

fn group(pod: &Pod) -> Arc<str> {
    let mut text = pod.metadata.namespace.clone().unwrap_or_default();
    for (key, value) in pod.metadata.labels.iter().flatten() {
        text.extend(["\n", key, "=", value]);
    }
    text.into()
}
