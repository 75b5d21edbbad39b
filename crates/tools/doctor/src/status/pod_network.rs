//! The field `podNetwork` of `kontiki status --json`: the broken paths of the pod network, as the
//! conditions of the nodes name them.

use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::typed::{is_node_ready, name_of};
use kontiki_routes::reachability::broken_pod_network;
use serde::Serialize;
use serde_json::{Value, json};

/// The time limit for listing nodes. It is short, because the rest of the status is most needed
/// when the cluster is in trouble.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct PodNetworkStatus {
    problems: Vec<Problem>,
    /// Why the nodes could not be read.
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Problem {
    node: String,
    reason: String,
    message: String,
    since: String,
}

impl PodNetworkStatus {
    pub async fn get(client_config: &ClientConfig, n_nodes: u64, has_leader: bool) -> Self {
        let mut status = Self::default();
        if n_nodes > 0 && !has_leader {
            status.error = Some("the cluster has no leader".to_owned());
        } else if n_nodes > 0
            && let Err(error) = status.read(client_config).await
        {
            status.error = Some(format!("{error:#}"));
        }
        status
    }

    async fn read(&mut self, client_config: &ClientConfig) -> Result<()> {
        let client = ApiClient::new(client_config)?;
        let list = client.list_as("/api/v1/nodes", |node: Node| self.add(&node));
        let listed = tokio::time::timeout(LIST_TIMEOUT, list).await;
        listed.context("cannot list nodes")?.context("cannot list nodes")
    }

    fn add(&mut self, node: &Node) {
        // The last report of a node that is not ready may be out of date.
        if let Some(condition) = broken_pod_network(node)
            && is_node_ready(node)
        {
            let since = condition.last_transition_time.as_ref();
            self.problems.push(Problem {
                node: name_of(node).to_owned(),
                reason: condition.reason.or_empty().to_owned(),
                message: condition.message.or_empty().to_owned(),
                since: since.map_or_else(String::new, |it| it.0.to_string()),
            });
        }
    }

    /// The value of the field `podNetwork`.
    pub fn to_json(&self) -> Value {
        json!({"problems": self.problems, "error": self.error})
    }
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;
    use kontiki_routes::reachability::POD_NETWORK_CONDITION;

    use super::*;

    fn node(name: &str, ready: &str, reachable: &str) -> Node {
        let node = json!({"metadata": {"name": name}, "status": {"conditions": [
            {"type": "Ready", "status": ready},
            {"type": POD_NETWORK_CONDITION, "status": reachable, "reason": "TunnelBlocked",
                "message": "port\nblocked", "lastTransitionTime": "2026-01-02T03:04:05Z"},
        ]}});
        Node::decode(&node).unwrap()
    }

    #[test]
    fn only_ready_nodes_with_a_broken_path_are_listed() {
        let mut status = PodNetworkStatus::default();
        for (ready, reachable) in [("True", "True"), ("True", "Unknown"), ("Unknown", "False")] {
            status.add(&node("fine", ready, reachable));
        }
        status.add(&node("broken", "True", "False"));
        let json = status.to_json();
        assert_eq!(json["problems"][0]["node"], "broken");
        assert_eq!(json["problems"][0]["reason"], "TunnelBlocked");
        assert_eq!(json["problems"][0]["since"], "2026-01-02T03:04:05Z");
    }
}
