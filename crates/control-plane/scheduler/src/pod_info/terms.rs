//! Affinity terms and spread constraints in a comparable form, so that pods with equal ones share a
//! counter.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PodAffinityTerm, TopologySpreadConstraint};

use crate::pod_info::selector::{Labels, Selector};

pub const HOSTNAME: &str = "kubernetes.io/hostname";
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// The topology key and `maxSkew` of upstream's system default constraints, for pods that have
/// none.
const DEFAULTS: [(&str, i64); 2] = [(HOSTNAME, 3), (ZONE, 5)];

/// Selects pods by namespace and labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PodSet {
    pub namespaces: BTreeSet<String>,
    pub namespace_selector: Option<Selector>,
    pub selector: Selector,
}

/// A pod affinity or anti-affinity term.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AffinityTerm {
    pub pods: Arc<PodSet>,
    pub topology_key: Arc<str>,
}

/// A topology spread constraint.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SpreadConstraint {
    pub pods: Arc<PodSet>,
    pub topology_key: Arc<str>,
    pub max_skew: i64,
    /// With fewer eligible domains than this, the global minimum counts as 0.
    pub min_domains: i64,
    /// Whether only nodes that match the pod's node affinity are counted (the default).
    pub honor_affinity: bool,
    /// Whether only nodes whose taints the pod tolerates are counted.
    pub honor_taints: bool,
}

impl AffinityTerm {
    /// `namespace` and `labels` are those of the pod that has the term.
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

impl SpreadConstraint {
    /// `namespace` and `labels` are those of the pod that has the constraint.
    pub fn new(constraint: &TopologySpreadConstraint, namespace: &str, labels: &Labels) -> Self {
        let keys = constraint.match_label_keys.as_deref();
        let selector =
            Selector::new(constraint.label_selector.as_ref()).with_label_keys(keys, labels, true);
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

    /// The default constraints, all soft, over the pods that a pod's Services and controller
    /// select.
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
