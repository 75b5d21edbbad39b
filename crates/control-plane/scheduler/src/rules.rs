//! The parsed scheduling rules of a pod, as filters and scores need them. Pods with the same template share them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Container, NodeSelectorTerm, Pod, PodAffinityTerm, PodSpec, TopologySpreadConstraint,
    WeightedPodAffinityTerm,
};
use kontiki_apimachinery::pod::host_ports::{HostPort, host_ports};
use kontiki_apimachinery::pod::requests::{Resources, is_infeasible, pod_requests};

use crate::counters::Carry;
use crate::labels::Labels;
use crate::terms::{Spread, Term};

/// The parsed rules.
#[derive(Debug)]
pub struct Rules {
    /// Priority.
    pub priority: i32,
    /// Declared requests.
    pub requests: Resources,
    /// Requests with scoring defaults for cpu and memory.
    pub assumed: Resources,
    /// Host ports.
    pub ports: Vec<HostPort>,
    /// Required affinity.
    pub affinity: Vec<Term>,
    /// Required anti-affinity.
    pub anti_affinity: Vec<Term>,
    /// Preferred affinity (positive) and anti-affinity (negative) with weights.
    pub preferred: Vec<(i64, Term)>,
    /// Hard spread constraints.
    pub hard_spread: Vec<Spread>,
    /// Soft spread constraints.
    pub soft_spread: Vec<Spread>,
    /// The only nodes that its node affinity names, if it names any: DaemonSets do.
    pub only_on: Option<Vec<String>>,
    /// Pods with equal signatures get the same answers of node-local plugins.
    pub signature: Arc<str>,
}

/// The constraints of a pod that refer to other pods, as the API defines them.
struct Wishes<'a> {
    together: &'a [PodAffinityTerm],
    apart: &'a [PodAffinityTerm],
    rather_together: &'a [WeightedPodAffinityTerm],
    rather_apart: &'a [WeightedPodAffinityTerm],
    spread: &'a [TopologySpreadConstraint],
}

impl<'a> Wishes<'a> {
    fn of(spec: &'a PodSpec) -> Self {
        let affinity = spec.affinity.as_ref();
        let together = affinity.and_then(|it| it.pod_affinity.as_ref());
        let apart = affinity.and_then(|it| it.pod_anti_affinity.as_ref());
        let spread = spec.topology_spread_constraints.as_deref();
        Self {
            together: together
                .and_then(|it| {
                    it.required_during_scheduling_ignored_during_execution
                        .as_deref()
                })
                .unwrap_or_default(),
            apart: apart
                .and_then(|it| {
                    it.required_during_scheduling_ignored_during_execution
                        .as_deref()
                })
                .unwrap_or_default(),
            rather_together: together
                .and_then(|it| {
                    it.preferred_during_scheduling_ignored_during_execution
                        .as_deref()
                })
                .unwrap_or_default(),
            rather_apart: apart
                .and_then(|it| {
                    it.preferred_during_scheduling_ignored_during_execution
                        .as_deref()
                })
                .unwrap_or_default(),
            spread: spread.unwrap_or_default(),
        }
    }

    /// Whether some wish takes values of the pod's own labels.
    fn read_labels(&self) -> bool {
        let weighted = self.rather_together.iter().chain(self.rather_apart);
        let terms = self.together.iter().chain(self.apart);
        let mut terms = terms.chain(weighted.map(|it| &it.pod_affinity_term));
        terms.any(|it| it.match_label_keys.is_some() || it.mismatch_label_keys.is_some())
            || self.spread.iter().any(|it| it.match_label_keys.is_some())
    }
}

/// Whether the rules of two pods are equal: `Rules::new` reads nothing else than what is compared here. Labels matter to
/// few of them, and a pod gets some when it is bound.
pub fn ask_the_same(one: &Pod, other: &Pod) -> bool {
    let (Some(spec), Some(others)) = (&one.spec, &other.spec) else {
        return false;
    };
    one.metadata.namespace == other.metadata.namespace
        && same_containers(&spec.containers, &others.containers)
        && same_containers(
            spec.init_containers.as_deref().unwrap_or_default(),
            others.init_containers.as_deref().unwrap_or_default(),
        )
        && spec.affinity == others.affinity
        && spec.topology_spread_constraints == others.topology_spread_constraints
        && spec.tolerations == others.tolerations
        && spec.node_selector == others.node_selector
        && spec.scheduler_name == others.scheduler_name
        && spec.priority == others.priority
        && spec.host_network == others.host_network
        && spec.resources == others.resources
        && spec.overhead == others.overhead
        && held(one).eq(held(other))
        && is_infeasible(one) == is_infeasible(other)
        && (one.metadata.labels == other.metadata.labels || !Wishes::of(spec).read_labels())
}

/// What the containers of a pod were promised and have, as far as its node tells.
fn held(pod: &Pod) -> impl Iterator<Item = impl PartialEq + '_> {
    let status = pod.status.as_ref();
    let statuses = status.into_iter().flat_map(|status| {
        let containers = status.container_statuses.iter().flatten();
        containers.chain(status.init_container_statuses.iter().flatten())
    });
    let held = statuses.map(|it| {
        let has = it.resources.as_ref().and_then(|it| it.requests.as_ref());
        (&it.name, has, it.allocated_resources.as_ref())
    });
    held.filter(|(_, has, promised)| has.is_some() || promised.is_some())
}

fn same_containers(some: &[Container], others: &[Container]) -> bool {
    let same = |(one, other): (&Container, &Container)| {
        one.name == other.name
            && one.resources == other.resources
            && one.ports == other.ports
            && one.restart_policy == other.restart_policy
    };
    some.len() == others.len() && some.iter().zip(others).all(same)
}

impl Rules {
    /// Parses. What it reads is compared in `ask_the_same`.
    pub fn new(pod: &Pod) -> Self {
        let (requests, assumed) = pod_requests(pod);
        let empty_labels = Labels::new();
        let labels = pod.metadata.labels.as_ref().unwrap_or(&empty_labels);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let default_spec = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&default_spec);
        let wishes = Wishes::of(spec);
        let term = |term: &PodAffinityTerm| Term::new(term, namespace, labels);
        let weighted = |sign: i64| {
            move |it: &WeightedPodAffinityTerm| {
                let weight = sign * i64::from(it.weight);
                (weight, term(&it.pod_affinity_term))
            }
        };
        let rather_together = wishes.rather_together.iter().map(weighted(1));
        let rather_apart = wishes.rather_apart.iter().map(weighted(-1));
        let constraints = wishes.spread.iter();
        let (hard, soft): (Vec<_>, Vec<_>) =
            constraints.partition(|it| it.when_unsatisfiable != "ScheduleAnyway");
        let spread = |it: &TopologySpreadConstraint| Spread::new(it, namespace, labels);
        let ports = host_ports(spec);
        Self {
            priority: spec.priority.unwrap_or(0),
            affinity: wishes.together.iter().map(term).collect(),
            anti_affinity: wishes.apart.iter().map(term).collect(),
            preferred: rather_together.chain(rather_apart).collect(),
            hard_spread: hard.into_iter().map(spread).collect(),
            soft_spread: soft.into_iter().map(spread).collect(),
            only_on: node_terms(spec).and_then(only_on),
            signature: signature(spec, &requests, &assumed, &ports),
            ports,
            requests,
            assumed,
        }
    }

    /// Terms that concern later pods, too.
    pub fn carried(&self) -> impl Iterator<Item = (Carry, &Term)> {
        let apart = self.anti_affinity.iter().map(|term| (Carry::Apart, term));
        let together = self.affinity.iter().map(|term| (Carry::Together, term));
        let preferred = self.preferred.iter();
        let preferred = preferred.map(|(weight, term)| (Carry::Preferred(*weight), term));
        apart.chain(together).chain(preferred)
    }
}

/// The terms of required node affinity; none when there is none.
fn node_terms(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?;
    Some(&required.node_selector_terms)
}

/// Names that the terms allow; none when some term allows nodes whatever their name.
fn only_on(terms: &[NodeSelectorTerm]) -> Option<Vec<String>> {
    if terms.is_empty() {
        return None;
    }
    let mut names: Vec<String> = Vec::new();
    for term in terms {
        let fields = term.match_fields.iter().flatten();
        let named = fields.filter(|it| it.key == "metadata.name" && it.operator == "In");
        let mut allowed: Option<Vec<String>> = None;
        for field in named {
            let values = field.values.clone().unwrap_or_default();
            allowed = Some(match allowed {
                None => values,
                Some(known) => known.into_iter().filter(|it| values.contains(it)).collect(),
            });
        }
        names.extend(allowed?);
    }
    names.sort();
    names.dedup();
    Some(names)
}

/// What node-local plugins read.
fn signature(
    spec: &PodSpec,
    requests: &Resources,
    assumed: &Resources,
    ports: &[HostPort],
) -> Arc<str> {
    let ports: Vec<_> = ports
        .iter()
        .map(|it| (it.port, &it.protocol, &it.ip))
        .collect();
    let affinity = spec
        .affinity
        .as_ref()
        .and_then(|it| it.node_affinity.as_ref());
    let parts = (
        &spec.scheduler_name,
        &spec.node_selector,
        affinity,
        &spec.tolerations,
        requests.amounts(),
        assumed.amounts(),
        ports,
    );
    serde_json::to_string(&parts)
        .expect("maps with text as keys can always be written")
        .into()
}
