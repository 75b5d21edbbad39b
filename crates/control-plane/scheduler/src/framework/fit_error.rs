//! The message of a FailedScheduling event, as upstream's `FitError.Error()` formats it.

use std::collections::BTreeMap;

use kontiki_apimachinery::messages::PREEMPTION;

use crate::framework::evaluate::NodeRejections;
use crate::framework::{PreFilterRejection, Rejection};
use crate::plugins::registry::PLUGINS;

/// The reason why a pod fits on no node.
#[derive(Debug, Clone)]
pub enum FitError {
    /// A PreFilter plugin rejected the pod, regardless of the node.
    PreFilter(PreFilterRejection),
    /// Every node failed a filter.
    Filter(NodeRejections),
    /// The filter of the plugin at this index failed with an error on some node.
    Plugin(usize, Rejection),
}

impl FitError {
    /// A bit mask of the plugins that rejected the pod. If there were no nodes, all bits are set,
    /// because any event may help.
    pub fn plugins(&self) -> u32 {
        match self {
            Self::PreFilter(rejected) => 1 << rejected.plugin,
            Self::Plugin(plugin, _) => 1 << plugin,
            Self::Filter(rejections) => match rejections.plugins() {
                0 => u32::MAX,
                rejected => rejected,
            },
        }
    }

    /// `0/2 nodes are available: 1 Insufficient cpu, 1 node(s) were unschedulable. preemption: ...`
    pub fn explain(&self, n_nodes: usize, preemption: &str) -> String {
        if n_nodes == 0 {
            return "no nodes available to schedule pods".into();
        }
        let mut text = match self {
            Self::PreFilter(rejected) => {
                format!("0/{n_nodes} nodes are available: {}.", rejected.reason)
            }
            Self::Filter(rejections) => message(n_nodes, &rejections.counts()),
            Self::Plugin(plugin, error) => {
                format!("running {:?} filter plugin: {}", PLUGINS[*plugin].name(), error.reason)
            }
        };
        if !preemption.is_empty() {
            text.push_str(PREEMPTION);
            text.push_str(preemption);
        }
        text
    }
}

/// Formats rejections and their node counts: `0/2 nodes are available: 2 Insufficient cpu.`
pub fn message(n_nodes: usize, rejections: &[(&Rejection, usize)]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (rejection, n) in rejections {
        for reason in rejection.reasons() {
            *counts.entry(reason).or_default() += n;
        }
    }
    let mut parts: Vec<_> =
        counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    format!("0/{n_nodes} nodes are available: {}.", parts.join(", "))
}
