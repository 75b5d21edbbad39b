//! Nodes on which the volume of a claim cannot be created. The claim's selected node is removed,
//! and the scheduler avoids these nodes; otherwise it could choose the same one forever.
//!
//! Drivers don't notify us when they have capacity again, so all nodes are tried again after a
//! while.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_apimachinery::time;
use kontiki_apimachinery::volumes::{FAILED_NODES, SELECTED_NODE, failed_nodes};
use serde_json::Value;

use crate::framework::prelude::*;

/// Refusals are forgotten when there has been no new one for this long. By then, cached answers of
/// the drivers have expired too.
const TTL_MS: u64 = 30_000;
/// The maximum number of nodes in the annotation. The oldest are dropped, and so become eligible
/// again.
const MAX_NODES: usize = 100;

/// Moves the claim's selected node, if it has one, to the list of refusing nodes.
pub fn record(claim: &PersistentVolumeClaim, now_ms: u64, value: &mut Value) {
    let annotations = metadata_mut(value).get_mut("annotations");
    let Some(annotations) = annotations.and_then(Value::as_object_mut) else {
        return;
    };
    let Some(Value::String(node)) = annotations.remove(SELECTED_NODE) else {
        return;
    };
    let (_, mut nodes) = failed_nodes(claim);
    nodes.push(&node);
    let from = nodes.len().saturating_sub(MAX_NODES);
    let annotation = format!("{} {}", time::rfc3339(now_ms), nodes[from..].join(" "));
    annotations.insert(FAILED_NODES.to_owned(), annotation.into());
}

/// Lets the scheduler choose among all nodes again when the refusals are old.
pub fn forget_old(view: &View<'_>, claim: &Stored<PersistentVolumeClaim>, plan: &mut Plan) {
    let (at_ms, nodes) = failed_nodes(claim);
    let left_ms = (at_ms + TTL_MS).saturating_sub(view.now_ms);
    if left_ms == 0 {
        plan.edit(&claim.object, forget);
    } else if !nodes.is_empty() {
        plan.requeue_after_ms(left_ms);
    }
}

/// Removes the list of refusing nodes.
pub fn forget(claim: &mut Value) {
    let annotations = metadata_mut(claim).get_mut("annotations");
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.remove(FAILED_NODES);
    }
}
