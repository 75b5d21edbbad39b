//! Why a node runs no pods, or takes no new ones.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kontiki_apimachinery::accessors::{
    age, is_cordoned, name_of, node_condition, true_node_condition,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::scheduling::UNSCHEDULABLE_TAINT;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_routes::reachability::broken_pod_network;

use crate::{Cause, Reason};

/// The condition of a node that has an `ingress-default-cert-file`. If it is false, its reason is
/// that of the finding.
pub const DEFAULT_CERTIFICATE_CONDITION: &str = "kontiki.io/DefaultCertificateValid";
/// Conditions that are bad if they are true, the worst first: the type, and what it means.
const BAD_CONDITIONS: [(&str, Reason, &str); 5] = [
    ("NetworkUnavailable", Reason::NetworkUnavailable, "has no pod network"),
    (
        "kontiki.io/AssignmentsStalled",
        Reason::AssignmentsStalled,
        "is not told about its pods, and starts no new ones",
    ),
    ("DiskPressure", Reason::DiskPressure, "is short of disk space, and evicts pods"),
    ("MemoryPressure", Reason::MemoryPressure, "is short of memory, and evicts pods"),
    ("PIDPressure", Reason::PIDPressure, "is short of process IDs, and evicts pods"),
];

/// The worst cause comes first. Empty if the node is ready and takes pods.
pub fn causes(node: &Node, now_ms: u64) -> Vec<Cause> {
    // The other conditions of a node that is not ready may be out of date.
    if let Some(cause) = not_ready(node, now_ms) {
        return vec![cause];
    }
    let name = name_of(node);
    let of_condition = |reason, summary: String, condition: &NodeCondition| {
        Cause::of(reason, summary)
            .since(condition.last_transition_time.as_ref())
            .detail(condition.message.or_empty())
            .remedy(remedy(node, reason))
    };
    let mut causes = Vec::new();
    if let Some(network) = broken_pod_network(node) {
        let summary = format!("Pods on node {name} cannot reach the pods of all other nodes.");
        causes.push(of_condition(Reason::PodNetworkBroken, summary, network));
    }
    for (type_, reason, meaning) in BAD_CONDITIONS {
        if let Some(condition) = true_node_condition(node, type_) {
            causes.push(of_condition(reason, format!("Node {name} {meaning}."), condition));
        }
    }
    if is_cordoned(node) {
        let mut taints = node.spec.iter().flat_map(|it| it.taints.or_empty());
        let taint = taints.find(|it| it.key == UNSCHEDULABLE_TAINT);
        causes.push(
            Cause::of(Reason::Cordoned, format!("Node {name} is cordoned, and takes no new pods."))
                .since(taint.and_then(|it| it.time_added.as_ref()))
                .remedy_command(&["kubectl", "uncordon", name], "."),
        );
    }
    causes
}

/// `None` if the node is ready.
pub fn not_ready(node: &Node, now_ms: u64) -> Option<Cause> {
    let ready = node_condition(node, "Ready");
    if ready.is_some_and(|it| it.status == "True") {
        return None;
    }
    let name = name_of(node);
    let (program, log) = if runs_stock_kubelet(node) {
        ("kubelet", "`journalctl -u kubelet`")
    } else {
        ("agent", "`journalctl -u kontiki@agent`, or `kontiki logs` for a local cluster")
    };
    let if_silent = format!(
        "Check that its machine is up, and see the log of its {program} there ({log}). If the machine is gone for good, run `kontiki retire {name}`."
    );
    let Some(ready) = ready else {
        let summary = format!("The {program} of node {name} has never reported.");
        let cause = Cause::of(Reason::NodeNotReady, summary).remedy(if_silent);
        return Some(cause.since(node.metadata.creation_timestamp.as_ref()));
    };
    let since = ready.last_transition_time.as_ref();
    let age = age(since, now_ms);
    let (summary, remedy) = if ready.status == "False" {
        let runtime = match (runs_docker(node), runs_stock_kubelet(node)) {
            (true, _) => "Docker Engine (`systemctl status docker`)",
            (false, true) => "the container runtime (`crictl info`)",
            (false, false) => "containerd (`kontiki doctor`)",
        };
        let remedy =
            format!("On its machine, check {runtime} and the log of the {program} ({log}).");
        (format!("Node {name} has not been ready for {age}."), remedy)
    } else {
        (format!("The {program} of node {name} has not reported for {age}."), if_silent)
    };
    let cause = Cause::of(Reason::NodeNotReady, summary).since(since);
    Some(cause.detail(ready.message.or_empty()).remedy(remedy))
}

fn runs_docker(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    info.is_some_and(|it| it.container_runtime_version.starts_with("docker://"))
}

/// What helps against a condition of a node that is ready.
fn remedy(node: &Node, reason: Reason) -> String {
    let text = match reason {
        Reason::DiskPressure => {
            let name = name_of(node);
            let command = match (runs_docker(node), runs_stock_kubelet(node)) {
                (true, _) => "`docker image prune`".to_owned(),
                (false, true) => "`crictl rmi --prune`".to_owned(),
                (false, false) => format!("`kontiki image prune --node {name}`"),
            };
            return format!("Free disk space on its machine, for example with {command}.");
        }
        Reason::MemoryPressure => "Add memory or nodes, or give its pods memory limits.",
        Reason::PIDPressure => {
            "Find the pod or program that starts so many processes on its machine."
        }
        Reason::PodNetworkBroken => {
            "Follow the advice in the node's message. Most often, a firewall has to allow 8472/udp between the nodes, or 8473/udp with WireGuard (docs/operate/firewalls.md)."
        }
        Reason::AssignmentsStalled => {
            "See the logs of its agent and of the replicas for the reason why its sessions end."
        }
        _ if runs_stock_kubelet(node) => "See the log of its CNI plugin.",
        _ => "See the log of its agent, or of its CNI plugin.",
    };
    text.to_owned()
}
