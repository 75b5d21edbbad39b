//! Translates an agent's report about a pod into operations: an update of its status, or its removal.
//!
//! Only the status may change, only of a pod of this very uid that is bound to this very node.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PodStatus;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::time;
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_proto::node::PodStatusUpdate;
use kontiki_state::{Key, Members, Object, Op, Precondition, Snapshot};
use serde_json::{Map, Value};

use crate::write::{self, kind, status_writer};

/// Conditions that begin so are the agent's, and are gone when it does not say them.
const RESIZE: &str = "PodResize";

/// Operations that bring a pod up to date; none when it already is, is gone, or is not this node's.
pub(crate) fn ops(
    snapshot: &Snapshot,
    node: &str,
    change: &PodStatusUpdate,
    now_unix_ms: u64,
) -> Vec<Op> {
    let Some(pod) = find(snapshot, node, change) else {
        return Vec::new();
    };
    changed(&pod, change, now_unix_ms).unwrap_or_else(|error| {
        tracing::error!(node, pod = %pod.key, %error, "a stored pod is malformed");
        Vec::new()
    })
}

fn changed(
    pod: &Object,
    change: &PodStatusUpdate,
    now_unix_ms: u64,
) -> serde_json::Result<Vec<Op>> {
    let bytes = pod.bytes();
    let members = Members::of(&bytes)?;
    let old = &members.without("spec")?;
    let status = merged_status(&old["status"], &change.status_json, pod);
    let mut new = status.and_then(|status| with_status(old, status, now_unix_ms));
    let ends = change.terminated && pod.header.deleting;
    let finalizers = !Meta::of(old).finalizers().is_empty();
    if ends && finalizers && old["metadata"]["deletionGracePeriodSeconds"] != 0 {
        // The last finalizer's removal deletes it: the node has nothing more to do for it. What a deletion changes belongs
        // to nobody.
        let new = new.get_or_insert_with(|| old.clone());
        metadata_mut(new).insert("deletionGracePeriodSeconds".into(), 0.into());
    }
    let mut ops = Vec::new();
    if let Some(new) = new {
        let op = write::update_status(kind("pods"), pod, members, &new)?;
        // One that the store does not take would hold up all others of its node.
        if matches!(&op, Op::Update { bytes, .. } if bytes.len() > OBJECT_BYTES) {
            tracing::error!(pod = %pod.key, "a pod's status is lost, because the object would be too large");
        } else {
            ops.push(op);
        }
    }
    if ends && !finalizers {
        let pre = Precondition::uid(Arc::clone(&pod.header.uid));
        ops.push(Op::Delete {
            key: pod.key.clone(),
            pre,
        });
    }
    Ok(ops)
}

/// The pod with another status, which is noted as its agent's. None when that is the one it has.
fn with_status(old: &Value, status: Value, now_unix_ms: u64) -> Option<Value> {
    // Who manages what is not copied: it is read from the old one.
    let metadata = old["metadata"].as_object().into_iter().flatten();
    let metadata = metadata.filter(|(name, _)| *name != "managedFields");
    let metadata: Map<String, Value> = metadata
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let mut new = Value::Object(Map::from_iter([
        ("metadata".to_owned(), metadata.into()),
        ("status".to_owned(), status),
    ]));
    kind("pods").prepare_status(&mut new, old);
    if new["status"] == old["status"] {
        return None;
    }
    let now = time::rfc3339(now_unix_ms);
    status_writer(kind("pods"), &now).update(Some(old), &mut new);
    Some(new)
}

fn find(snapshot: &Snapshot, node: &str, change: &PodStatusUpdate) -> Option<Arc<Object>> {
    let key = Key::new("pods", change.namespace.as_str(), change.name.as_str());
    let pod = snapshot.get(&key)?;
    if *pod.header.uid != *change.uid {
        return None;
    }
    if pod.header.field("spec.nodeName") != Some(node) {
        tracing::warn!(node, pod = %key, "a node reported the status of another node's pod; ignoring it");
        return None;
    }
    Some(pod)
}

/// The new status: the agent's, with what it does not own kept. None when it says nothing usable.
fn merged_status(old: &Value, sent: &[u8], pod: &Object) -> Option<Value> {
    if sent.is_empty() {
        return None;
    }
    let status: PodStatus = serde_json::from_slice(sent)
        .inspect_err(
            |error| tracing::warn!(pod = %pod.key, %error, "the status of a pod is malformed"),
        )
        .ok()?;
    let mut new = serde_json::to_value(status).ok()?;
    if is_terminal(old) && old["phase"] != new["phase"] {
        // A pod that ended stays ended, whatever an agent finds after a restart.
        return None;
    }
    let fields = new.as_object_mut()?;
    for kept in [
        "qosClass",
        "startTime",
        "nominatedNodeName",
        "resourceClaimStatuses",
    ] {
        if let Some(value) = old.get(kept).filter(|_| !fields.contains_key(kept)) {
            fields.insert(kept.to_owned(), value.clone());
        }
    }
    if let Some(started) = old.get("startTime") {
        fields.insert("startTime".to_owned(), started.clone());
    }
    let conditions = merged_conditions(&old["conditions"], new["conditions"].take());
    if !conditions.is_empty() {
        new["conditions"] = conditions.into();
    } else if let Some(fields) = new.as_object_mut() {
        fields.remove("conditions");
    }
    Some(new)
}

fn is_terminal(status: &Value) -> bool {
    matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
}

/// The sent conditions, each with its old transition time unless its status changed, after those of other owners.
pub(crate) fn merged_conditions(old: &Value, sent: Value) -> Vec<Value> {
    let old = old.as_array().map_or(&[][..], Vec::as_slice);
    let Value::Array(mut sent) = sent else {
        return old.to_vec();
    };
    for condition in &mut sent {
        let before = old.iter().find(|o| o["type"] == condition["type"]);
        if let Some(before) = before.filter(|before| before["status"] == condition["status"])
            && let Some(since) = before.get("lastTransitionTime")
        {
            condition["lastTransitionTime"] = since.clone();
        }
    }
    let is_past = |o: &Value| o["type"].as_str().is_some_and(|it| it.starts_with(RESIZE));
    let is_sent = |o: &Value| sent.iter().any(|condition| condition["type"] == o["type"]);
    let foreign = |o: &&Value| !is_sent(o) && !is_past(o);
    let mut merged: Vec<Value> = old.iter().filter(foreign).cloned().collect();
    merged.append(&mut sent);
    merged
}
