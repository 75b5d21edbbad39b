//! The health check `nodes`. It reads the conditions of each Node, and reports at most one problem
//! (a `Finding`) for each node. The submodules have the other checks of what pods depend on.

pub(crate) mod clocks;
#[cfg(test)]
mod machine_tests;
pub(crate) mod pod_ranges;
mod replica_disks;
mod shared_faults;
#[cfg(test)]
mod tests;
mod timestamps;

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::accessors::{is_cordoned, is_node_ready};
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::resources::{NODES, PODS};
use kontiki_findings::node::{self, CORDONED, NODE_NOT_READY, POD_NETWORK_BROKEN};
use kontiki_findings::{Cause, Check, Finding, ObjectRef, Report, reasons};
use kontiki_registry::pod_header::sole_controller;
use kontiki_state::Snapshot;

pub(crate) use self::timestamps::in_leader_time;
use crate::Input;
use crate::hold::hold_until;

// `hold` is how long a problem must last before a notification is sent.
reasons! {
    list: REASONS;

    /// The hold gives the first node of a new cluster time to join.
    NO_NODES {
        name: "NoNodes",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_secs(90),
        page: "operate/create-cluster#add-machines",
        meaning: "The cluster has no nodes.",
    }
}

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
        let name = &*object.key.name;
        let text = Vec::from_iter(causes.iter().map(Cause::text)).join(" ");
        let Some(mut finding) = finding(ObjectRef::node(name), worst, text) else {
            continue;
        };
        if worst.is(POD_NETWORK_BROKEN) {
            broken_paths.push(worst.clone());
            finding.caused_by = Some(ObjectRef::cluster());
        }
        // A node that goes down after a drain is under maintenance. Delay its notification for as
        // long as that of a cordoned node.
        if worst.is(NODE_NOT_READY) && is_cordoned(&node) && is_empty(input.snapshot, name) {
            finding = finding.with_hold(CORDONED.hold);
        }
        report.findings.push(hold_until(finding, 0, input.now_ms));
    }
    report.findings.extend(pod_network(&broken_paths));
    report.findings.extend(pod_ranges::finding(input));
    if input.snapshot.count(NODES) == 0 {
        report.findings.push(no_nodes());
    }
    *report.add_check(Check::NODES, format!("{n_ready} ready")) = unchecked;
}

/// Runs the checks `dns`, `cgroups` and `clocks`, and blames failing disks for the trouble of
/// replicas. `report` must already contain the findings about replicas.
pub(crate) fn check_machines(input: &Input<'_>, report: &mut Report) {
    replica_disks::blame(input, report);
    shared_faults::check(input, report);
    clocks::check(input, report);
}

fn finding(object: ObjectRef, cause: &Cause, text: String) -> Option<Finding> {
    let remedy = cause.remedy.clone().unwrap_or_default();
    let mut finding = Finding::new(cause.reason?, object, text, remedy);
    finding.remedy.command.clone_from(&cause.command);
    Some(finding.with_since(cause.since_ms))
}

/// Whether a node is drained: it has only finished pods, DaemonSet pods and static pods.
fn is_empty(snapshot: &Snapshot, node: &str) -> bool {
    snapshot.by_field(PODS, "spec.nodeName", node).iter().all(|pod| {
        PodPhase::parse(pod.header.field("status.phase")).is_terminal()
            || sole_controller(&pod.header)
                .is_some_and(|it| matches!(it.kind, "DaemonSet" | "Node"))
    })
}

/// Returns one finding about the cluster for all broken paths between nodes.
///
/// The two nodes of a broken path report it at different times, and neither can tell which node is
/// at fault. The findings of the individual nodes therefore name this finding as their cause, and
/// get no notifications of their own.
fn pod_network(causes: &[Cause]) -> Option<Finding> {
    let first = causes.iter().min_by_key(|it| it.since_ms)?;
    let mut parts = Vec::from_iter(causes.iter().take(MAX_QUOTED_NODES).map(Cause::text));
    if causes.len() > MAX_QUOTED_NODES {
        parts.push(format!("In all, {} nodes report broken paths.", causes.len()));
    }
    let text = format!("The pod network is broken. {}", parts.join(" "));
    finding(ObjectRef::cluster(), first, text)
}

fn no_nodes() -> Finding {
    let cause = "The cluster has no nodes, so no pod can run.";
    let remedy = "Add a node with `kontiki start --nodes 1`, or with the command that `kontiki \
                  token create --role node` prints.";
    Finding::new(NO_NODES, ObjectRef::cluster(), cause, remedy)
}
