//! The times of the nodes' last heartbeats, which are only kept in memory. Followers report them to
//! the leader about once a second, as ages, so that clocks need not agree. Times are monotonic, so
//! a change of the wall clock does not affect whether a node is considered alive.

mod leases;
mod neighbours;
pub(crate) mod of_leader;
mod overload;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::{CallError, Codec, PeerMethod, ReplicaId};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::replica::ReplicaState;

/// Nodes, each with the age of its last heartbeat in milliseconds.
type Ages = Vec<(Arc<str>, u64)>;

/// Reports a follower's heartbeats to the leader.
const REPORT: PeerMethod<Ages, Bytes> = PeerMethod::new("heartbeats", Codec::JSON, Codec::RAW);
/// The leader's response to `REPORT` when it is overloaded. Otherwise the leader sends no response.
const THROTTLE_EVENTS: Bytes = Bytes::from_static(b"throttle-events");
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// Keeps a report small.
const NODES_PER_REPORT: usize = 50_000;
/// Once the table is too large, nodes that have been silent for this long are dropped from it.
const RETENTION_MS: u64 = 3_600_000;

#[derive(Default)]
pub(crate) struct Heartbeats {
    last: RwLock<HashMap<Arc<str>, u64>>,
    /// Nodes that have sent a heartbeat to this replica since the last report.
    unreported: Mutex<HashSet<Arc<str>>>,
    of_leader: of_leader::LeaderHeartbeats,
    pub(crate) neighbours: neighbours::NeighbourReports,
    pub(crate) overloads: overload::Overloads,
}

impl Heartbeats {
    /// Records a heartbeat that this replica has received.
    pub(crate) fn record(&self, node: &Arc<str>, now_ms: u64) {
        METRICS.heartbeats_total.inc();
        self.record_at(node, now_ms);
        self.unreported.lock().insert(Arc::clone(node));
    }

    pub(crate) fn last(&self, node: &str) -> Option<u64> {
        self.last.read().get(node).copied()
    }

    fn record_at(&self, node: &Arc<str>, received_ms: u64) {
        let mut last = self.last.write();
        let previous = last.get(node).copied().unwrap_or(0);
        last.insert(Arc::clone(node), previous.max(received_ms));
        if last.len() > 2 * limits::SESSIONS {
            last.retain(|_, time_ms| *time_ms + RETENTION_MS > received_ms);
        }
    }

    /// Takes the unreported nodes, each with the age of its last heartbeat in milliseconds.
    fn take_report(&self, now_ms: u64) -> Ages {
        let mut unreported = self.unreported.lock();
        let nodes: Vec<Arc<str>> = unreported.iter().take(NODES_PER_REPORT).cloned().collect();
        for node in &nodes {
            unreported.remove(node);
        }
        drop(unreported);
        let last = self.last.read();
        let age = |node: Arc<str>| {
            let time_ms = last.get(&node).copied().unwrap_or(0);
            (node, now_ms.saturating_sub(time_ms))
        };
        nodes.into_iter().map(age).collect()
    }

    /// Merges another replica's report.
    fn merge_report(&self, report: &[(Arc<str>, u64)], now_ms: u64) {
        for (node, age_ms) in report {
            self.record_at(node, now_ms.saturating_sub(*age_ms));
        }
    }

    fn mark_unreported(&self, nodes: impl IntoIterator<Item = Arc<str>>) {
        self.unreported.lock().extend(nodes);
    }

    fn clear_unreported(&self) {
        self.unreported.lock().clear();
        self.neighbours.clear_unreported();
    }
}

/// Starts to receive the reports of other replicas, and to send this one's.
pub(crate) fn start(replica: &Arc<ReplicaState>) {
    REPORT.serve_streaming(&*replica.peers, Arc::downgrade(replica), receive_report);
    of_leader::serve(replica);
    neighbours::serve(replica);
    overload::serve(replica);
    spawn(TaskKind::Housekeeping, report_loop(Arc::downgrade(replica)));
}

async fn report_loop(weak: Weak<ReplicaState>) {
    let mut reported_to: Option<ReplicaId> = None;
    let mut leader_since_ms = None;
    let mut seen_leases = leases::SeenLeases::default();
    let mut detector = overload::Detector::default();
    loop {
        let slept_at = Instant::now();
        tokio::time::sleep(REPORT_PERIOD).await;
        let Some(replica) = weak.upgrade() else {
            return;
        };
        let leader = replica.peers.leadership().borrow().leader;
        if detector.sample(REPORT_PERIOD, slept_at.elapsed(), replica.open_queue.is_full()) {
            overload::report(&replica, leader).await;
        }
        if leader != reported_to {
            // A new leader has no heartbeats yet, so report every session.
            replica.heartbeats.mark_unreported(replica.sessions.nodes());
            replica.heartbeats.neighbours.mark_all_unreported();
            reported_to = leader;
            leader_since_ms = (leader == Some(replica.peers.id())).then(|| replica.monotonic_ms());
            seen_leases = leases::SeenLeases::default();
        }
        if leader_since_ms.is_some() {
            for node in seen_leases.renewed(&replica.snapshot()) {
                replica.heartbeats.record_at(&node, replica.monotonic_ms());
            }
        }
        replica.heartbeats.neighbours.remove_expired(replica.monotonic_ms());
        neighbours::publish_verdicts(&replica, leader_since_ms);
        match leader {
            Some(leader) if leader == replica.peers.id() => replica.heartbeats.clear_unreported(),
            Some(leader) => report_to(&replica, leader).await,
            None => {}
        }
    }
}

pub(crate) async fn report_to(replica: &ReplicaState, leader: ReplicaId) {
    let report = replica.heartbeats.take_report(replica.monotonic_ms());
    if report.is_empty() {
        return;
    }
    match REPORT.call_streaming(&*replica.peers, leader, &report).await {
        Ok(mut responses) => {
            neighbours::report_to(replica, leader).await;
            let response = tokio::time::timeout(REPORT_PERIOD, responses.next()).await;
            replica.event_throttle.set_active(response == Ok(Some(Ok(THROTTLE_EVENTS))));
        }
        Err(error) => {
            tracing::debug!(leader, %error, "failed to report node heartbeats to the leader. The report will be retried.");
            replica.heartbeats.mark_unreported(report.into_iter().map(|(node, _)| node));
        }
    }
}

async fn receive_report(replica: Arc<ReplicaState>, report: Ages) -> Result<Vec<Bytes>, CallError> {
    replica.heartbeats.merge_report(&report, replica.monotonic_ms());
    Ok(if replica.event_throttle.is_active() { vec![THROTTLE_EVENTS] } else { Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_carry_ages_and_never_move_a_heartbeat_back() {
        let follower = Heartbeats::default();
        let leader = Heartbeats::default();
        let node: Arc<str> = Arc::from("n1");
        follower.record(&node, 1_000);
        let report = follower.take_report(1_250);
        assert_eq!(report, [(Arc::clone(&node), 250)]);
        assert!(follower.take_report(1_300).is_empty());
        assert_eq!(leader.last("n1"), None);
        leader.merge_report(&report, 9_000);
        assert_eq!(leader.last("n1"), Some(8_750));
        leader.merge_report(&[(node, 5_000)], 9_000);
        assert_eq!(leader.last("n1"), Some(8_750));
    }
}
