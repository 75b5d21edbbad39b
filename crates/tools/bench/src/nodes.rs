//! Node health between two samples: which nodes stayed ready, and which sent no heartbeat. Only
//! changes of timestamps are compared, so clocks need not agree.
//!
//! Heartbeats are read from the nodes' Leases. A Kontiki replica keeps them in memory and reports
//! those of its own sessions; the leader reports all.

use std::collections::BTreeMap;

use anyhow::Result;
use kontiki_client::api::ApiClient;
use kontiki_client::https::Client;
use kontiki_client::json::{text, true_condition};
use serde_json::Value;

use super::report::Row;

/// A sample of all nodes.
#[derive(Debug, Default)]
pub struct Nodes(BTreeMap<String, Node>);

#[derive(Debug, Default)]
struct Node {
    /// `None` while the node is not ready.
    ready_since: Option<String>,
    /// The time of the last heartbeat, if the server knows it.
    renewed: Option<String>,
}

/// The difference between two samples.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Health {
    /// Nodes that are ready in the later sample.
    pub n_ready: usize,
    /// Nodes that were ready in the earlier sample, and have not been ready ever since.
    pub n_lapsed: usize,
    /// Nodes without a heartbeat in between.
    pub n_silent: usize,
}

pub async fn sample(client: &Client) -> Result<Nodes> {
    let mut nodes = Nodes::default();
    let api = ApiClient::new(client.config())?;
    api.list("/api/v1/nodes", |node| nodes.record_node(node)).await?;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    api.list(leases, |lease| nodes.record_lease(lease)).await?;
    Ok(nodes)
}

impl Nodes {
    fn record_node(&mut self, node: &Value) {
        let ready = true_condition(node, "Ready");
        let name = text(&node["metadata"]["name"]).to_owned();
        let entry = self.0.entry(name).or_default();
        entry.ready_since = ready.map(|it| text(&it["lastTransitionTime"]).to_owned());
    }

    fn record_lease(&mut self, lease: &Value) {
        if let Some(node) = self.0.get_mut(text(&lease["metadata"]["name"])) {
            node.renewed = lease["spec"]["renewTime"].as_str().map(str::to_owned);
        }
    }

    pub fn since(&self, before: &Self) -> Health {
        let now = |name: &str| self.0.get(name);
        let is_lapsed = |(name, earlier): &(&String, &Node)| {
            earlier.ready_since.is_some()
                && now(name).is_none_or(|now| now.ready_since != earlier.ready_since)
        };
        let is_silent = |(name, earlier): &(&String, &Node)| {
            earlier.renewed.is_some() && now(name).is_some_and(|now| now.renewed == earlier.renewed)
        };
        let ready = self.0.values().filter(|it| it.ready_since.is_some());
        Health {
            n_ready: ready.count(),
            n_lapsed: before.0.iter().filter(is_lapsed).count(),
            n_silent: before.0.iter().filter(is_silent).count(),
        }
    }
}

impl Health {
    pub fn row(&self) -> Row {
        vec![
            ("ready", self.n_ready as f64),
            ("lapsed", self.n_lapsed as f64),
            ("silent", self.n_silent as f64),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_lapsed_and_silent_nodes() {
        let sample = |all: &[(&str, &str, &str, &str)]| {
            let mut nodes = Nodes::default();
            for (name, status, since, renewed) in all {
                let condition =
                    json!({ "type": "Ready", "status": status, "lastTransitionTime": since });
                let status = json!({ "conditions": [condition] });
                nodes.record_node(&json!({ "metadata": { "name": name }, "status": status }));
                let spec = json!({ "renewTime": renewed });
                nodes.record_lease(&json!({ "metadata": { "name": name }, "spec": spec }));
            }
            nodes
        };
        let before = sample(&[
            ("steady", "True", "1", "5"),
            ("back", "True", "1", "5"),
            ("silent", "True", "1", "5"),
            ("gone", "True", "1", "5"),
            ("new", "Unknown", "1", "0"),
        ]);
        let after = sample(&[
            ("steady", "True", "1", "6"),
            ("back", "True", "4", "6"),
            ("silent", "Unknown", "3", "5"),
            ("new", "True", "2", "6"),
        ]);
        let expected = Health { n_ready: 3, n_lapsed: 3, n_silent: 1 };
        assert_eq!(after.since(&before), expected);
    }
}
