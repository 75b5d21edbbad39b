//! Speeds up the first election after a restart, by ending the lease of a former leader early. A
//! follower that has granted a lease to a leader refuses to vote for another candidate until the
//! lease expires.
//!
//! Leases are not stored. After a start, openraft therefore grants a full new lease to the leader
//! that the replica followed last. When a whole cluster restarts, that lease would delay the first
//! election. The lease cannot simply be dropped, because openraft would not renew it for the rest
//! of the term. So the replica first asks that leader whether it still leads.
//!
//! Safety does not depend on this module, because reads do not rely on leases.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::end_lease;
use crate::reads;
use crate::replica::Replica;
use crate::types::Vote;

/// The pause before a leader that has not answered is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns once the lease is ended, has expired, or belongs to a working leader.
pub(crate) async fn end_stale_lease(replica: &Replica) {
    let Ok(vote) = replica.raft.with_raft_state(|state| *state.vote_ref()).await else {
        return;
    };
    if !vote.committed || vote.leader_id.voted_for == replica.config.replica_id {
        return;
    }
    let lease = replica.config.timing.election_max;
    if timeout(lease, has_stopped_leading(replica, vote)).await == Ok(true) {
        end_lease(replica, vote).await;
    }
}

/// Whether the leader that `vote` names has exited, or answers that it is no longer the leader.
/// Returns false once this replica has moved to a later term.
async fn has_stopped_leading(replica: &Replica, vote: Vote) -> bool {
    let term = vote.leader_id.term;
    let leader = vote.leader_id.voted_for;
    while replica.log.vote().is_some_and(|now| now.term == term)
        && let Some(peer) = replica.peer(leader)
    {
        if let Some(is_leading) = reads::is_leading(replica, leader, term).await {
            return !is_leading;
        }
        if replica.transport.has_exited(&peer).await {
            return true;
        }
        sleep(RETRY_PAUSE).await;
    }
    false
}
