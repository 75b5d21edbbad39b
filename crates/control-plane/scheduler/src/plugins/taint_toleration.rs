//! Filters nodes with taints that the pod does not tolerate, and prefers nodes with fewer
//! `PreferNoSchedule` taints.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use kontiki_apimachinery::scheduling::any_tolerates;

use crate::cache::node_table::NodeTable;
use crate::framework::{CycleState, Plugin, Rejection, Scope, default_normalize};
use crate::pod_info::DecodedPod;

const TAINTED: &str = "node(s) had untolerated taint(s)";

pub struct TaintToleration;

pub fn tolerations(pod: &DecodedPod) -> &[Toleration] {
    let spec = pod.spec();
    spec.and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default()
}

fn untolerated<'a>(
    table: &'a NodeTable,
    pod: &'a DecodedPod,
    slot: usize,
) -> impl Iterator<Item = &'a Taint> {
    let is_hard = |effect: &str| effect == "NoSchedule" || effect == "NoExecute";
    table
        .taints(slot)
        .iter()
        .filter(move |taint| is_hard(&taint.effect) && !any_tolerates(tolerations(pod), taint))
}

/// Whether the pod tolerates all `NoSchedule` and `NoExecute` taints of a node.
pub fn tolerates(table: &NodeTable, pod: &DecodedPod, slot: usize) -> bool {
    untolerated(table, pod, slot).next().is_none()
}

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn scope(&self) -> Scope {
        Scope::Node
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        if tolerates(&cycle.cache.table, cycle.pod, slot) {
            Ok(())
        } else {
            Err(Rejection::unresolvable(TAINTED))
        }
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let taints = untolerated(&cycle.cache.table, cycle.pod, slot).map(|taint| {
            let value = taint.value.as_deref().unwrap_or_default();
            let equals = if value.is_empty() { "" } else { "=" };
            format!("{}{equals}{value}:{}", taint.key, taint.effect)
        });
        format!("tolerate {}", taints.collect::<Vec<_>>().join(", "))
    }

    fn weight(&self) -> i64 {
        3
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        let taints = cycle.cache.table.taints(slot).iter();
        taints
            .filter(|taint| taint.effect == "PreferNoSchedule")
            .filter(|taint| !any_tolerates(tolerations(cycle.pod), taint))
            .count() as i64
    }

    fn normalize_score(&self, _: &CycleState<'_>, scores: &mut [i64]) {
        default_normalize(scores, true);
    }
}
