//! Creates core/v1 Events from the events that agents report. They are the first writes to be dropped under high load.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use k8s_openapi::api::core::v1::Event;
use kontiki_base::metrics::METRICS;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_kinds::core::event;
use kontiki_registry::{Component, Ownership};
use kontiki_replication::Lane;
use kontiki_state::{Op, Proposal};
use serde_json::json;

use crate::status::writer::NodeWriter;

/// Proposes events once, without retries.
pub(crate) async fn record(writer: &NodeWriter, events: &[Bytes]) {
    let (replica, node) = (&writer.replica, &*writer.node);
    let ops = ops(writer, events).await;
    if ops.is_empty() {
        return;
    }
    let proposal = Proposal {
        id: replica.options.random.bits(),
        ..Proposal::batch(ops)
    };
    if let Err(error) = replica.backend.propose(proposal, Lane::Events).await {
        tracing::debug!(node, %error, "failed to store events; dropping them");
    }
}

async fn ops(writer: &NodeWriter, events: &[Bytes]) -> Vec<Op> {
    let (replica, node) = (&writer.replica, &*writer.node);
    let mut ops = Vec::new();
    for json in events {
        let event: Event = match serde_json::from_slice(json) {
            Ok(event) => event,
            Err(error) => {
                tracing::warn!(node, %error, "dropping a malformed event");
                continue;
            }
        };
        let is_warning = event.type_.as_deref() == Some("Warning");
        let now = replica.options.clock.monotonic();
        if !is_warning && !replica.shedder.lock().admits(now) {
            METRICS.events_shed_total.inc();
            continue;
        }
        match create_or_update(&mut writer.component(), node, &event).await {
            Ok(event_ops) => ops.extend(event_ops),
            Err(status) => tracing::debug!(node, error = status.message, "event rejected"),
        }
    }
    ops
}

/// Creates the Event, or updates the count of the existing one.
async fn create_or_update(
    agent: &mut Component,
    node: &str,
    event: &Event,
) -> Result<Vec<Op>, Status> {
    let involved = &event.involved_object;
    let namespace = involved.namespace.as_deref().filter(|it| !it.is_empty());
    let namespace = namespace.unwrap_or("default");
    let prefix = involved.name.as_deref().unwrap_or(node);
    let name = format!("{prefix}.{:016x}", fingerprint(event));
    let mut reported = json!(event);
    if let Some(stored) = agent.snapshot().find(resources::EVENTS, namespace, &name) {
        let mut new = stored.value();
        for field in ["count", "lastTimestamp"] {
            new[field] = reported[field].take();
        }
        return agent.update(&event::KIND, &stored, new, None).await;
    }
    reported["metadata"] = json!({"name": name, "namespace": namespace});
    reported["source"]["host"] = node.into();
    for field in ["firstTimestamp", "lastTimestamp"] {
        if reported[field].is_null() {
            reported[field] = agent.registry.timestamp().into();
        }
    }
    agent
        .create(&event::KIND, reported, Ownership::AllFields)
        .await
}

/// A hash that all repetitions of an event share, so that they update one object.
fn fingerprint(event: &Event) -> u64 {
    let mut hasher = DefaultHasher::new();
    let involved = &event.involved_object;
    (&involved.uid, &involved.field_path).hash(&mut hasher);
    (&event.type_, &event.reason, &event.message).hash(&mut hasher);
    let first = event.first_timestamp.as_ref();
    first.map(|time| time.0.to_string()).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::TestCluster;

    #[tokio::test]
    async fn warnings_are_recorded_while_other_events_are_shed() {
        let dispatcher = TestCluster::new().replica(1);
        let replica = &dispatcher.replica;
        let writer = NodeWriter {
            replica: replica.clone(),
            node: "n1".into(),
            admission: std::sync::Arc::new(kontiki_registry::AdmitAll),
        };
        // Congested, with the rate limit used up for longer than this test takes.
        let later = replica.options.clock.monotonic() + Duration::from_secs(3600);
        replica.shedder.lock().record_commit(Duration::ZERO, later);
        assert!(replica.shedder.lock().admits(later));
        for (kind, n_ops) in [("Normal", 0), ("Warning", 1)] {
            let event = json!({"metadata": {}, "involvedObject": {"name": "web"}, "type": kind});
            let events = [Bytes::from(event.to_string())];
            assert_eq!(ops(&writer, &events).await.len(), n_ops, "{kind}");
        }
    }

    #[test]
    fn fingerprint_is_shared_only_within_a_series() {
        let event = |first: &str, count: u32, message: &str| -> u64 {
            let value = json!({"metadata": {}, "involvedObject": {"uid": "u"}, "message": message,
                "firstTimestamp": first, "lastTimestamp": first, "count": count});
            fingerprint(&serde_json::from_value(value).unwrap())
        };
        let one = event("2026-01-01T00:00:00Z", 1, "back-off");
        assert_eq!(event("2026-01-01T00:00:00Z", 2, "back-off"), one);
        assert_ne!(event("2026-01-01T00:00:00Z", 2, "pulled"), one);
        assert_ne!(event("2026-01-01T01:00:00Z", 1, "back-off"), one);
    }
}
