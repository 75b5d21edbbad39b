//! The Node condition that reports whether a node can reach the pods of other nodes.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use serde_json::Value;

/// The condition's type. Its status is `False` if the node cannot reach the pods of another node,
/// and `Unknown` if it neither sends nor answers probes.
pub const POD_NETWORK_CONDITION: &str = "kontiki.io/PodNetworkReachable";

/// A Node's [`POD_NETWORK_CONDITION`]. `None` if it is absent, or stale because the agent was
/// replaced with an older version that does not report it.
///
/// An agent reports all its conditions at once, so a current condition has the same heartbeat time
/// as `Ready`.
pub fn pod_network_condition(node: &Value) -> Option<&Value> {
    let conditions = node["status"]["conditions"].as_array()?;
    let find = |type_: &str| conditions.iter().find(|it| it["type"] == type_);
    let ready = find("Ready")?;
    let own = find(POD_NETWORK_CONDITION)?;
    (own["lastHeartbeatTime"] == ready["lastHeartbeatTime"]).then_some(own)
}

/// Like [`pod_network_condition`] for a decoded Node, but only if the condition is `False`.
pub fn broken_pod_network(node: &Node) -> Option<&NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let find = |type_: &str| conditions.iter().find(|it| it.type_ == type_);
    let ready = find("Ready")?;
    let own = find(POD_NETWORK_CONDITION)?;
    (own.status == "False" && own.last_heartbeat_time == ready.last_heartbeat_time).then_some(own)
}
