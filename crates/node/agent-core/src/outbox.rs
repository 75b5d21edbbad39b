//! Queues what the node has to report to the control plane: pod statuses, the node's status and
//! Events.
//!
//! A new status of a pod replaces an older status that has not been sent. A batch is kept until the
//! server acknowledges that it is committed. Unacknowledged batches are sent again in the next
//! session. Events are best effort: when the queue is full, the oldest event of the namespace with
//! the most events is dropped.
//!
//! The status of a pending pod is delayed briefly, because `Running` usually replaces it. Every
//! status that is sent costs a Raft log entry, and a watch event for all watchers of pods.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_base::metrics::METRICS;
use kontiki_proto::node::{PodStatusUpdate, StatusBatch};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

const MAX_EVENTS: usize = 512;
const BATCH_PODS: usize = 200;
/// A batch is closed when its statuses and events reach this size. The last item of a batch may be
/// as large as any object.
const BATCH_BYTES: usize = RPC_MESSAGE_BYTES / 4;
const BATCH_EVENTS: usize = 100;
/// The maximum number of batches that are sent but not yet committed.
const BATCHES_IN_FLIGHT: usize = 8;

const STATUS_DELAY: Duration = Duration::from_millis(75);

#[derive(Default)]
pub struct Outbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

struct QueuedStatus {
    update: PodStatusUpdate,
    /// The earliest time at which to send the status. `None` sends it with the next batch.
    not_before: Option<Instant>,
}

impl QueuedStatus {
    fn is_due(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| at <= now)
    }
}

#[derive(Default)]
struct Inner {
    pods: BTreeMap<String, QueuedStatus>,
    node: Option<Bytes>,
    /// The unsent events with their namespaces. The namespace is empty for the node's events and
    /// for requeued ones.
    events: VecDeque<(String, Bytes)>,
    in_flight: VecDeque<StatusBatch>,
    /// How many batches of this session the server has committed.
    n_committed: u64,
}

impl Inner {
    fn shed_event(&mut self) {
        // For each namespace, the number of its events and the index of its oldest event.
        let mut by_namespace = BTreeMap::new();
        for (idx, (namespace, _)) in self.events.iter().enumerate() {
            by_namespace.entry(namespace).or_insert((0, idx)).0 += 1;
        }
        let largest = by_namespace.into_values().max();
        if let Some((_, oldest)) = largest {
            self.events.remove(oldest);
        }
    }
}

impl Outbox {
    pub fn put_pod(&self, update: PodStatusUpdate) {
        let unsent = QueuedStatus { update, not_before: None };
        let uid = unsent.update.uid.clone();
        self.inner.lock().pods.insert(uid, unsent);
        self.changed.notify_one();
    }

    /// Queues a pod's latest status with a delay, because it is likely to be superseded.
    pub fn put_pod_delayed(&self, update: PodStatusUpdate) {
        let mut inner = self.inner.lock();
        // Further changes of the same pod don't extend the delay.
        let not_before = match inner.pods.get(&update.uid) {
            Some(unsent) => unsent.not_before,
            None => Some(Instant::now() + STATUS_DELAY),
        };
        let uid = update.uid.clone();
        inner.pods.insert(uid, QueuedStatus { update, not_before });
        drop(inner);
        self.changed.notify_one();
    }

    pub fn put_node(&self, status_json: Bytes) {
        self.inner.lock().node = Some(status_json);
        self.changed.notify_one();
    }

    pub(crate) fn put_event(&self, namespace: String, json: Bytes) {
        let mut inner = self.inner.lock();
        if inner.events.len() >= MAX_EVENTS {
            inner.shed_event();
            METRICS.events_shed_total.inc();
        }
        inner.events.push_back((namespace, json));
        drop(inner);
        self.changed.notify_one();
    }

    /// Whether all updates have been sent and committed.
    pub fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.pods.is_empty() && inner.node.is_none() && inner.in_flight.is_empty()
    }

    /// Waits until there is something to send. It may return spuriously.
    pub async fn ready(&self) {
        while !self.sendable() {
            self.changed.notified().await;
        }
    }

    /// Waits until a pod status that is not delayed can be sent.
    pub async fn ready_with_pod_status(&self) {
        let is_due_now = |unsent: &QueuedStatus| unsent.not_before.is_none();
        while !(self.sendable() && self.inner.lock().pods.values().any(is_due_now)) {
            self.changed.notified().await;
        }
    }

    fn sendable(&self) -> bool {
        let inner = self.inner.lock();
        let has_updates =
            !inner.pods.is_empty() || inner.node.is_some() || !inner.events.is_empty();
        has_updates && inner.in_flight.len() < BATCHES_IN_FLIGHT
    }

    /// The next batch, which stays in flight until it is committed. `None` if all queued updates
    /// are delayed.
    pub fn take(&self) -> Option<StatusBatch> {
        if !self.sendable() {
            return None;
        }
        let mut inner = self.inner.lock();
        let mut pods = Vec::new();
        let mut size_bytes = 0;
        let now = Instant::now();
        let due = inner.pods.iter().filter(|(_, unsent)| unsent.is_due(now));
        let due: Vec<String> = due.map(|(uid, _)| uid.clone()).take(BATCH_PODS).collect();
        for uid in due {
            if size_bytes < BATCH_BYTES
                && let Some(QueuedStatus { update, .. }) = inner.pods.remove(&uid)
            {
                size_bytes += update.status_json.len();
                pods.push(update);
            }
        }
        let fitting = inner.events.iter().take(BATCH_EVENTS).take_while(|(_, json)| {
            let has_room = size_bytes < BATCH_BYTES;
            size_bytes += json.len();
            has_room
        });
        let n_events = fitting.count();
        let events_json = inner.events.drain(..n_events).map(|(_, json)| json).collect();
        let node_status_json = inner.node.take();
        let batch = StatusBatch { pods, node_status_json, events_json };
        if batch == StatusBatch::default() {
            return None;
        }
        inner.in_flight.push_back(batch.clone());
        Some(batch)
    }

    /// Records that the server has committed `n_batches` batches since the session began.
    pub fn committed(&self, n_batches: u64) {
        let mut inner = self.inner.lock();
        while inner.n_committed < n_batches && inner.in_flight.pop_front().is_some() {
            inner.n_committed += 1;
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Forgets the batches in flight, for tests that have no server.
    pub fn commit_all_for_test(&self) {
        self.inner.lock().in_flight.clear();
    }

    /// Starts a new session: requeues the uncommitted batches of the previous one, except for
    /// superseded statuses.
    pub fn restart(&self) {
        let mut inner = self.inner.lock();
        // The session's Hello has already carried a newer status of the node. An older status must
        // not follow it, because only changes are reported, so nothing would correct the old
        // status.
        inner.node = None;
        let open: Vec<StatusBatch> = inner.in_flight.drain(..).collect();
        for batch in open.into_iter().rev() {
            for update in batch.pods {
                let uid = update.uid.clone();
                inner.pods.entry(uid).or_insert(QueuedStatus { update, not_before: None });
            }
            for event in batch.events_json.into_iter().rev() {
                inner.events.push_front((String::new(), event));
            }
            let n_dropped = inner.events.len().saturating_sub(MAX_EVENTS);
            METRICS.events_shed_total.add(n_dropped as u64);
            inner.events.truncate(MAX_EVENTS);
        }
        inner.n_committed = 0;
        drop(inner);
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(uid: &str, status: &'static str) -> PodStatusUpdate {
        let status_json = Bytes::from_static(status.as_bytes());
        PodStatusUpdate { uid: uid.into(), status_json, ..PodStatusUpdate::default() }
    }

    #[test]
    fn flood_of_events_displaces_none_of_another_namespace() {
        let outbox = Outbox::default();
        outbox.put_event("blue".into(), "blue".into());
        (0..2 * MAX_EVENTS).for_each(|_| outbox.put_event("red".into(), "red".into()));
        assert_eq!(outbox.inner.lock().events.len(), MAX_EVENTS);
        assert_eq!(outbox.take().unwrap().events_json[0], "blue");
    }

    #[test]
    fn newer_statuses_replace_unsent_ones() {
        let outbox = Outbox::default();
        outbox.put_pod(update("a", "1"));
        outbox.put_pod(update("a", "2"));
        assert_eq!(outbox.take().unwrap().pods, [update("a", "2")]);
        assert!(outbox.take().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_status_is_superseded_or_sent_after_the_delay() {
        let outbox = Outbox::default();
        outbox.put_pod_delayed(update("a", "starts"));
        assert!(outbox.take().is_none());
        outbox.put_pod(update("a", "runs"));
        assert_eq!(outbox.take().unwrap().pods, [update("a", "runs")]);
        outbox.put_pod_delayed(update("b", "starts"));
        tokio::time::advance(STATUS_DELAY / 2).await;
        outbox.put_pod_delayed(update("b", "still starts"));
        assert!(outbox.take().is_none() && !outbox.is_empty());
        tokio::time::advance(STATUS_DELAY / 2).await;
        assert_eq!(outbox.take().unwrap().pods, [update("b", "still starts")]);
    }

    #[test]
    fn uncommitted_batches_are_sent_again_unless_outdated() {
        let outbox = Outbox::default();
        for (uid, status) in [("a", "1"), ("b", "1"), ("c", "1")] {
            outbox.put_pod(update(uid, status));
            outbox.take().unwrap();
        }
        outbox.committed(1);
        outbox.put_pod(update("b", "2"));
        outbox.restart();
        assert_eq!(outbox.take().unwrap().pods, [update("b", "2"), update("c", "1")]);
        outbox.committed(1);
        outbox.restart();
        assert!(outbox.take().is_none());
    }

    #[test]
    fn batch_size_is_bounded() {
        let outbox = Outbox::default();
        for uid in ["a", "b", "c"] {
            let status_json = Bytes::from(vec![b' '; BATCH_BYTES / 2]);
            let status = update(uid, "");
            outbox.put_pod(PodStatusUpdate { status_json, ..status });
        }
        for _ in 0..3 {
            outbox.put_event(String::new(), Bytes::from(vec![b' '; BATCH_BYTES / 2]));
        }
        for expected in [(2, 0), (1, 1), (0, 2)] {
            let batch = outbox.take().unwrap();
            assert_eq!((batch.pods.len(), batch.events_json.len()), expected);
        }
    }

    #[test]
    fn batches_in_flight_are_bounded() {
        let outbox = Outbox::default();
        for n in 0..20u64 {
            outbox.put_pod(update(&n.to_string(), "1"));
            let expected = n < BATCHES_IN_FLIGHT as u64;
            assert_eq!(outbox.take().is_some(), expected, "batch {n}");
        }
    }

    #[tokio::test]
    async fn events_and_delayed_statuses_do_not_trigger_an_immediate_flush() {
        use futures::FutureExt as _;
        let outbox = Outbox::default();
        outbox.put_event(String::new(), Bytes::new());
        outbox.put_pod_delayed(PodStatusUpdate::default());
        assert!(outbox.ready_with_pod_status().now_or_never().is_none());
        outbox.put_pod(PodStatusUpdate::default());
        assert!(outbox.ready_with_pod_status().now_or_never().is_some());
    }

    #[tokio::test]
    async fn node_status_of_an_earlier_session_does_not_follow_the_next_hello() {
        let outbox = Outbox::default();
        outbox.put_node("sent".into());
        assert!(outbox.take().is_some());
        outbox.put_node("unsent".into());
        outbox.restart();
        assert_eq!(outbox.take(), None);
    }
}
