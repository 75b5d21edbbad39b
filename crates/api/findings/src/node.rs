//! Finds out why a node runs no pods, or takes no new ones.

pub mod faults;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kontiki_apimachinery::accessors::{
    age, is_cordoned, name_of, node_condition, true_node_condition,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::scheduling::UNSCHEDULABLE_TAINT;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_routes::reachability::broken_pod_network;

use crate::{Cause, Reason, reasons};

reasons! {
    list: REASONS;

    pub NODE_NOT_READY {
        name: "NodeNotReady",
        checks: [NODES, WORKLOADS, JOBS, PODS],
        severity: Error,
        severity_note: "for pods, the same severity as their other reasons",
        hold: Duration::from_mins(1),
        hold_note: "30 min if the node was drained; pods are listed in their node's message",
        page: "operate/nodes#if-a-machine-is-down",
        meaning: "The node's agent or kubelet is silent, or its container runtime is down. In a \
                  check of pods, it means that a pod's node is down.",
    }

    /// The delay before a notification (`hold`) can be short, because a node only reports a broken
    /// network after several probes have failed.
    pub POD_NETWORK_BROKEN {
        name: "PodNetworkBroken",
        checks: [NODES],
        severity: Error,
        hold: Duration::from_secs(30),
        page: "reference/networking#probes",
        meaning: "Pods of some nodes cannot reach each other. One finding about the whole \
                  cluster covers all of these nodes, so that only one message is sent.",
    }

    pub NETWORK_UNAVAILABLE {
        name: "NetworkUnavailable",
        checks: [NODES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "operate/troubleshooting#nodes-and-the-network",
        meaning: "The node has no pod network.",
    }

    pub ASSIGNMENTS_STALLED {
        name: "AssignmentsStalled",
        checks: [NODES],
        severity: Error,
        hold: Duration::from_mins(1),
        page: "reference/nodes#a-node-that-starts-no-new-pods",
        meaning: "The agent is not told which pods to run, and starts no new ones.",
    }

    pub DISK_PRESSURE {
        name: "DiskPressure",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_mins(1),
        page: "reference/storage#sizes-and-full-disks",
        meaning: "The node is short of disk space, and evicts pods.",
    }

    pub MEMORY_PRESSURE {
        name: "MemoryPressure",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_mins(1),
        page: "reference/configuration#agent",
        meaning: "The node is short of memory, and evicts pods.",
    }

    pub PID_PRESSURE {
        name: "PIDPressure",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_mins(1),
        page: "reference/configuration#agent",
        meaning: "The node is short of process IDs, and evicts pods.",
    }

    /// The long delay before a notification (`hold`) leaves time for maintenance.
    pub CORDONED {
        name: "Cordoned",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_mins(30),
        page: "operate/nodes#drain-a-node",
        meaning: "The node takes no new pods.",
    }
}

/// The type of the node condition that says whether the ingress proxy's default certificate is
/// valid. A node only has this condition if its agent is configured with
/// `ingress-default-cert-file`. If the condition is false, its reason is used as the reason of a
/// finding.
pub const DEFAULT_CERTIFICATE_CONDITION: &str = "kontiki.io/DefaultCertificateValid";
/// The conditions that mean trouble if they are true, with the worst first. Each entry has the
/// condition's type, the reason, and the end of the sentence "Node NAME ...".
const BAD_CONDITIONS: [(&str, &Reason, &str); 5] = [
    ("NetworkUnavailable", NETWORK_UNAVAILABLE, "has no pod network"),
    (
        "kontiki.io/AssignmentsStalled",
        ASSIGNMENTS_STALLED,
        "is not told which pods to run, and starts no new ones",
    ),
    ("DiskPressure", DISK_PRESSURE, "is short of disk space, and evicts pods"),
    ("MemoryPressure", MEMORY_PRESSURE, "is short of memory, and evicts pods"),
    ("PIDPressure", PID_PRESSURE, "is short of process IDs, and evicts pods"),
];

const NO_POD_RANGE_REMEDY: &str = "Each node needs a /24 of `cluster-cidr`, and this one has none. Free \
    one with `kontiki retire NAME`, for a node whose machine is gone. For more nodes, set a \
    larger `cluster-cidr`. See `kontiki help operate/pod-network`.";

/// Returns what is wrong with a node, with the worst cause first. The list is empty if the node is
/// ready and takes pods.
pub fn causes(node: &Node, now_ms: u64) -> Vec<Cause> {
    // The other conditions of a node that is not ready may be out of date.
    if let Some(cause) = not_ready(node, now_ms) {
        return vec![cause];
    }
    let name = name_of(node);
    let of_condition = |reason, summary: String, condition: &NodeCondition| {
        Cause::of(reason, summary)
            .since(condition.last_transition_time.as_ref())
            .remedy(remedy(node, reason))
    };
    let mut causes = Vec::from_iter(faults::obstacles(node));
    if let Some(network) = broken_pod_network(node) {
        let summary = format!("Pods on node {name} cannot reach the pods on some other nodes.");
        let detail = network_detail(network.message.or_empty());
        causes.push(of_condition(POD_NETWORK_BROKEN, summary, network).detail(detail));
    }
    for (type_, reason, meaning) in BAD_CONDITIONS {
        if let Some(condition) = true_node_condition(node, type_) {
            let cause = of_condition(reason, format!("Node {name} {meaning}."), condition);
            causes.push(cause.detail(condition.message.or_empty()));
        }
    }
    if is_cordoned(node) {
        let mut taints = node.spec.iter().flat_map(|it| it.taints.or_empty());
        let taint = taints.find(|it| it.key == UNSCHEDULABLE_TAINT);
        causes.push(
            Cause::of(CORDONED, format!("Node {name} is cordoned, and takes no new pods."))
                .since(taint.and_then(|it| it.time_added.as_ref()))
                .remedy_command(&["kubectl", "uncordon", name], "."),
        );
    }
    causes
}

/// Makes a sentence of an agent's message about its pod network, which starts without a subject.
fn network_detail(message: &str) -> String {
    if message.is_empty() {
        String::new()
    } else if message.starts_with("cannot ") {
        format!("The node {message}")
    } else {
        format!("The node reports: {message}")
    }
}

/// Returns why a node is not ready, or `None` if it is ready.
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
        "Check that the node's machine is up, and see the log of the {program} there ({log}). If \
         the machine is gone for good, run `kontiki retire {name}`."
    );
    let Some(ready) = ready else {
        let summary = format!("The {program} of node {name} has never reported.");
        let cause = Cause::of(NODE_NOT_READY, summary).remedy(if_silent);
        return Some(cause.since(node.metadata.creation_timestamp.as_ref()));
    };
    let since = ready.last_transition_time.as_ref();
    let age = age(since, now_ms);
    let lacks_pod_range = node.spec.as_ref().is_some_and(|spec| spec.pod_cidr.is_none());
    let (summary, remedy) = if ready.status == "False" {
        let runtime = match (runs_docker(node), runs_stock_kubelet(node)) {
            (true, _) => "Docker Engine (`systemctl status docker`)",
            (false, true) => "the container runtime (`crictl info`)",
            (false, false) => "containerd (`kontiki doctor`)",
        };
        let remedy = if lacks_pod_range && !runs_stock_kubelet(node) {
            NO_POD_RANGE_REMEDY.to_owned()
        } else {
            format!("On the node's machine, check {runtime} and the log of the {program} ({log}).")
        };
        (format!("Node {name} has not been ready for {age}."), remedy)
    } else {
        (format!("The {program} of node {name} has not reported for {age}."), if_silent)
    };
    let cause = Cause::of(NODE_NOT_READY, summary).since(since);
    let mut cause = cause.detail(ready.message.or_empty()).remedy(remedy);
    // A failing disk can take the runtime or the agent down, and restarting them would not help.
    if let Some(disk) = faults::failing_disk(node) {
        cause.details.extend(disk.details);
        cause.remedy = disk.remedy;
    }
    Some(cause)
}

fn runs_docker(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    info.is_some_and(|it| it.container_runtime_version.starts_with("docker://"))
}

/// Returns the remedy for a bad condition of a node that is ready.
fn remedy(node: &Node, reason: &Reason) -> String {
    let text = if reason == DISK_PRESSURE {
        let name = name_of(node);
        let command = match (runs_docker(node), runs_stock_kubelet(node)) {
            (true, _) => "`docker image prune`".to_owned(),
            (false, true) => "`crictl rmi --prune`".to_owned(),
            (false, false) => format!("`kontiki image prune --node {name}`"),
        };
        return format!("Free disk space on the node's machine, for example with {command}.");
    } else if reason == MEMORY_PRESSURE {
        "Add memory or nodes, or give the pods on this node memory limits."
    } else if reason == PID_PRESSURE {
        "Stop the pod or program that starts so many processes, or raise `kernel.pid_max` and \
         `kernel.threads-max` on the node's machine. `ps -eo nlwp,pid,comm --sort=-nlwp` lists the \
         processes there by their number of threads."
    } else if reason == POD_NETWORK_BROKEN {
        "Follow the advice in the node's message. Most often, a firewall has to allow 8472/udp \
         between the nodes, or 8473/udp with WireGuard. See `kontiki help operate/firewalls`."
    } else if reason == ASSIGNMENTS_STALLED {
        "Let long connections and large packets pass between the node and the control plane: \
         correct the MTU, or the time-out of a proxy or firewall between them. Then run \
         `sudo systemctl restart kontiki@agent` on the node's machine. Its pods keep running."
    } else if runs_stock_kubelet(node) {
        "Install a CNI plugin on the node. If it has one, correct the error in the plugin's log, \
         and delete the plugin's pod on this node to restart it."
    } else {
        "If you have installed a CNI plugin, delete its pod on this node to restart it. Otherwise \
         run `sudo systemctl restart kontiki@agent` on the node's machine, which sets up the pod \
         network again."
    };
    text.to_owned()
}
