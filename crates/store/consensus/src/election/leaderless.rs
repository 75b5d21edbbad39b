//! Starts elections early while a replica has no leader.
//!
//! openraft has one time-out for two purposes: to detect a silent leader, and to space out the
//! attempts at an election. With slow heartbeats it has to be long, which would delay every start
//! of the cluster. So a replica that holds no leader's lease asks for pre-votes at a faster pace.
//! Voters that do hear a leader refuse them.
//!
//! Not here: anything that safety depends on, and ending a lease early (`fast_failover`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_base::random::Random as _;
use openraft::alias::InstantOf;
use openraft::{Instant as _, RaftState, ServerState};
use tokio::time::sleep;

use crate::replica::Replica;
use crate::runtime::random::ThreadRandom;
use crate::types::TypeConfig;

/// The state of this replica's vote.
#[derive(Clone, Copy)]
struct VoteState {
    is_leader: bool,
    /// Whether the vote is for a replica that has won its election.
    is_committed: bool,
    /// When the replica has started, voted, or last heard from the leader.
    updated_at: Option<InstantOf<TypeConfig>>,
}

impl VoteState {
    /// `None` if Raft has stopped.
    async fn read(replica: &Replica) -> Option<Self> {
        let reading = replica.raft.with_raft_state(|state: &RaftState<TypeConfig>| Self {
            is_leader: state.server_state == ServerState::Leader,
            is_committed: state.vote_ref().committed,
            updated_at: state.vote_last_modified(),
        });
        reading.await.ok()
    }

    /// How long the leader's lease still runs. A lease that has not been renewed since `at_start`
    /// counts as expired, because the module `restart` has already handled it.
    fn remaining_lease(&self, at_start: &Self, lease: Duration) -> Duration {
        match self.updated_at {
            _ if self.is_leader => lease,
            Some(at) if self.is_committed && self.updated_at != at_start.updated_at => {
                lease.saturating_sub(at.elapsed())
            }
            _ => Duration::ZERO,
        }
    }
}

/// Runs until Raft stops. Two attempts are between `min_pause` and twice as long apart.
pub(crate) async fn run(replica: Arc<Replica>, min_pause: Duration) {
    let Some(at_start) = VoteState::read(&replica).await else {
        return;
    };
    // The vote before the last pause. There is no pause before the first attempt.
    let mut before = at_start;
    while let Some(now) = VoteState::read(&replica).await {
        let mut pause = now.remaining_lease(&at_start, replica.config.timing.election_max);
        if pause.is_zero() {
            // A vote during the pause belongs to an election that may still succeed.
            let is_quiet = now.updated_at == before.updated_at;
            if is_quiet && replica.admitted.load(Ordering::Acquire) {
                // openraft ignores this on a replica that is not a voter.
                let _ = replica.raft.trigger().elect(true).await;
            }
            let jitter_ms = ThreadRandom.below(min_pause.as_millis() as u64);
            pause = min_pause + Duration::from_millis(jitter_ms);
        }
        before = now;
        sleep(pause).await;
    }
}
