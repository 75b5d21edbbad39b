//! Collects the nodes' reports about their neighbours, and derives a verdict on each node whose
//! heartbeats are missing. Followers pass new reports on to the leader with the heartbeats.

mod table;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use kontiki_internal_proto::node::NeighbourReport;
use kontiki_queries::{NeighbourVerdict, NeighbourVerdicts, cluster_settings};
use kontiki_replication::{Codec, PeerMethod, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::table::{Report, ReportTable};
use crate::replica::ReplicaState;

/// Forwards the neighbour reports that a follower has received to the leader. The method has no
/// response.
const FORWARD: PeerMethod<Vec<Forwarded>, ()> =
    PeerMethod::new("neighbour-reports", Codec::JSON, Codec::EMPTY);
/// Further names of a report are ignored. Agents send at most a quarter of this.
const MAX_NEIGHBOURS: usize = 64;
const MAX_NAME_BYTES: usize = 253;
/// Keeps a call below the size limit of a message, even if all reports are as large as possible.
const REPORTS_PER_CALL: usize = 200;
/// Agents repeat their report three times within this time.
const EXPIRY_MS: u64 = 60_000;
/// How much later than its period a heartbeat may reach the leader, through a follower.
const MAX_DELAY_MS: u64 = 1_500;
/// A new leader gives agents this long to find another replica before it misses their heartbeats.
const TAKEOVER_MS: u64 = 5_000;

/// A report between replicas: the node, the report's age in milliseconds, and its other fields.
type Forwarded = (Arc<str>, u64, u32, BTreeMap<Arc<str>, bool>);

#[derive(Default)]
pub(crate) struct NeighbourReports {
    latest: Mutex<ReportTable>,
    unreported: Mutex<HashSet<Arc<str>>>,
    /// Empty unless this replica is the leader.
    pub(crate) verdicts: watch::Sender<Arc<NeighbourVerdicts>>,
}

/// What the leader needs to tell whether heartbeats are missing. Times are monotonic.
struct Timing<'a> {
    now_ms: u64,
    leader_since_ms: u64,
    /// The heartbeat period of nodes without a report.
    period_ms: u32,
    grace_ms: u64,
    heartbeats: &'a HashMap<Arc<str>, u64>,
}

impl Timing<'_> {
    fn has_heard(&self, node: &str, within_ms: u64) -> bool {
        self.heartbeats.get(node).is_some_and(|last_ms| last_ms + within_ms >= self.now_ms)
    }

    fn is_punctual(&self, node: &str, report: Option<&Report>) -> bool {
        let period_ms = u64::from(report.map_or(self.period_ms, |it| it.heartbeat_period_ms));
        // Agents add up to a tenth of jitter.
        self.has_heard(node, period_ms + period_ms / 10 + MAX_DELAY_MS)
    }
}

#[derive(Default)]
struct Votes {
    n_silent: usize,
    n_answering: usize,
    /// Includes watchers that are changing their replica. Otherwise a failover would end the
    /// traffic to a node that is only disconnected.
    has_recent_answer: bool,
}

impl Votes {
    fn count(reports: &ReportTable, node: &str, timing: &Timing<'_>) -> Self {
        let mut votes = Self::default();
        for (watcher, report) in reports.about(node) {
            let answers = report.answers.get(node) == Some(&true);
            let is_live = timing.is_punctual(watcher, Some(report));
            votes.n_silent += usize::from(is_live && !answers);
            votes.n_answering += usize::from(is_live && answers);
            votes.has_recent_answer |= answers && timing.has_heard(watcher, timing.grace_ms);
        }
        votes
    }

    fn verdict(&self) -> Option<NeighbourVerdict> {
        if self.n_silent > self.n_answering {
            Some(NeighbourVerdict::Down)
        } else {
            self.has_recent_answer.then_some(NeighbourVerdict::Answering)
        }
    }
}

impl NeighbourReports {
    /// Records a report that this replica has received.
    pub(crate) fn record(&self, node: &Arc<str>, report: NeighbourReport, now_ms: u64) {
        let silent = report.silent.into_iter().map(|name| (name, false));
        let answers = silent
            .chain(report.answering.into_iter().map(|name| (name, true)))
            .filter(|(name, _)| name.len() <= MAX_NAME_BYTES && **name != **node)
            .take(MAX_NEIGHBOURS)
            .map(|(name, answers)| (name.into(), answers))
            .collect();
        let heartbeat_period_ms = report.heartbeat_period_ms;
        let report = Report { received_ms: now_ms, heartbeat_period_ms, answers };
        self.latest.lock().insert(Arc::clone(node), report);
        self.unreported.lock().insert(Arc::clone(node));
    }

    pub(super) fn mark_all_unreported(&self) {
        let nodes: Vec<_> = self.latest.lock().watchers().cloned().collect();
        self.unreported.lock().extend(nodes);
    }

    pub(super) fn clear_unreported(&self) {
        self.unreported.lock().clear();
    }

    pub(super) fn remove_expired(&self, now_ms: u64) {
        self.latest.lock().remove_if(|report| report.received_ms + EXPIRY_MS <= now_ms);
    }

    fn take_unreported(&self, now_ms: u64) -> Vec<Forwarded> {
        let nodes = std::mem::take(&mut *self.unreported.lock());
        let latest = self.latest.lock();
        let forwarded = |node: Arc<str>| {
            let report = latest.get(&node)?.clone();
            let age_ms = now_ms.saturating_sub(report.received_ms);
            Some((node, age_ms, report.heartbeat_period_ms, report.answers))
        };
        nodes.into_iter().filter_map(forwarded).collect()
    }

    /// Merges another replica's reports. The newer report of a node wins.
    fn merge(&self, reports: Vec<Forwarded>, now_ms: u64) {
        let mut latest = self.latest.lock();
        for (node, age_ms, heartbeat_period_ms, answers) in reports {
            let received_ms = now_ms.saturating_sub(age_ms);
            if latest.get(&node).is_none_or(|known| known.received_ms <= received_ms) {
                latest.insert(node, Report { received_ms, heartbeat_period_ms, answers });
            }
        }
    }

    fn count_votes(&self, timing: &Timing<'_>) -> NeighbourVerdicts {
        if timing.now_ms < timing.leader_since_ms + TAKEOVER_MS {
            return NeighbourVerdicts::new();
        }
        let latest = self.latest.lock();
        latest
            .watched()
            .filter(|node| !timing.is_punctual(node, latest.get(node)))
            .filter_map(|node| {
                Some((Arc::clone(node), Votes::count(&latest, node, timing).verdict()?))
            })
            .collect()
    }
}

/// Publishes the current verdicts. `leader_since_ms` is `None` on a follower, which has none.
pub(super) fn publish_verdicts(replica: &ReplicaState, leader_since_ms: Option<u64>) {
    let reports = &replica.heartbeats.neighbours;
    let new = leader_since_ms.map_or_else(NeighbourVerdicts::new, |leader_since_ms| {
        let grace = cluster_settings(&replica.snapshot()).node_monitor_grace_period;
        reports.count_votes(&Timing {
            now_ms: replica.monotonic_ms(),
            leader_since_ms,
            period_ms: replica.heartbeat_period_ms(),
            grace_ms: grace.as_millis() as u64,
            heartbeats: &replica.heartbeats.last.read(),
        })
    });
    if **reports.verdicts.borrow() != new {
        reports.verdicts.send_replace(Arc::new(new));
    }
}

/// Sends the new reports to the leader. A failed call is not repeated, because an older leader
/// refuses all of them, and agents repeat their reports.
pub(super) async fn report_to(replica: &ReplicaState, leader: ReplicaId) {
    let reports = replica.heartbeats.neighbours.take_unreported(replica.monotonic_ms());
    for chunk in reports.chunks(REPORTS_PER_CALL) {
        if let Err(error) = FORWARD.call_streaming(&*replica.peers, leader, &chunk.to_vec()).await {
            tracing::debug!(leader, %error, "failed to forward the nodes' reports about their neighbours to the leader");
            return;
        }
    }
}

pub(super) fn serve(replica: &Arc<ReplicaState>) {
    FORWARD.serve_streaming(
        &*replica.peers,
        Arc::downgrade(replica),
        |replica, reports| async move {
            replica.heartbeats.neighbours.merge(reports, replica.monotonic_ms());
            Ok(Vec::new())
        },
    );
}

#[cfg(test)]
mod tests {
    use NeighbourVerdict::{Answering, Down};
    use kontiki_internal_proto::node::session_request::Message;

    use super::*;
    use crate::testing::{Agent, TestCluster};

    const NOW_MS: u64 = 100_000;

    fn report_on_x(answers: bool) -> NeighbourReport {
        let names = |is_listed: bool| Vec::from_iter(is_listed.then(|| "x".to_owned()));
        let answering = names(answers);
        let silent = names(!answers);
        NeighbourReport { answering, silent, heartbeat_period_ms: 2_000 }
    }

    /// The verdict on the node `x`. Each watcher has the age of its heartbeat and its vote.
    fn verdict(
        reports: &NeighbourReports,
        age_of_x_ms: u64,
        watchers: &[(u64, bool)],
        leader_since_ms: u64,
    ) -> Option<NeighbourVerdict> {
        let mut heartbeats = HashMap::from([(Arc::from("x"), NOW_MS - age_of_x_ms)]);
        for (idx, (age_ms, answers)) in watchers.iter().enumerate() {
            let name: Arc<str> = format!("w{idx}").into();
            reports.record(&name, report_on_x(*answers), NOW_MS - age_ms);
            heartbeats.insert(name, NOW_MS - age_ms);
        }
        let timing = Timing {
            now_ms: NOW_MS,
            leader_since_ms,
            period_ms: 10_000,
            grace_ms: 40_000,
            heartbeats: &heartbeats,
        };
        reports.count_votes(&timing).get("x").copied()
    }

    #[test]
    fn node_is_down_if_the_replicas_and_most_live_watchers_miss_it() {
        for (age_of_x_ms, watchers, expected) in [
            (4_000, &[(0, false), (0, false)][..], Some(Down)),
            (3_000, &[(0, false), (0, false)], None),
            (4_000, &[(0, false), (0, true)], Some(Answering)),
            (4_000, &[(0, false), (0, false), (0, true)], Some(Down)),
            // Watchers that have failed together with the node cannot outvote a live one.
            (9_000, &[(0, false), (9_000, true), (9_000, true)], Some(Down)),
            (9_000, &[(9_000, false)], None),
            (50_000, &[(9_000, true)], Some(Answering)),
            (50_000, &[(41_000, true)], None),
            (50_000, &[], None),
        ] {
            let reports = NeighbourReports::default();
            reports.record(&"x".into(), report_on_x(true), NOW_MS - age_of_x_ms);
            let actual = verdict(&reports, age_of_x_ms, watchers, 0);
            assert_eq!(actual, expected, "{age_of_x_ms} {watchers:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn report_in_a_session_with_a_follower_reaches_the_leader() {
        let cluster = TestCluster::new();
        let leader = cluster.replica(1);
        let follower = cluster.replica(2);
        let (mut agent, _) = Agent::start(&follower, "w").await;
        agent.send(Message::Neighbours(report_on_x(false))).await;
        let latest = &leader.replica.heartbeats.neighbours.latest;
        tokio::time::sleep(crate::heartbeats::REPORT_PERIOD * 3).await;
        assert_eq!(latest.lock().get("w").unwrap().answers, [("x".into(), false)].into());
    }

    #[test]
    fn older_agents_and_new_leaders_get_more_time() {
        let verdict = |age_ms, leader_since_ms| {
            verdict(&NeighbourReports::default(), age_ms, &[(0, false)], leader_since_ms)
        };
        assert_eq!(verdict(12_000, 0), None);
        assert_eq!(verdict(13_000, 0), Some(Down));
        assert_eq!(verdict(13_000, NOW_MS - 1_000), None);
    }

    #[test]
    fn newest_report_reaches_the_leader_once_and_expires() {
        let follower = NeighbourReports::default();
        let leader = NeighbourReports::default();
        let watcher: Arc<str> = "w".into();
        follower.record(&watcher, report_on_x(true), 1_000);
        let outdated = follower.take_unreported(3_000);
        follower.record(&watcher, report_on_x(false), 3_000);
        leader.merge(follower.take_unreported(3_000), 9_000);
        leader.merge(outdated, 9_000);
        assert!(follower.take_unreported(3_000).is_empty());
        assert!(!leader.latest.lock().get("w").unwrap().answers["x"]);
        leader.remove_expired(9_000 + EXPIRY_MS);
        assert!(leader.latest.lock().watchers().next().is_none());
    }
}
