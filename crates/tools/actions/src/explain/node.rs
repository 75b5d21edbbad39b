//! Why a node runs no pods, or takes no new ones.

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::typed::{age, is_cordoned, name_of, node_condition, true_node_condition};
use kontiki_routes::reachability::broken_pod_network;

use super::{Cause, Explanation};

/// Conditions that are bad if they are true: the type, what it means, and what helps.
const BAD_CONDITIONS: [(&str, &str, &str); 5] = [
    (
        "DiskPressure",
        "is short of disk space, and evicts pods",
        "Free disk space on its machine, for example with `docker image prune`.",
    ),
    (
        "MemoryPressure",
        "is short of memory, and evicts pods",
        "Add memory or nodes, or give its pods memory limits.",
    ),
    (
        "PIDPressure",
        "is short of process IDs, and evicts pods",
        "Find the pod or program that starts so many processes on its machine.",
    ),
    ("NetworkUnavailable", "has no pod network", "See the log of its agent, or of its CNI plugin."),
    (
        "kontiki.io/AssignmentsStalled",
        "is not told about its pods, and starts no new ones",
        "See the logs of its agent and of the replicas for the reason why its sessions end.",
    ),
];
/// Taints with this prefix repeat a condition or the cordon.
const BUILT_IN_TAINTS: &str = "node.kubernetes.io/";

pub fn explain(node: &Node, now_ms: u64) -> Explanation {
    let name = name_of(node);
    // The other conditions of a node that is not ready may be out of date.
    if let Some(cause) = not_ready(node, now_ms) {
        return Explanation::of_state(format!("nodes/{name} is not ready"), vec![cause]);
    }
    let mut causes = Vec::new();
    if let Some(network) = broken_pod_network(node) {
        let summary = format!("Pods on node {name} cannot reach the pods of all other nodes.");
        causes.push(Cause::new(summary).detail(network.message.or_empty()));
    }
    for (type_, meaning, remedy) in BAD_CONDITIONS {
        if let Some(condition) = true_node_condition(node, type_) {
            let cause = Cause::new(format!("Node {name} {meaning}."));
            causes.push(cause.detail(condition.message.or_empty()).remedy(remedy));
        }
    }
    if is_cordoned(node) {
        let cause = Cause::new(format!("Node {name} is cordoned, and takes no new pods."));
        causes.push(cause.remedy(format!("Run `kubectl uncordon {name}`.")));
    }
    let taints = node.spec.iter().flat_map(|it| it.taints.or_empty()).filter(|taint| {
        taint.effect != "PreferNoSchedule" && !taint.key.starts_with(BUILT_IN_TAINTS)
    });
    causes.extend(taints.map(|taint| {
        let taint = format!("{}:{}", taint.key, taint.effect);
        Cause::new(format!("Node {name} only takes pods that tolerate the taint {taint}.")).remedy(
            format!("Give the pods a toleration, or run `kubectl taint node {name} {taint}-`."),
        )
    }));
    Explanation::of_state(format!("nodes/{name} is ready"), causes)
}

/// `None` if the node is ready.
pub fn not_ready(node: &Node, now_ms: u64) -> Option<Cause> {
    let name = name_of(node);
    let remedy = format!(
        "Run `kontiki doctor` on its machine. If the machine is gone for good, run `kubectl delete node {name}`."
    );
    let Some(ready) = node_condition(node, "Ready") else {
        let summary = format!("The agent of node {name} has never reported.");
        return Some(Cause::new(summary).remedy(remedy));
    };
    let age = age(ready.last_transition_time.as_ref(), now_ms);
    let summary = match ready.status.as_str() {
        "True" => return None,
        "False" => format!("Node {name} has not been ready for {age}."),
        _ => format!("The agent of node {name} has not reported for {age}."),
    };
    Some(Cause::new(summary).detail(ready.message.or_empty()).remedy(remedy))
}
