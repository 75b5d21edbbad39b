//! Properties of nodes that several controllers need.

use k8s_openapi::api::core::v1::{Node, Taint};

/// The taint by which an operator declares that a node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Whether a condition of the node is `True`.
pub fn has_condition(node: &Node, type_: &str) -> bool {
    let conditions = node.status.iter().flat_map(|it| &it.conditions);
    conditions
        .flatten()
        .any(|it| it.type_ == type_ && it.status == "True")
}

pub fn is_ready(node: &Node) -> bool {
    has_condition(node, "Ready")
}

pub fn taints_of(node: &Node) -> &[Taint] {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref());
    taints.unwrap_or_default()
}

/// Whether a node is not ready and has the `out-of-service` taint.
pub fn is_out_of_service(node: &Node) -> bool {
    !is_ready(node) && taints_of(node).iter().any(|it| it.key == OUT_OF_SERVICE)
}
