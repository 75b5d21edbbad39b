//! The checks of nodes.

#[cfg(test)]
mod tests;

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::accessors::{is_cordoned, is_node_ready};
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::resources::{NODES, PODS};
use kontiki_findings::{Cause, Check, Finding, ObjectRef, Reason, Report, Severity, node};
use kontiki_registry::pod_header::sole_controller;
use kontiki_state::Snapshot;

use crate::Input;
use crate::hold::hold_until;

const HOLD: Duration = Duration::from_secs(60);
/// A node only reports a broken path after several rounds of probes.
const NETWORK_HOLD: Duration = Duration::from_secs(30);
/// For a node that is cordoned, or that is down after it was drained.
const MAINTENANCE_HOLD: Duration = Duration::from_secs(30 * 60);
/// A new cluster has no nodes until its first agent has joined.
const NO_NODES_HOLD: Duration = Duration::from_secs(90);
/// The finding about the pod network quotes the conditions of this many nodes.
const MAX_QUOTED_NODES: usize = 2;

pub(crate) fn check(input: &Input<'_>, report: &mut Report) {
    let mut n_ready = 0;
    let mut unchecked = Vec::new();
    let mut broken_paths = Vec::new();
    for object in input.snapshot.list(NODES, None, None) {
        let node = match object.typed::<Node>() {
            Ok(node) => node,
            Err(error) => {
                unchecked.push(error.to_string());
                continue;
            }
        };
        n_ready += usize::from(is_node_ready(&node));
        let causes = node::causes(&node, input.now_ms);
        let Some(worst) = causes.first() else {
            continue;
        };
        if worst.reason == Reason::PodNetworkBroken {
            broken_paths.push(worst.clone());
        }
        let name = &*object.key.name;
        let (severity, hold) = match worst.reason {
            Reason::NodeNotReady if is_cordoned(&node) && is_empty(input.snapshot, name) => {
                (Severity::Error, MAINTENANCE_HOLD)
            }
            Reason::PodNetworkBroken => (Severity::Error, NETWORK_HOLD),
            Reason::Cordoned => (Severity::Warning, MAINTENANCE_HOLD),
            Reason::DiskPressure | Reason::MemoryPressure | Reason::PIDPressure => {
                (Severity::Warning, HOLD)
            }
            _ => (Severity::Error, HOLD),
        };
        let text = Vec::from_iter(causes.iter().map(Cause::text)).join(" ");
        let mut finding = finding(ObjectRef::node(name), severity, worst, text).with_hold(hold);
        finding.caused_by = (worst.reason == Reason::PodNetworkBroken).then(ObjectRef::cluster);
        report.findings.push(hold_until(finding, 0, input.now_ms));
    }
    report.findings.extend(pod_network(&broken_paths));
    if input.snapshot.count(NODES) == 0 {
        report.findings.push(no_nodes());
    }
    *report.add_check(Check::NODES, format!("{n_ready} ready")) = unchecked;
}

fn finding(object: ObjectRef, severity: Severity, cause: &Cause, text: String) -> Finding {
    let reason = cause.reason.to_string();
    let remedy = cause.remedy.clone().unwrap_or_default();
    let mut finding = Finding::new(Check::NODES, object, severity, &reason, text, remedy);
    finding.remedy.command.clone_from(&cause.command);
    finding.with_since(cause.since_ms)
}

/// Whether a node only has pods that a drain leaves on it.
fn is_empty(snapshot: &Snapshot, node: &str) -> bool {
    snapshot.by_field(PODS, "spec.nodeName", node).iter().all(|pod| {
        PodPhase::parse(pod.header.field("status.phase")).is_terminal()
            || sole_controller(&pod.header)
                .is_some_and(|it| matches!(it.kind, "DaemonSet" | "Node"))
    })
}

/// One finding for all broken paths. Both ends of a path report it, each in its own time, and
/// neither can tell which is at fault. So the finding is the cluster's, and theirs are its effects.
fn pod_network(causes: &[Cause]) -> Option<Finding> {
    let first = causes.iter().min_by_key(|it| it.since_ms)?;
    let mut parts = Vec::from_iter(causes.iter().take(MAX_QUOTED_NODES).map(Cause::text));
    if causes.len() > MAX_QUOTED_NODES {
        parts.push(format!("In all, {} nodes report broken paths.", causes.len()));
    }
    let text = format!("The pod network is broken. {}", parts.join(" "));
    Some(finding(ObjectRef::cluster(), Severity::Error, first, text).with_hold(NETWORK_HOLD))
}

fn no_nodes() -> Finding {
    let cause = "The cluster has no nodes, so no pod can run.";
    let remedy = "Add one with `kontiki start --nodes 1`, or with the command that `kontiki token create --role node` prints.";
    Finding::new(Check::NODES, ObjectRef::cluster(), Severity::Warning, "NoNodes", cause, remedy)
        .with_hold(NO_NODES_HOLD)
}
