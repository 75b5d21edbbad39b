//! The parsed scheduling constraints of a pod. Pods with the same template share them.

use std::hash::{Hash, Hasher};
use std::iter::repeat;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Container, NodeSelectorTerm, Pod, PodAffinityTerm, PodSpec, TopologySpreadConstraint,
    WeightedPodAffinityTerm,
};
use kontiki_apimachinery::pod::constraint_fields::{same_container_fields, same_spec_fields};
use kontiki_apimachinery::pod::host_ports::{HostPort, host_ports};
use kontiki_apimachinery::pod::requests::{Resources, is_resize_infeasible, pod_requests};

use crate::cache::pod_counters::TermKind;
use crate::pod_info::selector::Labels;
use crate::pod_info::terms::{AffinityTerm, SpreadConstraint};

#[derive(Debug, PartialEq, Eq)]
pub struct PodConstraints {
    pub scheduler_name: Option<String>,
    /// Whether the pod has scheduling gates.
    pub is_gated: bool,
    pub priority: i32,
    pub requests: Resources,
    /// `requests` with defaults for missing CPU and memory requests. Used for scoring.
    pub non_zero_requests: Resources,
    pub ports: Vec<HostPort>,
    /// Required affinity.
    pub affinity: Vec<AffinityTerm>,
    /// Required anti-affinity.
    pub anti_affinity: Vec<AffinityTerm>,
    /// Preferred affinity (positive) and anti-affinity (negative) with weights.
    pub preferred: Vec<(i64, AffinityTerm)>,
    /// `DoNotSchedule` spread constraints.
    pub hard_spread: Vec<SpreadConstraint>,
    /// `ScheduleAnyway` spread constraints.
    pub soft_spread: Vec<SpreadConstraint>,
    /// The sorted names of the only nodes that the node affinity allows, if it selects by name, as
    /// for DaemonSet pods.
    pub node_names: Option<Vec<String>>,
    /// Node-local plugins give the same results for pods with equal signatures.
    pub signature: Arc<str>,
}

impl Hash for PodConstraints {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The signature covers the requests, the ports and the node affinity.
        (&self.signature, self.priority).hash(state);
        (&self.affinity, &self.anti_affinity, &self.preferred).hash(state);
        (&self.hard_spread, &self.soft_spread).hash(state);
    }
}

/// The constraints of a pod that refer to other pods, as the API defines them.
struct InterPodSpec<'a> {
    affinity: &'a [PodAffinityTerm],
    anti_affinity: &'a [PodAffinityTerm],
    preferred_affinity: &'a [WeightedPodAffinityTerm],
    preferred_anti_affinity: &'a [WeightedPodAffinityTerm],
    spread: &'a [TopologySpreadConstraint],
}

impl<'a> InterPodSpec<'a> {
    fn new(spec: &'a PodSpec) -> Self {
        let all = spec.affinity.as_ref();
        let affinity = all.and_then(|it| it.pod_affinity.as_ref());
        let anti_affinity = all.and_then(|it| it.pod_anti_affinity.as_ref());
        let spread = spec.topology_spread_constraints.as_deref();
        Self {
            affinity: or_empty(
                affinity.map(|it| &it.required_during_scheduling_ignored_during_execution),
            ),
            anti_affinity: or_empty(
                anti_affinity.map(|it| &it.required_during_scheduling_ignored_during_execution),
            ),
            preferred_affinity: or_empty(
                affinity.map(|it| &it.preferred_during_scheduling_ignored_during_execution),
            ),
            preferred_anti_affinity: or_empty(
                anti_affinity.map(|it| &it.preferred_during_scheduling_ignored_during_execution),
            ),
            spread: spread.unwrap_or_default(),
        }
    }

    /// Whether any term or constraint uses the values of the pod's own labels.
    fn uses_pod_labels(&self) -> bool {
        let weighted = [self.preferred_affinity, self.preferred_anti_affinity];
        let preferred = weighted.into_iter().flatten().map(|it| &it.pod_affinity_term);
        let required = self.affinity.iter().chain(self.anti_affinity);
        let mut terms = required.chain(preferred);
        terms.any(|it| it.match_label_keys.is_some() || it.mismatch_label_keys.is_some())
            || self.spread.iter().any(|it| it.match_label_keys.is_some())
    }
}

/// Whether a pod's constraints depend on its labels.
pub fn uses_pod_labels(pod: &Pod) -> bool {
    let spec = pod.spec.as_ref();
    spec.is_some_and(|spec| InterPodSpec::new(spec).uses_pod_labels())
}

fn or_empty<T>(list: Option<&Option<Vec<T>>>) -> &[T] {
    list.and_then(Option::as_deref).unwrap_or_default()
}

/// Whether two pods have equal constraints. This must compare everything that `PodConstraints::new`
/// reads. Labels are only compared if a constraint uses them, because binding adds labels to a pod.
pub fn have_same_constraints(one: &Pod, other: &Pod) -> bool {
    let (Some(spec), Some(others)) = (&one.spec, &other.spec) else {
        return false;
    };
    one.metadata.namespace == other.metadata.namespace
        && same_containers(&spec.containers, &others.containers)
        && same_containers(
            spec.init_containers.as_deref().unwrap_or_default(),
            others.init_containers.as_deref().unwrap_or_default(),
        )
        && same_spec_fields(spec, others)
        && spec.scheduling_gates == others.scheduling_gates
        && status_requests(one).eq(status_requests(other))
        && is_resize_infeasible(one) == is_resize_infeasible(other)
        && (one.metadata.labels == other.metadata.labels
            || !InterPodSpec::new(spec).uses_pod_labels())
}

/// The actual and the allocated requests of each container, as its node reports them.
fn status_requests(pod: &Pod) -> impl Iterator<Item = impl PartialEq + '_> {
    let status = pod.status.as_ref();
    let statuses = status.into_iter().flat_map(|status| {
        let containers = status.container_statuses.iter().flatten();
        containers.chain(status.init_container_statuses.iter().flatten())
    });
    let status_requests = statuses.map(|it| {
        let actual = it.resources.as_ref().and_then(|it| it.requests.as_ref());
        (&it.name, actual, it.allocated_resources.as_ref())
    });
    status_requests.filter(|(_, actual, allocated)| actual.is_some() || allocated.is_some())
}

fn same_containers(some: &[Container], others: &[Container]) -> bool {
    let same = |(one, other): (&Container, &Container)| {
        one.name == other.name && same_container_fields(one, other)
    };
    some.len() == others.len() && some.iter().zip(others).all(same)
}

impl PodConstraints {
    /// Every field of the spec that is read here must be listed in `constraint_fields`, except for
    /// the scheduling gates: a pod with gates has no digest.
    pub fn new(pod: &Pod) -> Self {
        let (requests, non_zero_requests) = pod_requests(pod);
        let empty_labels = Labels::new();
        let labels = pod.metadata.labels.as_ref().unwrap_or(&empty_labels);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let default_spec = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default_spec);
        let inter_pod = InterPodSpec::new(spec);
        let term = |term: &PodAffinityTerm| AffinityTerm::new(term, namespace, labels);
        let weighted = |sign: i64| {
            move |it: &WeightedPodAffinityTerm| {
                let weight = sign * i64::from(it.weight);
                (weight, term(&it.pod_affinity_term))
            }
        };
        let preferred_affinity = inter_pod.preferred_affinity.iter().map(weighted(1));
        let preferred_anti_affinity = inter_pod.preferred_anti_affinity.iter().map(weighted(-1));
        let constraints = inter_pod.spread.iter();
        let (hard, soft): (Vec<_>, Vec<_>) =
            constraints.partition(|it| it.when_unsatisfiable != "ScheduleAnyway");
        let spread = |it: &TopologySpreadConstraint| SpreadConstraint::new(it, namespace, labels);
        let ports = host_ports(spec);
        Self {
            scheduler_name: spec.scheduler_name.clone(),
            is_gated: spec.scheduling_gates.as_ref().is_some_and(|it| !it.is_empty()),
            priority: spec.priority.unwrap_or(0),
            affinity: inter_pod.affinity.iter().map(term).collect(),
            anti_affinity: inter_pod.anti_affinity.iter().map(term).collect(),
            preferred: preferred_affinity.chain(preferred_anti_affinity).collect(),
            hard_spread: hard.into_iter().map(spread).collect(),
            soft_spread: soft.into_iter().map(spread).collect(),
            node_names: node_terms(spec).and_then(node_names),
            signature: signature(spec, &requests, &non_zero_requests, &ports),
            ports,
            requests,
            non_zero_requests,
        }
    }

    /// All inter-pod terms. Once the pod is placed, they also affect pods that are scheduled later.
    pub fn affinity_terms(&self) -> impl Iterator<Item = (TermKind, &AffinityTerm)> {
        let anti_affinity = repeat(TermKind::RequiredAntiAffinity).zip(&self.anti_affinity);
        let affinity = repeat(TermKind::RequiredAffinity).zip(&self.affinity);
        let preferred =
            self.preferred.iter().map(|(weight, term)| (TermKind::Preferred(*weight), term));
        anti_affinity.chain(affinity).chain(preferred)
    }
}

/// The terms of the required node affinity, if any.
fn node_terms(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    Some(&required.node_selector_terms)
}

/// The node names that the terms allow. `None` if any term does not restrict the name.
fn node_names(terms: &[NodeSelectorTerm]) -> Option<Vec<String>> {
    if terms.is_empty() {
        return None;
    }
    let mut names: Vec<String> = Vec::new();
    for term in terms {
        let fields = term.match_fields.iter().flatten();
        let mut lists = fields
            .filter(|it| it.key == "metadata.name" && it.operator == "In")
            .map(|it| it.values.clone().unwrap_or_default());
        let mut allowed = lists.next()?;
        for list in lists {
            allowed.retain(|name| list.contains(name));
        }
        names.extend(allowed);
    }
    names.sort();
    names.dedup();
    Some(names)
}

/// Serializes everything that node-local plugins read from a pod.
fn signature(
    spec: &PodSpec,
    requests: &Resources,
    non_zero_requests: &Resources,
    ports: &[HostPort],
) -> Arc<str> {
    let ports: Vec<_> = ports.iter().map(|it| (it.port, &it.protocol, &it.ip)).collect();
    let affinity = spec.affinity.as_ref();
    let parts = (
        &spec.scheduler_name,
        &spec.node_selector,
        affinity.and_then(|it| it.node_affinity.as_ref()),
        &spec.tolerations,
        requests.to_serializable(),
        non_zero_requests.to_serializable(),
        ports,
    );
    serde_json::to_string(&parts).expect("maps with string keys always serialize to JSON").into()
}
