//! Affinity terms and spread constraints as hash keys, so that pods with equal rules share a counter.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PodAffinityTerm, TopologySpreadConstraint};

use crate::labels::{Labels, Selector};

/// The host label.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// The zone label.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// Topology and largest skew of the constraints that pods without any have (upstream's system defaults).
const DEFAULTS: [(&str, i64); 2] = [(HOSTNAME, 3), (ZONE, 5)];

/// Which pods a counter counts: those of some namespaces that match a selector.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodSet {
    /// Namespaces by name.
    pub namespaces: BTreeSet<String>,
    /// Namespaces by label.
    pub namespace_selector: Option<Selector>,
    /// Labels of the pods.
    pub selector: Selector,
}

/// An affinity or anti-affinity term: a set of pods and the label that says what "together" means.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// The pods.
    pub pods: Arc<PodSet>,
    /// Node label.
    pub topology_key: Arc<str>,
}

/// One topology spread constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spread {
    /// The pods that count.
    pub pods: Arc<PodSet>,
    /// Node label.
    pub topology_key: Arc<str>,
    /// Largest allowed difference.
    pub max_skew: i64,
    /// Fewest domains; below it the global minimum is 0.
    pub min_domains: i64,
    /// Count only nodes that the pod's node affinity admits (the default).
    pub honor_affinity: bool,
    /// Only nodes whose taints the pod tolerates count.
    pub honor_taints: bool,
}

impl Term {
    /// Parses a term of a pod with these labels.
    pub fn new(term: &PodAffinityTerm, namespace: &str, labels: &Labels) -> Self {
        let mut namespaces: BTreeSet<String> = term.namespaces.iter().flatten().cloned().collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(namespace.to_owned());
        }
        let selector = Selector::new(term.label_selector.as_ref())
            .with_label_keys(term.match_label_keys.as_deref(), labels, true)
            .with_label_keys(term.mismatch_label_keys.as_deref(), labels, false);
        let namespace_selector = term.namespace_selector.as_ref();
        Self {
            pods: Arc::new(PodSet {
                namespaces,
                namespace_selector: namespace_selector.map(|it| Selector::new(Some(it))),
                selector,
            }),
            topology_key: term.topology_key.as_str().into(),
        }
    }
}

impl Spread {
    /// Parses a constraint of a pod with these labels.
    pub fn new(constraint: &TopologySpreadConstraint, namespace: &str, labels: &Labels) -> Self {
        let selector = Selector::new(constraint.label_selector.as_ref()).with_label_keys(
            constraint.match_label_keys.as_deref(),
            labels,
            true,
        );
        Self {
            pods: Arc::new(PodSet {
                namespaces: BTreeSet::from([namespace.to_owned()]),
                namespace_selector: None,
                selector,
            }),
            topology_key: constraint.topology_key.as_str().into(),
            max_skew: i64::from(constraint.max_skew),
            min_domains: i64::from(constraint.min_domains.unwrap_or(1)),
            honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    }

    /// The default constraints, all soft, over the pods that a pod's Services and controller select.
    pub fn defaults(peers: PodSet) -> Vec<Self> {
        let peers = Arc::new(peers);
        let default = |(key, max_skew): (&str, i64)| Self {
            pods: peers.clone(),
            topology_key: key.into(),
            max_skew,
            min_domains: 1,
            honor_affinity: true,
            honor_taints: false,
        };
        DEFAULTS.into_iter().map(default).collect()
    }
}
