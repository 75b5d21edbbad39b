//! The Node object of an agent: created at its first session, and its status updated as the agent reports it.
//!
//! An agent describes its machine and no more: spec, taints, owners and reserved labels are not its to set.

use std::convert::Infallible;
use std::net::IpAddr;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_base::status::Status as ApiStatus;
use kontiki_base::{limits, resources};
use kontiki_kinds::core::node;
use kontiki_policy::node_restriction::may_set_label;
use kontiki_proto::node::Hello;
use kontiki_registry::{Component, Ownership};
use kontiki_replication::Lane;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Object, Op, OpResult};
use serde_json::{Map, Value, json};
use tonic::Status;

use crate::machine;
use crate::pod_status::merged_conditions;
use crate::write::NodeWriter;

/// Creates the node's object or brings it up to date.
pub(crate) async fn register(
    writer: &NodeWriter,
    hello: &Hello,
    machine: Option<&str>,
) -> Result<(), Status> {
    let (inner, node) = (&writer.inner, &*writer.node);
    let sent: Node = serde_json::from_slice(&hello.node_json)
        .map_err(|error| Status::invalid_argument(format!("node_json is no v1.Node: {error}")))?;
    let labels = sent.metadata.labels.unwrap_or_default().into_iter();
    let labels: Map<String, Value> = labels
        .filter(|(name, _)| may_set_label(name))
        .map(|(k, v)| (k, v.into()))
        .collect();
    let status = serde_json::to_value(sent.status.unwrap_or_default())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    for _ in 0..limits::UPDATE_RETRIES {
        let mut agent = writer.component();
        let ops = match agent.snapshot().find(resources::NODES, "", node) {
            None => create_node(&mut agent, node, &labels, machine, &status).await,
            Some(stored) => update_node(&mut agent, &stored, &labels, machine, &status).await,
        };
        // Agents retry this code, so that a node joins once a webhook is back or a policy has been corrected.
        let ops = ops.map_err(|rejection| {
            Status::unavailable(format!(
                "failed to register the node: {}",
                rejection.message
            ))
        })?;
        if ops.is_empty() {
            return Ok(());
        }
        let results = inner.propose(ops, Lane::System).await;
        match results.as_deref() {
            Some([OpResult::Done { .. }]) => return Ok(()),
            Some(_) => {}
            None => return Err(Status::unavailable("this replica is stopping")),
        }
    }
    Err(Status::aborted(format!(
        "node {node:?} is changed by others all the time"
    )))
}

/// The operations that store a reported status, if it has changed.
pub(crate) async fn status_ops(
    agent: &mut Component,
    node: &str,
    status_json: &Bytes,
) -> Result<Vec<Op>, ApiStatus> {
    let Some(stored) = agent.snapshot().find(resources::NODES, "", node) else {
        return Ok(Vec::new());
    };
    let status: NodeStatus = serde_json::from_slice(status_json)
        .map_err(|error| ApiStatus::bad_request(format!("malformed node status: {error}")))?;
    update_node(agent, &stored, &Map::new(), None, &json!(status)).await
}

async fn create_node(
    agent: &mut Component,
    name: &str,
    labels: &Map<String, Value>,
    machine: Option<&str>,
    status: &Value,
) -> Result<Vec<Op>, ApiStatus> {
    let mut new = json!({"metadata": {"name": name, "labels": labels}, "spec": {}});
    note_machine(&mut new, machine);
    new["status"] = merged_status(&Value::Null, status, &agent.registry.timestamp());
    agent.create(&node::KIND, new, Ownership::AllFields).await
}

async fn update_node(
    agent: &mut Component,
    old: &Object,
    labels: &Map<String, Value>,
    machine: Option<&str>,
    status: &Value,
) -> Result<Vec<Op>, ApiStatus> {
    let before = old.value();
    let mut new = before.clone();
    if !labels.is_empty() {
        let merged = metadata_mut(&mut new)
            .entry("labels")
            .or_insert_with(|| json!({}));
        for (name, value) in labels {
            merged[name] = value.clone();
        }
    }
    note_machine(&mut new, machine);
    let now = agent.registry.timestamp();
    new["status"] = merged_status(&before["status"], status, &now);
    if same_but_heartbeat(&new, &before) {
        return Ok(Vec::new());
    }
    // Labels too come by way of the status, which lets a node set both, as a kubelet's do.
    agent
        .update(&node::KIND, old, new, Some(Subresource::Status))
        .await
}

fn note_machine(node: &mut Value, machine: Option<&str>) {
    if let Some(machine) = machine {
        node["metadata"]["annotations"][machine::ANNOTATION] = machine.into();
    }
}

/// The agent's fields over the old ones.
fn merged_status(old: &Value, sent: &Value, now: &str) -> Value {
    let mut merged = old.as_object().cloned().unwrap_or_default();
    for (field, value) in sent.as_object().into_iter().flatten() {
        merged.insert(field.clone(), value.clone());
    }
    if let Some(Value::Array(addresses)) = merged.get_mut("addresses") {
        addresses.retain(|entry| is_reachable(entry["address"].as_str().unwrap_or_default()));
    }
    keep_extended(&mut merged, &old["capacity"]);
    // Sent so that what was there goes, and kept out like other empty lists.
    for list in ["images", "runtimeHandlers", "volumesInUse"] {
        if merged.get(list) == Some(&json!([])) {
            merged.remove(list);
        }
    }
    let sent = sent.get("conditions").cloned().unwrap_or_default();
    let mut conditions = merged_conditions(&old["conditions"], sent);
    for condition in &mut conditions {
        for field in ["lastTransitionTime", "lastHeartbeatTime"] {
            if condition[field].is_null() {
                condition[field] = now.into();
            }
        }
    }
    merged.insert("conditions".to_owned(), conditions.into());
    merged.into()
}

/// Keeps extended resources, which others add to a node by patching its capacity. They are also copied to the allocatable
/// resources, which a kubelet would do a moment later.
fn keep_extended(status: &mut Map<String, Value>, before: &Value) {
    for list in ["capacity", "allocatable"] {
        if let Some(Value::Object(amounts)) = status.get_mut(list) {
            for (name, amount) in extended(before) {
                amounts.entry(name).or_insert_with(|| amount.clone());
            }
        }
    }
}

fn extended(amounts: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let amounts = amounts.as_object().into_iter().flatten();
    amounts.filter(|(name, _)| name.contains('/'))
}

/// Heartbeat times live in memory: alone they are not worth a proposal.
fn same_but_heartbeat(new: &Value, old: &Value) -> bool {
    let bare = |node: &Value| {
        let mut node = node.clone();
        let conditions = node
            .pointer_mut("/status/conditions")
            .and_then(Value::as_array_mut);
        for condition in conditions
            .into_iter()
            .flatten()
            .filter_map(Value::as_object_mut)
        {
            condition.remove("lastHeartbeatTime");
        }
        node
    };
    bare(new) == bare(old)
}

/// Whether others may be sent to this address: never to themselves, nor to a link's own services.
fn is_reachable(address: &str) -> bool {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) => {
            !(ip.is_loopback() || ip.is_link_local() || ip.is_unspecified() || ip.is_multicast())
        }
        Ok(IpAddr::V6(ip)) => {
            let link_local = ip.segments()[0] & 0xffc0 == 0xfe80;
            !(ip.is_loopback() || link_local || ip.is_unspecified() || ip.is_multicast())
        }
        Err(_) => !address.is_empty(),
    }
}

/// The fields of a stored node whose change makes another status update necessary.
struct Stored {
    ready: String,
    /// Whether pods may have the extended resources of its capacity.
    offers_all: bool,
}

/// An agent's last word on its node. What it says of readiness is read once, not with each heartbeat.
pub(crate) struct Reported {
    /// The node's status.
    pub(crate) json: Bytes,
    ready: String,
}

impl Reported {
    pub(crate) fn new(json: Bytes) -> Self {
        let ready = ready(&serde_json::from_slice(&json).unwrap_or_default());
        Self { json, ready }
    }

    /// Whether the agent's last status has to be written again, because the stored node differs from it. This happens when the
    /// node was considered lost, or when others have changed its extended resources.
    pub(crate) fn differs_from(&self, node: &Object) -> bool {
        let make = |node: &Object| {
            let status = &node.value()["status"];
            Ok::<_, Infallible>(Stored {
                ready: ready(status),
                offers_all: extended(&status["capacity"]).eq(extended(&status["allocatable"])),
            })
        };
        match node.project(make) {
            Ok(stored) => {
                !self.ready.is_empty() && (stored.ready != self.ready || !stored.offers_all)
            }
            Err(never) => match never {},
        }
    }
}

fn ready(status: &Value) -> String {
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let mut ready = conditions.filter(|condition| condition["type"] == "Ready");
    ready
        .next()
        .and_then(|ready| ready["status"].as_str())
        .unwrap_or_default()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Header, Key};

    use super::*;

    #[test]
    fn reserved_labels_and_unreachable_addresses_are_not_a_nodes_to_set() {
        for label in [
            "zone",
            "example.com/disk",
            "kubernetes.io/os",
            "node.kubernetes.io/x",
        ] {
            assert!(may_set_label(label), "{label}");
        }
        let reserved = [
            "node-role.kubernetes.io/master",
            "node-restriction.kubernetes.io/a",
            "k8s.io/b",
        ];
        for label in reserved {
            assert!(!may_set_label(label), "{label}");
        }
        assert!(is_reachable("10.0.0.4") && is_reachable("worker-1"));
        for address in [
            "127.0.0.1",
            "169.254.169.254",
            "0.0.0.0",
            "::1",
            "fe80::1",
            "",
        ] {
            assert!(!is_reachable(address), "{address}");
        }
    }

    #[test]
    fn extended_resources_of_others_stay_and_are_offered() {
        let sent = json!({"capacity": {"cpu": "2"}, "allocatable": {"cpu": "1"}});
        let dongles = |capacity: &str, allocatable: &str| {
            json!({"capacity": {"cpu": "2", "example.com/dongle": capacity},
                "allocatable": {"cpu": "1", "example.com/dongle": allocatable}})
        };
        let now = merged_status(&dongles("4", "3"), &sent, "t1");
        assert_eq!(now["capacity"], dongles("4", "4")["capacity"]);
        assert_eq!(now["allocatable"], dongles("4", "4")["allocatable"]);
        let mut gone = now;
        gone["capacity"] = sent["capacity"].clone();
        let gone = merged_status(&gone, &sent, "t2");
        assert_eq!(gone["allocatable"], sent["allocatable"]);

        let reported = Reported::new(
            json!({"conditions": [{"type": "Ready", "status": "True"}]})
                .to_string()
                .into(),
        );
        let stored = |capacity: &str, allocatable: &str| {
            let mut status = dongles(capacity, allocatable);
            status["conditions"] = json!([{"type": "Ready", "status": "True"}]);
            let bytes = json!({"metadata": {"name": "n1"}, "status": status}).to_string();
            let (key, header) = (Key::new("nodes", "", "n1"), Header::default());
            Object::new(key, 1, 1, header, bytes.into())
        };
        assert!(!reported.differs_from(&stored("4", "4")));
        assert!(reported.differs_from(&stored("5", "4")));
    }

    #[test]
    fn lists_that_have_become_empty_go() {
        let sent = json!({"images": [{"names": ["web:v1"]}], "runtimeHandlers": [{"name": ""}],
            "volumesInUse": ["a"]});
        let old = merged_status(&Value::Null, &sent, "t1");
        assert_eq!(old["images"], sent["images"]);
        let sent = json!({"images": [], "runtimeHandlers": [], "volumesInUse": []});
        let now = merged_status(&old, &sent, "t2");
        assert_eq!(now, json!({"conditions": []}));
    }

    #[test]
    fn a_status_without_news_changes_nothing() {
        let condition = |status: &str, at: &str| {
            json!({"conditions": [{"type": "Ready", "status": status,
                "lastHeartbeatTime": at, "lastTransitionTime": at}]})
        };
        let old = merged_status(&Value::Null, &condition("True", "t1"), "t1");
        let node = |status: &Value| json!({"metadata": {"name": "n1"}, "status": status});
        let same = merged_status(&old, &condition("True", "t2"), "t2");
        assert!(same_but_heartbeat(&node(&same), &node(&old)));
        assert_eq!(same["conditions"][0]["lastTransitionTime"], "t1");
        let lost = merged_status(&old, &condition("False", "t3"), "t3");
        assert!(!same_but_heartbeat(&node(&lost), &node(&old)));
        assert_eq!(lost["conditions"][0]["lastTransitionTime"], "t3");
    }
}
