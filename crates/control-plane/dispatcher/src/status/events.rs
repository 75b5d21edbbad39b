//! Creates core/v1 Events from the events that agents report. One task writes the events of all
//! nodes, many in each proposal.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Event;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::Status;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::{limits, resources};
use kontiki_kinds::core::event;
use kontiki_registry::{Component, Ownership};
use kontiki_replication::Lane;
use kontiki_state::Op;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use crate::replica::ReplicaState;
use crate::status::event_queue::{NodeEvents, is_warning, namespace_of};
use crate::status::writer::NodeWriter;

/// The number of reports that may wait for admission webhooks at the same time.
const MAX_ADMITTING: usize = 64;
/// How long webhooks may take for the events of one report. The events of other nodes wait
/// meanwhile.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping replica waits for its queued events to be written. Without a quorum they
/// never would be.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest message of the dispatcher's own events, which may quote users' text.
const MESSAGE_BYTES: usize = 1024;

/// Queues a warning of the dispatcher about an object. Repetitions update one Event.
pub(crate) fn warn(writer: &NodeWriter, involved: Value, reason: &str, message: &str) {
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {},
        "involvedObject": involved,
        "type": "Warning",
        "reason": reason,
        "message": message[..message.floor_char_boundary(MESSAGE_BYTES)],
        "source": {"component": "dispatcher"},
        "lastTimestamp": rfc3339(writer.replica.now_unix_ms()),
        "count": 1,
    });
    submit(writer, vec![event.to_string().into()]);
}

/// Queues events, which are then written in the background.
pub(crate) fn submit(writer: &NodeWriter, mut events: Vec<Bytes>) {
    let throttle = &writer.replica.event_throttle;
    let n_reported = events.len();
    if throttle.is_active() {
        events.retain(|it| is_warning(it) || throttle.admits(namespace_of(it).unwrap_or_default()));
        METRICS.events_shed_total.add((n_reported - events.len()) as u64);
    }
    if events.is_empty() {
        return;
    }
    let needs_writer = writer.replica.events.lock().push(NodeEvents {
        node: Arc::clone(&writer.node),
        admission: Arc::clone(&writer.admission),
        events,
    });
    if needs_writer {
        spawn(TaskKind::Session, write_queued(Arc::clone(&writer.replica)));
    }
}

/// Waits until the queued events are written, or `FLUSH_TIMEOUT` has passed.
pub(crate) async fn flush(replica: &ReplicaState) {
    // Created before the check, so that it cannot miss the notification.
    let idle = replica.events_idle.notified();
    let is_idle = replica.events.lock().is_idle();
    if !is_idle && timeout(FLUSH_TIMEOUT, idle).await.is_err() {
        tracing::warn!("this replica is stopping before it has written all events from nodes");
    }
}

async fn write_queued(replica: Arc<ReplicaState>) {
    loop {
        let Some(batch) = replica.events.lock().take() else {
            replica.events_idle.notify_waiters();
            return;
        };
        let admissions: Vec<_> =
            batch.into_iter().map(|report| Box::pin(ops(Arc::clone(&replica), report))).collect();
        let admitted = stream::iter(admissions).buffered(MAX_ADMITTING);
        let mut ops = latest_per_event(admitted.concat().await).into_iter();
        while let Some(proposal) = next_proposal(&mut ops) {
            let n_events = proposal.len() as u64;
            if replica.propose(proposal, Lane::Events).await.is_none() {
                METRICS.events_shed_total.add(n_events);
            }
        }
    }
}

/// Keeps only the last operation on each Event. That operation has the highest count, and would
/// fail if an earlier one preceded it.
fn latest_per_event(mut ops: Vec<Op>) -> Vec<Op> {
    let mut seen = BTreeSet::new();
    ops.reverse();
    ops.retain(|op| seen.insert(op.key().clone()));
    ops.reverse();
    ops
}

/// Takes as many operations as fit into one log entry.
fn next_proposal(ops: &mut impl Iterator<Item = Op>) -> Option<Vec<Op>> {
    let mut proposal = Vec::new();
    let mut size_bytes = 0;
    while size_bytes < limits::ENTRY_SOFT_BYTES
        && proposal.len() < limits::PROPOSAL_OPS
        && let Some(op) = ops.next()
    {
        size_bytes += op.size_bytes();
        proposal.push(op);
    }
    (!proposal.is_empty()).then_some(proposal)
}

/// The operations for the events of a report. Events that are malformed or rejected are dropped.
async fn ops(replica: Arc<ReplicaState>, report: NodeEvents) -> Vec<Op> {
    let writer = NodeWriter { replica, node: report.node, admission: report.admission };
    let mut agent = writer.component();
    let node = &*writer.node;
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    let mut ops = Vec::new();
    for json in report.events {
        // Without webhooks nothing here waits, and a whole batch would keep other tasks off this
        // thread.
        tokio::task::coop::consume_budget().await;
        let event: Event = match kontiki_base::json::from_slice(&json) {
            Ok(event) => event,
            Err(error) => {
                tracing::warn!(node, %error, "dropping a malformed event");
                METRICS.events_shed_total.inc();
                continue;
            }
        };
        let written = timeout_at(deadline, create_or_update(&mut agent, node, &event)).await;
        match written.unwrap_or_else(|_| Err(Status::internal("admission timed out"))) {
            Ok(event_ops) => ops.extend(event_ops),
            Err(status) => {
                tracing::debug!(node, error = status.message, "event rejected");
                METRICS.events_shed_total.inc();
            }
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
    let namespace = involved.namespace.as_deref().filter(|it| !it.is_empty()).unwrap_or("default");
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
    agent.create(&event::KIND, reported, Ownership::AllFields).await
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
    use kontiki_registry::AdmitAll;
    use kontiki_replication::ProposeError;

    use super::*;
    use crate::testing::TestCluster;

    fn reported(pod: usize, count: u32) -> Bytes {
        let involved = json!({"name": format!("web-{pod}"), "namespace": "default"});
        let event = json!({"metadata": {}, "involvedObject": involved, "count": count});
        event.to_string().into()
    }

    /// Queues reports of one event each, and writes them all.
    async fn write(cluster: &Arc<TestCluster>, events: impl Iterator<Item = Bytes>) {
        let replica = Arc::clone(&cluster.replica(1).replica);
        for (idx, json) in events.enumerate() {
            let _ = replica.events.lock().push(NodeEvents {
                node: format!("n{}", idx % 10).into(),
                admission: Arc::new(AdmitAll),
                events: vec![json],
            });
        }
        write_queued(replica).await;
    }

    #[tokio::test(start_paused = true)]
    async fn events_of_many_nodes_share_proposals_and_outlast_an_election() {
        let cluster = TestCluster::new();
        cluster.errors.lock().push_back(ProposeError::NoLeader);
        let index = cluster.store.snapshot().index();
        write(&cluster, (0..600).map(|pod| reported(pod, 1))).await;
        let snapshot = cluster.store.snapshot();
        assert_eq!(snapshot.count(resources::EVENTS), 600);
        assert_eq!(snapshot.index() - index, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn flush_waits_for_events_but_not_for_a_lost_quorum() {
        for (n_failures, n_written) in [(1, 1), (1000, 0)] {
            let cluster = TestCluster::new();
            let failures = (0..n_failures).map(|_| ProposeError::NoLeader);
            cluster.errors.lock().extend(failures);
            let dispatcher = cluster.replica(1);
            let writer = NodeWriter {
                replica: Arc::clone(&dispatcher.replica),
                node: "n1".into(),
                admission: Arc::new(AdmitAll),
            };
            submit(&writer, vec![reported(0, 1)]);
            dispatcher.shutdown();
            dispatcher.flush_events().await;
            assert_eq!(cluster.store.snapshot().count(resources::EVENTS), n_written);
        }
    }

    #[tokio::test]
    async fn last_repetition_in_a_batch_sets_the_count() {
        let cluster = TestCluster::new();
        for counts in [[1, 2], [4, 8]] {
            write(&cluster, counts.into_iter().map(|count| reported(0, count))).await;
            let snapshot = cluster.store.snapshot();
            let events: Vec<_> = snapshot.list(resources::EVENTS, None, None).collect();
            assert_eq!(events.len(), 1);
            assert_eq!(events[0].value()["count"], counts[1]);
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

    #[tokio::test(start_paused = true)]
    async fn follower_drops_a_flood_of_normal_events_while_the_leader_is_behind() {
        let cluster = TestCluster::new();
        let leader = cluster.replica(1);
        let follower = cluster.replica(2);
        let replica = Arc::clone(&follower.replica);
        let writer = NodeWriter { replica, node: "n1".into(), admission: Arc::new(AdmitAll) };
        let rounds = [(true, "Normal", 50), (true, "Warning", 80), (false, "Normal", 80)];
        for (round, (is_behind, kind, n_stored)) in rounds.into_iter().enumerate() {
            leader.event_throttle().set_active(is_behind);
            writer.replica.record_heartbeat(&writer.node);
            crate::heartbeats::report_to(&writer.replica, 1).await;
            let event = |pod| {
                let involved =
                    json!({"name": format!("web-{round}-{pod}"), "namespace": "default"});
                let metadata = json!({"namespace": "default"});
                json!({"metadata": metadata, "involvedObject": involved, "type": kind})
                    .to_string()
                    .into()
            };
            let n_before = cluster.store.snapshot().count(resources::EVENTS);
            submit(&writer, (0..80).map(event).collect());
            follower.flush_events().await;
            assert_eq!(cluster.store.snapshot().count(resources::EVENTS) - n_before, n_stored);
        }
    }
}
