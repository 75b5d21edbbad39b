//! Tells agents which other nodes answer probes of the pod network, so that the silence of the
//! remaining nodes raises no alarm.

use kontiki_routes::reachability::pod_network_condition;
use serde_json::Value;

/// Whether a stored Node is ready, and has an agent that probes.
pub(crate) fn answers_probes(node: &Value) -> bool {
    let mut all = node["status"]["conditions"].as_array().into_iter().flatten();
    let is_ready = all.any(|it| it["type"] == "Ready" && it["status"] == "True");
    let probes = pod_network_condition(node).is_some_and(|it| it["status"] != "Unknown");
    is_ready && probes
}

#[cfg(test)]
mod tests {
    use kontiki_routes::reachability::POD_NETWORK_CONDITION;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ready_nodes_whose_present_agent_probes_are_marked() {
        for (ready, reachable, reported, is_marked) in [
            ("True", "True", "t2", true),
            ("True", "False", "t2", true),
            ("True", "Unknown", "t2", false),
            ("Unknown", "True", "t2", false),
            ("False", "True", "t2", false),
            // The agent has been downgraded, and has left the condition behind.
            ("True", "True", "t1", false),
        ] {
            let node = json!({"status": {"conditions": [
                {"type": "Ready", "status": ready, "lastHeartbeatTime": "t2"},
                {"type": POD_NETWORK_CONDITION, "status": reachable, "lastHeartbeatTime": reported},
            ]}});
            assert_eq!(answers_probes(&node), is_marked, "{node}");
        }
        let old = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        assert!(!answers_probes(&old));
    }
}
