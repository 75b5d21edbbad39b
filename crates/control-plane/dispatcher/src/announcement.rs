//! Passes on an agent's announcement of its pod network settings: from its Hello to its Node, and
//! from there to all agents.

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::meta::{POD_NETWORK_ANNOTATION, annotation};
use serde_json::{Map, Value};

/// The value of the pod network annotation. Only agents interpret it.
pub(crate) struct Announcement(Option<String>);

impl Announcement {
    pub(crate) fn of(sent: &Node) -> Self {
        Self(annotation(&sent.metadata, POD_NETWORK_ANNOTATION).map(str::to_owned))
    }

    /// Sets the annotation, or removes it: the peers of an agent that has been rolled back must
    /// stop using its tunnels.
    pub(crate) fn apply(&self, node: &mut Value) {
        if let Some(text) = &self.0 {
            node["metadata"]["annotations"][POD_NETWORK_ANNOTATION] = text.as_str().into();
        } else if let Some(Value::Object(all)) = node.pointer_mut("/metadata/annotations") {
            all.remove(POD_NETWORK_ANNOTATION);
        }
    }
}

/// The annotations of a stored node that other nodes get. An empty map tells those nodes that this
/// replica supports announcements.
pub(crate) fn for_peers(node: &Value) -> Map<String, Value> {
    let text = node["metadata"]["annotations"].get(POD_NETWORK_ANNOTATION);
    let entry = text.map(|text| (POD_NETWORK_ANNOTATION.to_owned(), text.clone()));
    entry.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{Agent, TestCluster};

    #[test]
    fn an_agent_sets_no_other_annotation() {
        let annotations = json!({POD_NETWORK_ANNOTATION: "{}", "example.com/role": "any"});
        let sent = serde_json::from_value(json!({"metadata": {"annotations": annotations}}));
        let mut node = json!({"metadata": {}});
        Announcement::of(&sent.unwrap()).apply(&mut node);
        assert_eq!(node["metadata"]["annotations"], json!({POD_NETWORK_ANNOTATION: "{}"}));
    }

    #[tokio::test]
    async fn peers_see_an_announcement_until_an_agent_without_one_connects() {
        let cluster = TestCluster::new();
        let dispatcher = cluster.replica(1);
        let annotations = json!({POD_NETWORK_ANNOTATION: "{}", "example.com/note": "kept"});
        cluster.put("nodes", "", "n1", json!({"metadata": {"annotations": annotations}}));
        let seen = async || {
            let (_agent, complete) = Agent::start(&dispatcher, "n2").await;
            let mut objects = complete.changes.iter().filter_map(|it| it.object());
            let change = objects.find(|it| it.name == "n1").unwrap();
            let node: Value = serde_json::from_slice(&change.object_json).unwrap();
            node["metadata"]["annotations"].clone()
        };
        assert_eq!(seen().await, json!({POD_NETWORK_ANNOTATION: "{}"}));
        let _older = Agent::start(&dispatcher, "n1").await;
        assert_eq!(seen().await, json!({}));
        let stored = cluster.get("nodes", "", "n1").unwrap().value();
        assert_eq!(stored["metadata"]["annotations"], json!({"example.com/note": "kept"}));
    }
}
