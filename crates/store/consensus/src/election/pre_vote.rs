//! Refuses pre-votes that would disturb an election on slow disks or links.
//!
//! openraft's election time-out is fixed, but an election takes three syncs in a row: the
//! candidate's vote, the voter's, and the winner's record of its victory. If these outlast the
//! time-out, each election is abandoned for the next one. So a replica measures how long it takes
//! to save its vote, and neither asks for nor grants a pre-vote for a multiple of that time.
//!
//! On slow links, two replicas often ask for pre-votes within the same round trip. Both would be
//! granted their pre-votes and then split the vote, so the one with the higher id withdraws.
//!
//! Neither rule delays the detection of a failed leader.

use std::time::Duration;

use kontiki_replication::ReplicaId;
use kontiki_storage::Vote;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::network::VOTE_TIMEOUT;
use crate::types::{self, TypeConfig};

/// The time that an election gets after a vote was saved, as a multiple of the time for saving it.
/// The election's next sync is on another replica, which may first have to finish a sync in
/// progress.
const ELECTION_SYNCS: u32 = 3;

/// Decides whether this replica takes part in a pre-vote.
pub(crate) struct PreVotes {
    id: ReplicaId,
    /// The shortest time between two attempts at an election.
    election_min: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the last write of the vote began, and when it ended if it has.
    saved: Option<(Instant, Option<Instant>)>,
    /// When this replica last granted a pre-vote to a replica with a lower id.
    yielded_at: Option<Instant>,
}

impl PreVotes {
    pub(crate) fn new(id: ReplicaId, election_min: Duration) -> Self {
        Self { id, election_min, state: Mutex::default() }
    }

    /// Measures a write of this replica's vote.
    pub(crate) async fn measure_save<T>(&self, save: impl Future<Output = T>) -> T {
        let start = Instant::now();
        self.state.lock().saved = Some((start, None));
        let result = save.await;
        self.state.lock().saved = Some((start, Some(Instant::now())));
        result
    }

    /// Whether the election in which this replica has last voted may still be waiting for disks.
    /// Never true with disks that are fast enough for openraft's own time-out.
    pub(crate) fn awaits_election(&self) -> bool {
        let Some((start, end)) = self.state.lock().saved else {
            return false;
        };
        let end = end.unwrap_or_else(Instant::now);
        // The limit keeps a disk that has stalled once from delaying failovers for long.
        let needed = ((end - start) * ELECTION_SYNCS).min(VOTE_TIMEOUT);
        needed > self.election_min && end.elapsed() < needed
    }

    pub(crate) fn record_grant(&self, candidate: ReplicaId) {
        if candidate < self.id {
            self.state.lock().yielded_at = Some(Instant::now());
        }
    }

    /// Whether this replica has granted a pre-vote to a lower id since it sent its own request at
    /// `sent_at`. If so, it withdraws.
    pub(crate) fn has_yielded_since(&self, sent_at: Instant) -> bool {
        self.state.lock().yielded_at >= Some(sent_at)
    }
}

/// A refusal that carries no term or log position. The candidate asks again after its next
/// time-out.
pub(crate) fn refusal() -> VoteResponse<TypeConfig> {
    VoteResponse::new(types::vote(Vote::default()), None, false)
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn election_gets_more_time_only_after_a_slow_save() {
        for (save_ms, refusal_ms) in [(5, 0), (150, 0), (600, 1800), (60_000, 10_000)] {
            let pre_votes = PreVotes::new(1, 500 * MS);
            pre_votes.measure_save(sleep(save_ms * MS)).await;
            let saved_at = Instant::now();
            while pre_votes.awaits_election() {
                advance(100 * MS).await;
            }
            assert_eq!(saved_at.elapsed(), refusal_ms * MS, "{save_ms} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replica_yields_only_to_a_crossing_request_of_a_lower_id() {
        let pre_votes = PreVotes::new(2, 500 * MS);
        let sent_at = Instant::now();
        pre_votes.record_grant(3);
        assert!(!pre_votes.has_yielded_since(sent_at));
        pre_votes.record_grant(1);
        assert!(pre_votes.has_yielded_since(sent_at));
        assert!(!pre_votes.has_yielded_since(sent_at + MS));
    }
}
