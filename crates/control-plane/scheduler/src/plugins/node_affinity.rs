//! `nodeSelector` and node affinity, required and preferred.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::PreferredSchedulingTerm;
use kontiki_apimachinery::scheduling::{node_affinity_admits, node_term_matches};

use crate::framework::{Cycle, PLUGINS, Plugin, Rejection, Scope, default_normalize};
use crate::labels::Labels;
use crate::node_table::NodeTable;
use crate::pod_info::PodInfo;

const MISMATCH: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't match Pod's node affinity/selector",
)];
const NOT_NAMED: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't satisfy plugin(s) [NodeAffinity]",
)];

/// The plugin.
pub struct NodeAffinity;

fn preferred(pod: &PodInfo) -> &[PreferredSchedulingTerm] {
    let affinity = pod.spec().and_then(|spec| spec.affinity.as_ref());
    affinity
        .and_then(|affinity| affinity.node_affinity.as_ref())
        .and_then(|rules| {
            rules
                .preferred_during_scheduling_ignored_during_execution
                .as_deref()
        })
        .unwrap_or_default()
}

/// Whether the pod's selector and required affinity admit a node.
pub fn admits(table: &NodeTable, pod: &PodInfo, slot: usize) -> bool {
    let empty = Labels::new();
    let labels = table.labels(slot).unwrap_or(&empty);
    node_affinity_admits(&pod.pod, labels, table.name(slot))
}

/// If a pod names its nodes, no others are checked, and all of them are reported with the same message (upstream's
/// `PreFilterResult`).
pub fn is_named(table: &NodeTable, pod: &PodInfo, slot: usize) -> Result<(), (usize, Rejection)> {
    let Some(names) = &pod.only_on else {
        return Ok(());
    };
    let found = names.binary_search_by(|name| name.as_str().cmp(table.name(slot)));
    found.map(|_| ()).map_err(|_| not_named())
}

/// The rejection of a node that the pod does not name.
pub fn not_named() -> (usize, Rejection) {
    let mut plugins = PLUGINS.iter();
    let place = plugins.position(|it| it.name() == NodeAffinity.name());
    (
        place.unwrap_or_default(),
        Rejection::unresolvable(NOT_NAMED),
    )
}

impl Plugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }

    fn scope(&self) -> Scope {
        Scope::Node
    }

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        match &cycle.pod.only_on {
            Some(names) if names.is_empty() => Err("pod affinity terms conflict".into()),
            _ => Ok(true),
        }
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        if admits(&cycle.cache.table, cycle.pod, slot) {
            Ok(())
        } else {
            Err(Rejection::unresolvable(MISMATCH))
        }
    }

    fn remedy(&self, cycle: &Cycle<'_>, slot: usize) -> String {
        let selector = cycle
            .pod
            .spec()
            .and_then(|spec| spec.node_selector.as_ref());
        let labels = cycle.cache.table.labels(slot);
        let missing = selector.into_iter().flatten().filter(|(key, value)| {
            labels.and_then(|labels| labels.get(key.as_str())) != Some(value)
        });
        let missing: Vec<_> = missing
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        if missing.is_empty() {
            return "labels that the pod's node affinity asks for".into();
        }
        format!("label {}", missing.join(", "))
    }

    fn weight(&self) -> i64 {
        2
    }

    fn score(&self, cycle: &Cycle<'_>, slot: usize) -> i64 {
        let empty = Labels::new();
        let table = &cycle.cache.table;
        let labels = table.labels(slot).unwrap_or(&empty);
        let terms = preferred(cycle.pod).iter();
        terms
            .filter(|term| node_term_matches(&term.preference, labels, table.name(slot)))
            .map(|term| i64::from(term.weight))
            .sum()
    }

    fn normalize_score(&self, _: &Cycle<'_>, scores: &mut [i64]) {
        default_normalize(scores, false);
    }
}
