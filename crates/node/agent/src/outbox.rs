//! Queues what the node has to report to the control plane: pod statuses, the node's status and Events.
//!
//! A status replaces an unsent older one of the same pod. What was sent is kept until the server says that it is
//! committed, and sent again in the next session if it does not. Events are best effort: the oldest are dropped
//! when too many wait.
//!
//! The status of a pod that is being started is held back for a moment: mostly the next one says that it runs, and each
//! one is a write to the log and news to all who watch pods.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_proto::node::{PodStatusUpdate, StatusBatch};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Events waiting.
const EVENTS: usize = 512;
/// Pods in one batch.
const BATCH_PODS: usize = 200;
/// Bytes of statuses after which a batch takes no more; the last one may be as large as an object.
const BATCH_BYTES: usize = RPC_MESSAGE_BYTES / 4;
/// Events in one batch.
const BATCH_EVENTS: usize = 100;
/// Batches sent and not yet committed.
const BATCHES_IN_FLIGHT: usize = 8;

/// How long a status waits that is soon to be replaced.
const PASSING: Duration = Duration::from_millis(75);

/// Statuses and events on their way.
#[derive(Default)]
pub struct Outbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

struct Unsent {
    update: PodStatusUpdate,
    /// None: it goes with the next batch.
    not_before: Option<Instant>,
}

impl Unsent {
    fn is_due(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| at <= now)
    }
}

#[derive(Default)]
struct Inner {
    pods: BTreeMap<String, Unsent>,
    node: Option<Bytes>,
    events: VecDeque<Bytes>,
    in_flight: VecDeque<StatusBatch>,
    /// Batches of this session that are committed.
    n_committed: u64,
}

impl Outbox {
    /// A pod's newest status.
    pub fn put_pod(&self, update: PodStatusUpdate) {
        let unsent = Unsent {
            update,
            not_before: None,
        };
        let uid = unsent.update.uid.clone();
        self.inner.lock().pods.insert(uid, unsent);
        self.changed.notify_one();
    }

    /// A pod's newest status, which the next one is about to replace.
    pub fn put_passing(&self, update: PodStatusUpdate) {
        let mut inner = self.inner.lock();
        // Further changes of the same pod don't extend the delay.
        let not_before = match inner.pods.get(&update.uid) {
            Some(unsent) => unsent.not_before,
            None => Some(Instant::now() + PASSING),
        };
        let uid = update.uid.clone();
        inner.pods.insert(uid, Unsent { update, not_before });
        drop(inner);
        self.changed.notify_one();
    }

    /// The node's newest status.
    pub fn put_node(&self, status_json: Bytes) {
        self.inner.lock().node = Some(status_json);
        self.changed.notify_one();
    }

    /// An event.
    pub fn put_event(&self, json: Bytes) {
        let mut inner = self.inner.lock();
        if inner.events.len() >= EVENTS {
            inner.events.pop_front();
        }
        inner.events.push_back(json);
        drop(inner);
        self.changed.notify_one();
    }

    /// Whether all updates have been sent and committed.
    pub fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.pods.is_empty() && inner.node.is_none() && inner.in_flight.is_empty()
    }

    /// Waits until something is to be sent (or may be: spurious returns are fine).
    pub async fn ready(&self) {
        while !self.sendable() {
            self.changed.notified().await;
        }
    }

    /// Waits until a pod's status can be sent that no other is about to replace.
    pub async fn ready_with_news(&self) {
        let is_news = |unsent: &Unsent| unsent.not_before.is_none();
        while !(self.sendable() && self.inner.lock().pods.values().any(is_news)) {
            self.changed.notified().await;
        }
    }

    fn sendable(&self) -> bool {
        let inner = self.inner.lock();
        let something = !inner.pods.is_empty() || inner.node.is_some() || !inner.events.is_empty();
        something && inner.in_flight.len() < BATCHES_IN_FLIGHT
    }

    /// The next batch, which stays in flight until it is committed. None when all that waits is held back.
    pub fn take(&self) -> Option<StatusBatch> {
        if !self.sendable() {
            return None;
        }
        let mut inner = self.inner.lock();
        let (mut pods, mut size_bytes) = (Vec::new(), 0);
        let now = Instant::now();
        let due = inner.pods.iter().filter(|(_, unsent)| unsent.is_due(now));
        let due: Vec<String> = due.map(|(uid, _)| uid.clone()).take(BATCH_PODS).collect();
        for uid in due {
            if size_bytes < BATCH_BYTES
                && let Some(Unsent { update, .. }) = inner.pods.remove(&uid)
            {
                size_bytes += update.status_json.len();
                pods.push(update);
            }
        }
        let n_events = inner.events.len().min(BATCH_EVENTS);
        let events_json = inner.events.drain(..n_events).collect();
        let node_status_json = inner.node.take();
        let batch = StatusBatch {
            pods,
            node_status_json,
            events_json,
        };
        if batch == StatusBatch::default() {
            return None;
        }
        inner.in_flight.push_back(batch.clone());
        Some(batch)
    }

    /// The server has committed this many batches of the session in total.
    pub fn committed(&self, n_batches: u64) {
        let mut inner = self.inner.lock();
        while inner.n_committed < n_batches && inner.in_flight.pop_front().is_some() {
            inner.n_committed += 1;
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Everything sent counts as committed.
    #[cfg(test)]
    pub fn restart_for_test(&self) {
        self.inner.lock().in_flight.clear();
    }

    /// A new session begins: what the last one left open goes back, unless it is outdated.
    pub fn restart(&self) {
        let mut inner = self.inner.lock();
        let open: Vec<StatusBatch> = inner.in_flight.drain(..).collect();
        for batch in open.into_iter().rev() {
            for update in batch.pods {
                let uid = update.uid.clone();
                inner.pods.entry(uid).or_insert(Unsent {
                    update,
                    not_before: None,
                });
            }
            if inner.node.is_none() {
                inner.node = batch.node_status_json;
            }
            for event in batch.events_json.into_iter().rev() {
                inner.events.push_front(event);
            }
            inner.events.truncate(EVENTS);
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
        PodStatusUpdate {
            uid: uid.into(),
            status_json,
            ..PodStatusUpdate::default()
        }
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
    async fn a_pod_that_starts_quickly_is_told_of_once() {
        let outbox = Outbox::default();
        outbox.put_passing(update("a", "starts"));
        assert!(outbox.take().is_none());
        outbox.put_pod(update("a", "runs"));
        assert_eq!(outbox.take().unwrap().pods, [update("a", "runs")]);
        outbox.put_passing(update("b", "starts"));
        tokio::time::advance(PASSING / 2).await;
        outbox.put_passing(update("b", "still starts"));
        assert!(outbox.take().is_none() && !outbox.is_empty());
        tokio::time::advance(PASSING / 2).await;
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
        assert_eq!(
            outbox.take().unwrap().pods,
            [update("b", "2"), update("c", "1")]
        );
        outbox.committed(1);
        outbox.restart();
        assert!(outbox.take().is_none());
    }

    #[test]
    fn a_batch_fits_into_a_message() {
        let outbox = Outbox::default();
        for uid in ["a", "b", "c"] {
            let status_json = Bytes::from(vec![b' '; BATCH_BYTES / 2]);
            let status = update(uid, "");
            outbox.put_pod(PodStatusUpdate {
                status_json,
                ..status
            });
        }
        assert_eq!(outbox.take().unwrap().pods.len(), 2);
        assert_eq!(outbox.take().unwrap().pods.len(), 1);
    }

    #[test]
    fn only_so_many_batches_are_in_flight() {
        let outbox = Outbox::default();
        for n in 0..20u64 {
            outbox.put_pod(update(&n.to_string(), "1"));
            let expected = n < BATCHES_IN_FLIGHT as u64;
            assert_eq!(outbox.take().is_some(), expected, "batch {n}");
        }
    }

    #[tokio::test]
    async fn events_and_passing_statuses_are_no_news() {
        use futures::FutureExt as _;
        let outbox = Outbox::default();
        outbox.put_event(Bytes::new());
        outbox.put_passing(PodStatusUpdate::default());
        assert!(outbox.ready_with_news().now_or_never().is_none());
        outbox.put_pod(PodStatusUpdate::default());
        assert!(outbox.ready_with_news().now_or_never().is_some());
    }
}
