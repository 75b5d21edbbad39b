//! Creates core/v1 Events from the events that agents report. They are the first to be dropped under high load.

mod shedding;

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

pub(crate) use self::shedding::Shedding;
use crate::write::NodeWriter;

/// Proposes events without retries: they are lost under high load.
pub(crate) async fn record(writer: &NodeWriter, events: &[Bytes]) {
    let (inner, node) = (&writer.inner, &*writer.node);
    let ops = ops(writer, events).await;
    if ops.is_empty() {
        return;
    }
    let proposal = Proposal {
        id: inner.options.random.bits(),
        ..Proposal::batch(ops)
    };
    if let Err(error) = inner.backend.propose(proposal, Lane::Events).await {
        tracing::debug!(node, %error, "events are dropped");
    }
}

async fn ops(writer: &NodeWriter, events: &[Bytes]) -> Vec<Op> {
    let (inner, node) = (&writer.inner, &*writer.node);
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
        if !is_warning
            && !inner
                .shedding
                .lock()
                .admits(inner.options.clock.monotonic())
        {
            METRICS.events_shed_total.inc();
            continue;
        }
        match write(&mut writer.component(), node, &event).await {
            Ok(more) => ops.extend(more),
            Err(status) => tracing::debug!(node, error = status.message, "event rejected"),
        }
    }
    ops
}

/// Creates the Event, or updates the count of the existing one.
async fn write(agent: &mut Component, node: &str, event: &Event) -> Result<Vec<Op>, Status> {
    let involved = &event.involved_object;
    let namespace = involved
        .namespace
        .as_deref()
        .filter(|namespace| !namespace.is_empty())
        .unwrap_or("default");
    let name = format!(
        "{}.{:016x}",
        involved.name.as_deref().unwrap_or(node),
        fingerprint(event)
    );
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

/// The same for each repetition that an agent counts, so that these update one object.
fn fingerprint(event: &Event) -> u64 {
    let mut hasher = DefaultHasher::new();
    let about = &event.involved_object;
    (&about.uid, &about.field_path).hash(&mut hasher);
    (&event.type_, &event.reason, &event.message).hash(&mut hasher);
    let first = event
        .first_timestamp
        .as_ref()
        .map(|time| time.0.to_string());
    first.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fake::World;

    #[tokio::test]
    async fn warnings_are_recorded_while_other_events_are_shed() {
        let dispatcher = World::new().replica(1);
        let inner = &dispatcher.0;
        let writer = NodeWriter {
            inner: inner.clone(),
            node: "n1".into(),
            admission: std::sync::Arc::new(kontiki_registry::AdmitAll),
        };
        // Congested, and in debt for longer than this test takes.
        let later = inner.options.clock.monotonic() + Duration::from_secs(3600);
        inner.shedding.lock().note_commit(Duration::ZERO, later);
        assert!(inner.shedding.lock().admits(later));
        for (kind, n_ops) in [("Normal", 0), ("Warning", 1)] {
            let event = json!({"metadata": {}, "involvedObject": {"name": "web"}, "type": kind});
            let events = [Bytes::from(event.to_string())];
            assert_eq!(ops(&writer, &events).await.len(), n_ops, "{kind}");
        }
    }

    #[test]
    fn repetitions_share_a_name_and_later_series_do_not() {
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
