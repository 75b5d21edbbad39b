//! Creates core/v1 Events from the events that agents report. They are the first to be dropped under high load.

mod shedding;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use k8s_openapi::api::core::v1::Event;
use kontiki_apimachinery::time;
use kontiki_base::metrics::METRICS;
use kontiki_replication::Lane;
use kontiki_state::{Op, Proposal, Snapshot};
use serde_json::json;

pub(crate) use self::shedding::Shedding;
use crate::dispatcher::Inner;
use crate::write::{create, kind, update, writer};

/// Proposes events without retries: they are lost under high load.
pub(crate) async fn record(inner: &Inner, node: &str, events: &[Bytes]) {
    let ops = ops(inner, node, events);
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

fn ops(inner: &Inner, node: &str, events: &[Bytes]) -> Vec<Op> {
    if events.is_empty() {
        return Vec::new();
    }
    let snapshot = inner.backend.store().snapshot();
    let now = time::rfc3339(inner.now_unix_ms());
    let op = |event: &Bytes| op(inner, &snapshot, node, &now, event);
    events.iter().filter_map(op).collect()
}

fn op(inner: &Inner, snapshot: &Snapshot, node: &str, now: &str, sent: &[u8]) -> Option<Op> {
    let event: Event = serde_json::from_slice(sent)
        .inspect_err(|error| tracing::warn!(node, %error, "event is malformed"))
        .ok()?;
    let is_warning = event.type_.as_deref() == Some("Warning");
    if !is_warning
        && !inner
            .shedding
            .lock()
            .admits(inner.options.clock.monotonic())
    {
        METRICS.events_shed_total.inc();
        return None;
    }
    let about = &event.involved_object;
    let namespace = about
        .namespace
        .clone()
        .filter(|namespace| !namespace.is_empty());
    let namespace = namespace.unwrap_or_else(|| "default".to_owned());
    let home = snapshot.find("namespaces", "", &namespace)?;
    if home.header.deleting {
        return None;
    }
    let name = format!(
        "{}.{:016x}",
        about.name.as_deref().unwrap_or(node),
        fingerprint(&event)
    );
    let kind = kind("events");
    if let Some(known) = snapshot.find(kind.resource(), &namespace, &name) {
        let old = known.value();
        let mut value = old.clone();
        for field in ["count", "lastTimestamp"] {
            value[field] = serde_json::to_value(&event).ok()?[field].take();
        }
        writer(kind, now).update(Some(&old), &mut value);
        return Some(update(kind, &known, value));
    }
    let mut value = serde_json::to_value(&event).ok()?;
    value["metadata"] = json!({
        "name": name,
        "namespace": namespace,
        "uid": inner.options.random.uuid(),
        "creationTimestamp": now,
    });
    value["source"]["host"] = node.into();
    for field in ["firstTimestamp", "lastTimestamp"] {
        if value[field].is_null() {
            value[field] = now.into();
        }
    }
    writer(kind, now).update(None, &mut value);
    Some(create(kind, &namespace, &name, value))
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
        // Congested, and in debt for longer than this test takes.
        let later = inner.options.clock.monotonic() + Duration::from_secs(3600);
        inner.shedding.lock().note_commit(Duration::ZERO, later);
        assert!(inner.shedding.lock().admits(later));
        for (kind, n_ops) in [("Normal", 0), ("Warning", 1)] {
            let event = json!({"metadata": {}, "involvedObject": {"name": "web"}, "type": kind});
            let events = [Bytes::from(event.to_string())];
            assert_eq!(ops(inner, "n1", &events).len(), n_ops, "{kind}");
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
