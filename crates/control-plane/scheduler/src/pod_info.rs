//! A pod as the scheduler reads it.

use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kontiki_apimachinery::volumes::claims_of;

use crate::labels::Labels;
use crate::rules::{Rules, ask_the_same};
pub use crate::terms::{PodSet, Spread, Term};

/// A parsed pod.
#[derive(Debug)]
pub struct PodInfo {
    /// The object.
    pub pod: Arc<Pod>,
    /// `metadata.uid`.
    pub uid: Arc<str>,
    /// Names of the claims that its volumes are.
    pub claims: Vec<String>,
    /// Namespace and labels: whatever selects pods selects all of a group or nobody.
    pub group: Arc<str>,
    /// What it asks for, shared with others that ask for the same.
    pub rules: Arc<Rules>,
}

impl Deref for PodInfo {
    type Target = Rules;

    fn deref(&self) -> &Rules {
        &self.rules
    }
}

impl PodInfo {
    /// Parses.
    pub fn new(pod: Arc<Pod>) -> Self {
        Self::like(pod, [])
    }

    /// Parses, unless one of these asks for the same: itself as it was before, or the last of its template.
    pub fn like<'a>(pod: Arc<Pod>, others: impl IntoIterator<Item = &'a Arc<Self>>) -> Self {
        let mut others = others.into_iter();
        let known = others.find(|other| ask_the_same(&other.pod, &pod));
        let fellow = known.filter(|it| it.pod.metadata.labels == pod.metadata.labels);
        Self {
            uid: pod.metadata.uid.as_deref().unwrap_or_default().into(),
            claims: claims_of(&pod),
            group: fellow.map_or_else(|| group(&pod), |it| it.group.clone()),
            rules: known.map_or_else(|| Arc::new(Rules::new(&pod)), |it| it.rules.clone()),
            pod,
        }
    }

    /// Whether two states of one pod mean the same to the scheduler: what differs is its status, but for the claims
    /// that were made for it.
    pub fn is_same(&self, other: &Self) -> bool {
        let gates = |info: &Self| info.spec().and_then(|spec| spec.scheduling_gates.clone());
        let made = |info: &Self| info.pod.status.as_ref()?.resource_claim_statuses.clone();
        self.group == other.group
            && self.requests == other.requests
            && self.terminating() == other.terminating()
            && gates(self) == gates(other)
            && made(self) == made(other)
            && (Arc::ptr_eq(&self.pod, &other.pod) || self.pod.spec == other.pod.spec)
    }

    /// Whether two states of one placed pod count the same but for their groups.
    pub fn counts_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rules, &other.rules)
            && self.claims == other.claims
            && self.terminating() == other.terminating()
    }

    /// `spec`, of which a stored pod has only what is read here: see `PartialPod`.
    pub fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }

    /// `metadata.namespace`.
    pub fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// `metadata.name`.
    pub fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    /// `metadata.labels`.
    pub fn labels(&self) -> Option<&Labels> {
        self.pod.metadata.labels.as_ref()
    }

    /// The node in `spec.nodeName`, if bound.
    pub fn bound_node(&self) -> Option<&str> {
        self.pod
            .spec
            .as_ref()?
            .node_name
            .as_deref()
            .filter(|name| !name.is_empty())
    }

    /// Whether it is being deleted.
    pub fn terminating(&self) -> bool {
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
