//! Properties of nodes that several controllers need.

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use kontiki_state::Object;

/// The taint by which an operator declares that a node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The reason of an `Unknown` condition of a node that was ready, and still answers other nodes.
pub const DISCONNECTED: &str = "NodeDisconnected";

/// Whether a condition of the node is `True`.
pub fn has_condition(node: &Node, type_: &str) -> bool {
    let conditions = node.status.iter().flat_map(|it| &it.conditions);
    conditions.flatten().any(|it| it.type_ == type_ && it.status == "True")
}

pub fn is_ready(node: &Node) -> bool {
    has_condition(node, "Ready")
}

/// The node's `Ready` condition.
pub fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|it| it.type_ == "Ready")
}

/// Whether the node is ready, or has only lost its connection to the control plane.
pub fn takes_traffic(node: &Node) -> bool {
    ready_condition(node).is_some_and(|ready| {
        ready.status == "True"
            || (ready.status == "Unknown" && ready.reason.as_deref() == Some(DISCONNECTED))
    })
}

pub fn taints_of(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// Whether a node is not ready and has the `out-of-service` taint.
pub fn is_out_of_service(node: &Node) -> bool {
    !is_ready(node) && taints_of(node).iter().any(|it| it.key == OUT_OF_SERVICE)
}

/// Whether an update of a node changes its labels or taints, which decide the pods that it may run.
pub fn changes_eligibility(previous: &Object, node: &Object) -> bool {
    differs(previous, node, |old, new| taints_of(old) != taints_of(new))
}

/// Whether an update of a node changes its labels, addresses or health, which decide whether and
/// where it takes traffic.
pub fn changes_reachability(previous: &Object, node: &Object) -> bool {
    differs(previous, node, |old, new| {
        if takes_traffic(old) != takes_traffic(new) {
            return true;
        }
        let [old, new] = [old, new].map(|node| node.status.as_ref());
        let addresses = [old, new].map(|status| status?.addresses.as_ref());
        let [old_health, new_health] = [old, new].map(|status| {
            let conditions = status.into_iter().flat_map(|it| &it.conditions).flatten();
            conditions.map(|it| (&it.type_, &it.status))
        });
        addresses[0] != addresses[1] || old_health.ne(new_health)
    })
}

/// Whether two states of a node differ in their labels, or according to `compare`. An undecodable
/// state always counts as different.
fn differs(previous: &Object, node: &Object, compare: impl FnOnce(&Node, &Node) -> bool) -> bool {
    match (previous.typed::<Node>(), node.typed::<Node>()) {
        (Ok(old), Ok(new)) => previous.header.labels != node.header.labels || compare(&old, &new),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::NODES;
    use kontiki_state::{Header, Key};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_updates_that_matter_cause_a_pass_over_all_nodes() {
        let node = |part: &str, field: &str, value: Value| {
            let mut node = json!({"metadata": {"name": "n1"},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            node[part][field] = value;
            let key = Key::new(NODES, "", "n1");
            Object::new(key, 1, 1, Header::default(), node.to_string().into())
        };
        let ready = |status: &str| json!([{"type": "Ready", "status": status, "reason": "New"}]);
        let address = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        let taint = json!([{"key": "a", "effect": "NoSchedule"}]);
        let old = node("status", "images", json!([]));
        let mut relabeled = node("status", "images", json!([]));
        relabeled.header.labels = vec![("a".into(), "b".into())].into();
        for (new, expected) in [
            (node("status", "images", json!([{"names": ["web"]}])), (false, false)),
            (node("status", "conditions", ready("True")), (false, false)),
            (node("status", "conditions", ready("False")), (false, true)),
            (node("status", "addresses", address), (false, true)),
            (node("spec", "taints", taint), (true, false)),
            (node("status", "conditions", json!("odd")), (true, true)),
            (relabeled, (true, true)),
        ] {
            let actual = (changes_eligibility(&old, &new), changes_reachability(&old, &new));
            assert_eq!(actual, expected, "{}", new.value());
        }
    }
}
