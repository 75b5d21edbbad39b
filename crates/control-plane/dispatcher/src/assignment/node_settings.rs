//! The cluster-wide settings that nodes need, as one object of their assignments. Without it, a
//! node uses the defaults. Agents of earlier releases store it unread, like any unknown resource.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;
use kontiki_apimachinery::cluster_settings::{NAME, NAMESPACE};
use kontiki_base::resources::{CONFIG_MAPS, NODE_SETTINGS};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Key, Object, Snapshot};
use serde_json::json;

use crate::assignment::removal;

/// The key of the ConfigMap that holds the settings.
pub(crate) fn key() -> Key {
    Key::new(CONFIG_MAPS, NAMESPACE, NAME)
}

/// The settings that an agent has been sent; empty for none.
#[derive(Default)]
pub(crate) struct SentSettings(Bytes);

impl SentSettings {
    /// Records the current settings as sent, and returns them if they have changed.
    pub(crate) fn diff(&mut self, snapshot: &Snapshot) -> Option<AssignmentChange> {
        let json = snapshot.get(&key()).map_or_else(Bytes::new, |object| node_json(&object));
        if self.0 == json {
            return None;
        }
        self.0 = json.clone();
        let mut change = removal(&Key::new(NODE_SETTINGS, "", NAME), "", snapshot.revision());
        change.object_json = json;
        Some(change)
    }
}

struct NodeJson(Bytes);

/// The keys for nodes as `{"data": {...}}`, or nothing if there are none.
fn node_json(object: &Object) -> Bytes {
    let Ok(cached) = object.project(|object: &Object| {
        // A ConfigMap that cannot be decoded has no usable key.
        let config_map = object.typed::<ConfigMap>().ok();
        let data: BTreeMap<&String, &String> = config_map
            .iter()
            .flat_map(|it| it.data.iter().flatten())
            .filter(|(key, _)| is_for_nodes(key))
            .collect();
        let json = if data.is_empty() { String::new() } else { json!({"data": data}).to_string() };
        Ok::<_, Infallible>(NodeJson(json.into()))
    });
    cached.0.clone()
}

fn is_for_nodes(key: &str) -> bool {
    matches!(key, "access-log" | "address-pool" | "disable") || key.starts_with("dns-")
}

#[cfg(test)]
mod tests {
    use kontiki_internal_proto::node::Assignment;
    use serde_json::Value;

    use super::*;
    use crate::testing::{Agent, TestCluster};

    fn settings(assignment: &Assignment) -> Option<Value> {
        let mut objects = assignment.changes.iter().filter_map(|change| change.object());
        let found = objects.find(|object| object.resource == NODE_SETTINGS.as_str())?;
        Some(serde_json::from_slice(&found.object_json).unwrap())
    }

    #[tokio::test]
    async fn nodes_get_their_keys_of_the_settings_and_follow_changes() {
        let cluster = TestCluster::new();
        let put = |data: Value| cluster.put("configmaps", NAMESPACE, NAME, json!({"data": data}));
        let dispatcher = cluster.replica(1);
        let (mut first, complete) = Agent::start(&dispatcher, "n1").await;
        assert_eq!(settings(&complete), None);

        put(json!({"acme-email": "a@example.com", "dns-hosts": "192.0.2.7 nas"}));
        first.expect(&["settings.kontiki/kontiki-settings"]).await;
        let (_second, complete) = Agent::start(&dispatcher, "n2").await;
        assert_eq!(settings(&complete), Some(json!({"data": {"dns-hosts": "192.0.2.7 nas"}})));

        cluster.delete("configmaps", NAMESPACE, NAME);
        first.expect(&["-settings.kontiki/kontiki-settings"]).await;
    }
}
