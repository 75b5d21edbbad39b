//! Removes changes that are too large for any message. Sending such a change would end the session,
//! and every later session too, so that the node would get no assignments at all.

use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_base::resources::ResourceId;
use kontiki_proto::node::AssignmentChange;
use prost::Message as _;
use serde_json::{Value, json};

use crate::assignment::MAX_CHANGE_BYTES;
use crate::status::events;
use crate::status::writer::NodeWriter;

/// Takes the oversized changes out of `changes`, and reports each. The node keeps its current
/// version of the object.
pub(super) fn set_aside(writer: &NodeWriter, changes: &mut Vec<AssignmentChange>) {
    for change in changes.extract_if(.., |change| change.encoded_len() > MAX_CHANGE_BYTES) {
        report(writer, &change);
    }
}

/// Logs that an object is too large to be sent, and writes an Event about it.
pub(super) fn report(writer: &NodeWriter, change: &AssignmentChange) {
    let AssignmentChange { resource, namespace, name, .. } = change;
    let node = &*writer.node;
    let n_bytes = change.encoded_len();
    tracing::warn!(
        node,
        resource,
        namespace,
        name,
        n_bytes,
        "an object is too large to be sent to a node"
    );
    let message = format!(
        "{resource} {namespace}/{name} is not in effect on nodes, because it expands to more than \
         {} MiB. Split it into smaller objects.",
        RPC_MESSAGE_BYTES >> 20
    );
    events::warn(writer, involved_object(node, change), "FailedDelivery", &message);
}

/// The changed object, or the node if the change is not about an API object.
fn involved_object(node: &str, change: &AssignmentChange) -> Value {
    match kontiki_kinds::by_resource(&ResourceId::new(&change.resource)) {
        Some(kind) => json!({"apiVersion": kind.api_version(), "kind": kind.kind(),
            "namespace": change.namespace, "name": change.name, "uid": change.uid}),
        None => json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": node}),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_base::resources::{EVENTS, NETWORK_POLICIES, NODE_SETTINGS, PODS};
    use kontiki_internal_proto::node::session_response::Message;
    use kontiki_internal_proto::node::{Assignment, Change, SessionResponse};
    use kontiki_registry::AdmitAll;
    use kontiki_state::Key;

    use super::*;
    use crate::assignment::removal;
    use crate::testing::{TestCluster, names};

    #[tokio::test]
    async fn oversized_changes_are_reported_and_all_others_are_sent() {
        let cluster = TestCluster::new();
        let dispatcher = cluster.replica(1);
        let writer = NodeWriter {
            replica: Arc::clone(&dispatcher.replica),
            node: "n1".into(),
            admission: Arc::new(AdmitAll),
        };
        let change = |resource: &ResourceId, name: &str, n_bytes: usize| AssignmentChange {
            object_json: vec![b' '; n_bytes].into(),
            ..removal(&Key::new(resource, "default", name), "u", 1)
        };
        let mut changes = vec![
            change(NETWORK_POLICIES, "huge", RPC_MESSAGE_BYTES),
            change(NODE_SETTINGS, "huge", RPC_MESSAGE_BYTES),
            change(PODS, "web", MAX_CHANGE_BYTES - 100),
        ];
        set_aside(&writer, &mut changes);
        let changes = changes.into_iter().map(Change::from).collect();
        let assignment = Assignment { changes, sequence: u64::MAX, complete: true, more: true };
        assert_eq!(names(&assignment), ["pods/web"]);
        let message = Some(Message::Assignment(assignment));
        assert!(SessionResponse { message }.encoded_len() <= RPC_MESSAGE_BYTES);

        dispatcher.flush_events().await;
        let snapshot = cluster.store.snapshot();
        let events = snapshot.list(EVENTS, None, None).map(|event| event.value());
        let kinds: Vec<Value> =
            events.map(|event| event["involvedObject"]["kind"].clone()).collect();
        assert_eq!(kinds, ["NetworkPolicy", "Node"]);
    }
}
