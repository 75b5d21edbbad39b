//! The condition in which a node reports on its routes to the pods of other nodes.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use serde_json::Value;

/// `False` if the node cannot reach the pods of another one, and `Unknown` if it neither sends nor answers probes.
pub const POD_NETWORK_CONDITION: &str = "kontiki.io/PodNetworkReachable";

/// That condition of a stored Node, unless it was left behind by an agent that has been replaced with an older version.
///
/// An agent reports all its conditions at once, so they have the same heartbeat time.
pub fn pod_network_condition(node: &Value) -> Option<&Value> {
    let conditions = node["status"]["conditions"].as_array()?;
    let find = |type_: &str| conditions.iter().find(|it| it["type"] == type_);
    let (ready, own) = (find("Ready")?, find(POD_NETWORK_CONDITION)?);
    (own["lastHeartbeatTime"] == ready["lastHeartbeatTime"]).then_some(own)
}

/// Like [`pod_network_condition`] for a decoded Node, but only if the condition is `False`.
pub fn broken_pod_network(node: &Node) -> Option<&NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let find = |type_: &str| conditions.iter().find(|it| it.type_ == type_);
    let (ready, own) = (find("Ready")?, find(POD_NETWORK_CONDITION)?);
    (own.status == "False" && own.last_heartbeat_time == ready.last_heartbeat_time).then_some(own)
}
