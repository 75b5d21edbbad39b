//! The cluster-wide settings that nodes need, as one object of their assignments. Without it, a
//! node uses the defaults. Agents of earlier releases store it unread, like any unknown resource.
//!
//! The object also lists the pool's addresses that are in use. The credentials for image registries
//! are an object of their own, because an agent passes the settings on to its traffic process.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kontiki_base::resources::{CONFIG_MAPS, NODE_SETTINGS, REGISTRY_CREDENTIALS, SECRETS};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::{POOL_ADDRESSES_FIELD, pool_addresses_key};
use kontiki_settings::{CREDENTIALS_SECRET, NAME, NAMESPACE};
use kontiki_state::{Key, Object, Snapshot};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::assignment::removal;

/// The keys of the objects that hold the settings, the pool's addresses and the credentials.
pub(crate) fn keys() -> [Key; 3] {
    [
        Key::new(CONFIG_MAPS, NAMESPACE, NAME),
        pool_addresses_key(),
        Key::new(SECRETS, NAMESPACE, CREDENTIALS_SECRET),
    ]
}

/// The JSON that an agent has been sent; empty for none.
#[derive(Default)]
pub(crate) struct SentSettings {
    settings: Bytes,
    credentials: Bytes,
}

impl SentSettings {
    /// Records the current settings and credentials as sent, and returns those that have changed.
    pub(crate) fn diff(&mut self, snapshot: &Snapshot) -> Vec<AssignmentChange> {
        let [settings, addresses, secret] = keys().map(|key| snapshot.get(&key));
        let mut settings = settings.map_or_else(Bytes::new, |object| node_json(&object));
        if let Some(addresses) = addresses
            && !settings.is_empty()
        {
            settings = with_addresses(&settings, &addresses);
        }
        let credentials = secret.map_or_else(Bytes::new, |object| credentials_json(&object));
        let mut changes = Vec::new();
        for (sent, json, resource, name) in [
            (&mut self.credentials, credentials, REGISTRY_CREDENTIALS, CREDENTIALS_SECRET),
            (&mut self.settings, settings, NODE_SETTINGS, NAME),
        ] {
            if *sent != json {
                *sent = json.clone();
                let mut change = removal(&Key::new(resource, "", name), "", snapshot.revision());
                change.object_json = json;
                changes.push(change);
            }
        }
        changes
    }
}

struct CredentialsJson(Bytes);

/// The Secret with only its name and the keys of a pull secret.
fn credentials_json(object: &Object) -> Bytes {
    let Ok(cached) = object.project(|object: &Object| {
        // The node reports a Secret without credentials, which includes one that cannot be decoded.
        let secret = object.typed::<Secret>().ok();
        let data: BTreeMap<_, _> = secret
            .iter()
            .flat_map(|it| it.data.iter().flatten())
            .filter(|(key, _)| matches!(key.as_str(), ".dockerconfigjson" | ".dockercfg"))
            .collect();
        let json = json!({"metadata": {"name": CREDENTIALS_SECRET}, "data": data});
        Ok::<_, Infallible>(CredentialsJson(json.to_string().into()))
    });
    cached.0.clone()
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

/// The settings that the addresses were last added to, and the result, which all sessions share.
#[derive(Default)]
struct Combined(Mutex<(Bytes, Bytes)>);

/// Adds the allocator's record to the `settings` as the field `pool`.
fn with_addresses(settings: &Bytes, addresses: &Object) -> Bytes {
    let Ok(cached) = addresses.project(|_: &Object| Ok::<_, Infallible>(Combined::default()));
    let mut cached = cached.0.lock();
    if cached.0 != *settings {
        let stored = addresses.value();
        let record = stored["data"][POOL_ADDRESSES_FIELD].as_str().unwrap_or_default();
        let mut combined: Value = kontiki_base::json::from_slice(settings).unwrap_or_default();
        combined["pool"] = serde_json::from_str(record).unwrap_or_default();
        *cached = (settings.clone(), combined.to_string().into());
    }
    cached.1.clone()
}

fn is_for_nodes(key: &str) -> bool {
    matches!(key, "access-log" | "address-pool" | "disable" | "node-monitor-grace-period")
        || matches!(key, "floating-ips" | "proxy-protocol-sources")
        || key.starts_with("dns-")
        || key.starts_with("registry-")
        || key == "insecure-registries"
}

#[cfg(test)]
mod tests {
    use kontiki_internal_proto::node::Assignment;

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

        let record = json!({"data": {POOL_ADDRESSES_FIELD: r#"{"clusterId":"c"}"#}});
        cluster.put("configmaps", NAMESPACE, &pool_addresses_key().name, record);
        // The second node's arrival may be assigned first.
        let changed = loop {
            if let Some(changed) = settings(&first.assignment().await) {
                break changed;
            }
        };
        assert_eq!(changed["pool"]["clusterId"], "c");

        cluster.delete("configmaps", NAMESPACE, NAME);
        first.expect(&["-settings.kontiki/kontiki-settings"]).await;
    }

    #[tokio::test]
    async fn nodes_follow_the_credentials_for_registries() {
        let cluster = TestCluster::new();
        let dispatcher = cluster.replica(1);
        let (mut agent, _) = Agent::start(&dispatcher, "n1").await;
        let secret = json!({"data": {".dockerconfigjson": "e30=", "other": "e30="}});
        cluster.put("secrets", NAMESPACE, CREDENTIALS_SECRET, secret);
        let assignment = agent.assignment().await;
        let sent = assignment.changes.iter().find_map(|change| change.object()).unwrap();
        assert_eq!(sent.resource, REGISTRY_CREDENTIALS.as_str());
        let sent: Value = serde_json::from_slice(&sent.object_json).unwrap();
        assert_eq!(sent["data"], json!({".dockerconfigjson": "e30="}));

        cluster.delete("secrets", NAMESPACE, CREDENTIALS_SECRET);
        agent.expect(&["-registrycredentials.kontiki/kontiki-registry-credentials"]).await;
    }
}
