//! `nodeSelector` and node affinity, required and preferred.

use k8s_openapi::api::core::v1::PreferredSchedulingTerm;
use kontiki_apimachinery::scheduling::{matches_node_affinity, node_term_matches};

use crate::cache::node_table::NodeTable;
use crate::framework::{CycleState, Plugin, Rejection, Scope, default_normalize};
use crate::pod_info::DecodedPod;

const MISMATCH: &str = "node(s) didn't match Pod's node affinity/selector";
pub const NOT_NAMED: &str = "node(s) didn't satisfy plugin(s) [NodeAffinity]";

pub struct NodeAffinity;

impl NodeAffinity {
    pub const NAME: &str = "NodeAffinity";
}

fn preferred(pod: &DecodedPod) -> Option<&[PreferredSchedulingTerm]> {
    let affinity = pod.spec()?.affinity.as_ref()?.node_affinity.as_ref()?;
    affinity.preferred_during_scheduling_ignored_during_execution.as_deref()
}

/// Whether a node matches the pod's node selector and required node affinity.
pub fn admits(table: &NodeTable, pod: &DecodedPod, slot: usize) -> bool {
    let labels = table.node_ref(slot).labels;
    matches_node_affinity(&pod.pod, labels, table.name(slot))
}

/// False if the pod names specific nodes and this is not one of them. Such nodes skip the filters,
/// and are all rejected with `NOT_NAMED` (upstream's `PreFilterResult`).
pub fn is_named(table: &NodeTable, pod: &DecodedPod, slot: usize) -> bool {
    let name = table.name(slot);
    let is_listed = |names: &Vec<String>| names.binary_search_by_key(&name, |it| it).is_ok();
    pod.node_names.as_ref().is_none_or(is_listed)
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        Self::NAME
    }

    fn scope(&self) -> Scope {
        Scope::Node
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        match &cycle.pod.node_names {
            Some(names) if names.is_empty() => Err("pod affinity terms conflict".into()),
            _ => Ok(true),
        }
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        if admits(&cycle.cache.table, cycle.pod, slot) {
            Ok(())
        } else {
            Err(Rejection::unresolvable(MISMATCH))
        }
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let selector = cycle.pod.spec().and_then(|it| it.node_selector.as_ref());
        let labels = cycle.cache.table.node_ref(slot).labels;
        let missing: Vec<_> = selector
            .into_iter()
            .flatten()
            .filter(|(key, value)| labels.get(*key) != Some(value))
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        if missing.is_empty() {
            return "labels that match the pod's node affinity".into();
        }
        format!("label {}", missing.join(", "))
    }

    fn weight(&self) -> i64 {
        2
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        let table = &cycle.cache.table;
        let labels = table.node_ref(slot).labels;
        preferred(cycle.pod)
            .unwrap_or_default()
            .iter()
            .filter(|term| node_term_matches(&term.preference, labels, table.name(slot)))
            .map(|term| i64::from(term.weight))
            .sum()
    }

    fn normalize_score(&self, _: &CycleState<'_>, scores: &mut [i64]) {
        default_normalize(scores, false);
    }
}
