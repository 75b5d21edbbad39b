//! Notices when a replica is too busy to hear from its nodes. Their silence then says nothing about
//! them, so the leader starts their grace period again.
//!
//! A replica is overloaded if for several seconds its tasks run late, or agents wait in its queue
//! of sessions. A follower reports that to the leader. An overload does not delay the verdict of a
//! dead machine's neighbours. Other dead nodes are noticed at most [`MAX_EPISODE_MS`] later.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::limits::MAX_TIMER_DELAY;
use kontiki_queries::cluster_settings;
use kontiki_replication::{Codec, PeerMethod, ReplicaId};
use parking_lot::Mutex;

use crate::replica::ReplicaState;

/// Tells the leader that the caller is overloaded. The method has no response.
const REPORT: PeerMethod<(), ()> = PeerMethod::new("overloaded", Codec::EMPTY, Codec::EMPTY);
/// A shorter backlog costs no node its session or a significant part of its grace period.
const MIN_BACKLOG: Duration = Duration::from_secs(4);
/// Only the beginning of a longer overload counts, so that a replica that is always overloaded
/// cannot hide dead nodes.
const MAX_EPISODE_MS: u64 = 120_000;

/// Decides from periodic samples whether this replica is overloaded.
#[derive(Default)]
pub(super) struct Detector {
    /// The recent time with a backlog, less the time without one.
    backlog: Duration,
}

impl Detector {
    /// Takes the sample of a timer that was set to `period` and has fired after `elapsed`. Returns
    /// whether the replica is overloaded.
    pub(super) fn sample(
        &mut self,
        period: Duration,
        elapsed: Duration,
        is_queue_full: bool,
    ) -> bool {
        if is_queue_full || elapsed > period + MAX_TIMER_DELAY {
            self.backlog = (self.backlog + elapsed).min(MIN_BACKLOG);
        } else {
            self.backlog = self.backlog.saturating_sub(elapsed);
        }
        self.backlog == MIN_BACKLOG
    }
}

/// The latest episode in which this replica, or one that reports to it, was overloaded.
#[derive(Default)]
pub(crate) struct Overloads(Mutex<Option<Episode>>);

/// Times are monotonic.
#[derive(Clone, Copy)]
struct Episode {
    first_ms: u64,
    last_ms: u64,
}

impl Overloads {
    /// An episode only ends with a pause in which the grace period of a dead node can run out.
    fn record(&self, now_ms: u64, grace_ms: u64) {
        let mut latest = self.0.lock();
        let ongoing = latest.filter(|episode| now_ms < episode.last_ms + 2 * grace_ms);
        let first_ms = ongoing.map_or(now_ms, |episode| episode.first_ms);
        *latest = Some(Episode { first_ms, last_ms: now_ms });
    }

    /// The last monotonic time at which an overload has excused missing heartbeats.
    pub(crate) fn last_ms(&self) -> Option<u64> {
        self.0.lock().map(|episode| episode.last_ms.min(episode.first_ms + MAX_EPISODE_MS))
    }
}

fn record(replica: &ReplicaState) {
    let grace = cluster_settings(&replica.snapshot()).node_monitor_grace_period;
    replica.heartbeats.overloads.record(replica.monotonic_ms(), grace.as_millis() as u64);
}

/// Records that this replica is overloaded, and tells the leader. A failed call is not repeated,
/// because an older leader refuses all of them, and the next sample makes another.
pub(super) async fn report(replica: &ReplicaState, leader: Option<ReplicaId>) {
    record(replica);
    if let Some(leader) = leader
        && leader != replica.peers.id()
        && let Err(error) = REPORT.call_streaming(&*replica.peers, leader, &()).await
    {
        tracing::debug!(leader, %error, "failed to tell the leader that this replica is overloaded");
    }
}

pub(super) fn serve(replica: &Arc<ReplicaState>) {
    REPORT.serve_streaming(&*replica.peers, Arc::downgrade(replica), |replica, ()| async move {
        record(&replica);
        Ok(Vec::new())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_backlog_is_an_overload() {
        let mut detector = Detector::default();
        let mut sample = |elapsed_ms, is_queue_full| {
            let elapsed = Duration::from_millis(elapsed_ms);
            detector.sample(Duration::from_secs(1), elapsed, is_queue_full)
        };
        for elapsed_ms in [1_000, 2_000, 1_000, 1_000, 1_400, 1_400, 1_400, 3_000] {
            assert!(!sample(elapsed_ms, false));
        }
        assert!(sample(1_600, false));
        assert!(!sample(1_000, false));
        assert!(sample(1_000, true));
    }

    #[test]
    fn endless_or_repeated_overload_excuses_only_its_beginning() {
        const GRACE_MS: u64 = 40_000;
        for interval_ms in [1_000, GRACE_MS] {
            let overloads = Overloads::default();
            assert_eq!(overloads.last_ms(), None);
            let end_ms = 10 * MAX_EPISODE_MS;
            for now_ms in (0..=end_ms).step_by(interval_ms as usize) {
                overloads.record(now_ms, GRACE_MS);
                assert_eq!(overloads.last_ms(), Some(now_ms.min(MAX_EPISODE_MS)));
            }
            overloads.record(end_ms + 2 * GRACE_MS, GRACE_MS);
            assert_eq!(overloads.last_ms(), Some(end_ms + 2 * GRACE_MS));
        }
    }
}
