//! What the API tells of nodes: who is ready, and who was not heard of between two looks. Changes tell it, so that clocks need
//! not agree.
//!
//! Heartbeats are those of Leases, as kubelets renew them. A replica of Kontiki keeps them in memory and tells of the nodes
//! whose sessions it has; the leader tells of all.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::Value;

use super::report::Row;
use crate::https::Client;

/// One look at all nodes.
#[derive(Debug, Default)]
pub struct Nodes(BTreeMap<String, Node>);

#[derive(Debug, Default)]
struct Node {
    /// None while it is not ready.
    ready_since: Option<String>,
    /// When it was heard of, if the server knows.
    renewed: Option<String>,
}

/// What became of them between two looks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Health {
    /// Ready at the later one.
    pub n_ready: usize,
    /// Ready at the first one, and not all the time since.
    pub n_lapsed: usize,
    /// Without a single heartbeat in between.
    pub n_silent: usize,
}

/// Looks at all nodes.
pub async fn look(client: &Client) -> Result<Nodes> {
    let mut nodes = Nodes::default();
    let mut connection = client.connect().await?;
    let shown = |node: &Value| nodes.note_node(node);
    connection.list("/api/v1/nodes", shown).await?;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let shown = |lease: &Value| nodes.note_lease(lease);
    connection.list(leases, shown).await?;
    Ok(nodes)
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

impl Nodes {
    fn note_node(&mut self, node: &Value) {
        let mut conditions = node["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten();
        let ready = conditions.find(|it| it["type"] == "Ready" && it["status"] == "True");
        let ready_since = ready.map(|it| text(&it["lastTransitionTime"]).unwrap_or_default());
        let name = text(&node["metadata"]["name"]).unwrap_or_default();
        let renewed = None;
        self.0.insert(
            name,
            Node {
                ready_since,
                renewed,
            },
        );
    }

    fn note_lease(&mut self, lease: &Value) {
        let name = lease["metadata"]["name"].as_str().unwrap_or_default();
        if let Some(node) = self.0.get_mut(name) {
            node.renewed = text(&lease["spec"]["renewTime"]);
        }
    }

    /// What happened since an earlier look.
    pub fn since(&self, before: &Self) -> Health {
        let now = |name: &str| self.0.get(name);
        let is_lapsed = |(name, then): &(&String, &Node)| {
            then.ready_since.is_some()
                && now(name).is_none_or(|now| now.ready_since != then.ready_since)
        };
        let is_silent = |(name, then): &(&String, &Node)| {
            then.renewed.is_some() && now(name).is_some_and(|now| now.renewed == then.renewed)
        };
        Health {
            n_ready: self
                .0
                .values()
                .filter(|it| it.ready_since.is_some())
                .count(),
            n_lapsed: before.0.iter().filter(is_lapsed).count(),
            n_silent: before.0.iter().filter(is_silent).count(),
        }
    }
}

impl Health {
    /// What is told of it.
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
    fn nodes_that_lapse_or_fall_silent_are_counted() {
        let look = |all: &[(&str, &str, &str, &str)]| {
            let mut nodes = Nodes::default();
            for (name, status, since, renewed) in all {
                let condition =
                    json!({ "type": "Ready", "status": status, "lastTransitionTime": since });
                let status = json!({ "conditions": [condition] });
                nodes.note_node(&json!({ "metadata": { "name": name }, "status": status }));
                let spec = json!({ "renewTime": renewed });
                nodes.note_lease(&json!({ "metadata": { "name": name }, "spec": spec }));
            }
            nodes
        };
        let before = look(&[
            ("steady", "True", "1", "5"),
            ("back", "True", "1", "5"),
            ("silent", "True", "1", "5"),
            ("gone", "True", "1", "5"),
            ("new", "Unknown", "1", "0"),
        ]);
        let after = look(&[
            ("steady", "True", "1", "6"),
            ("back", "True", "4", "6"),
            ("silent", "Unknown", "3", "5"),
            ("new", "True", "2", "6"),
        ]);
        let wanted = Health {
            n_ready: 3,
            n_lapsed: 3,
            n_silent: 1,
        };
        assert_eq!(after.since(&before), wanted);
    }
}
