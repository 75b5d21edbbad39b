//! The words of a FailedScheduling event, as upstream's `FitError.Error()`.

use std::collections::BTreeMap;

use crate::evaluate::Refusals;
use crate::framework::{Refused, Rejection};

/// Why a pod has no node.
#[derive(Debug, Clone)]
pub enum Failure {
    /// PreFilter refused: it is the same for every node.
    Everywhere(Refused),
    /// Each node refuses for a reason of its own.
    Each(Refusals),
}

impl Failure {
    /// The plugins that refused, a bit each; all where there was no node to refuse, for then any change may help.
    pub fn plugins(&self) -> u32 {
        match self {
            Self::Everywhere(refused) => 1 << refused.plugin,
            Self::Each(refusals) => match refusals.plugins() {
                0 => u32::MAX,
                refused => refused,
            },
        }
    }

    /// `0/2 nodes are available: 1 Insufficient cpu, 1 node(s) were unschedulable. preemption: ...`
    pub fn explain(&self, n_nodes: usize, preemption: &str) -> String {
        if n_nodes == 0 {
            return "no nodes available to schedule pods".into();
        }
        let mut text = match self {
            Self::Everywhere(refused) => {
                format!("0/{n_nodes} nodes are available: {}.", refused.reason)
            }
            Self::Each(refusals) => message(n_nodes, &refusals.counts()),
        };
        if !preemption.is_empty() {
            text.push_str(" preemption: ");
            text.push_str(preemption);
        }
        text
    }
}

/// `0/2 nodes are available: 2 Insufficient cpu.`, of refusals each with the number of its nodes.
pub fn message(n_nodes: usize, rejections: &[(&Rejection, usize)]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (rejection, n) in rejections {
        for reason in &*rejection.reasons {
            *counts.entry(reason).or_default() += n;
        }
    }
    let parts = counts.iter();
    let mut parts: Vec<_> = parts
        .map(|(reason, count)| format!("{count} {reason}"))
        .collect();
    parts.sort();
    format!("0/{n_nodes} nodes are available: {}.", parts.join(", "))
}
