//! Changes when openraft starts an election: earlier if the leader is known to have failed, and
//! later if disks or links are slow. This affects only availability, never safety.

pub(crate) mod fast_failover;
pub(crate) mod leaderless;
pub(crate) mod lease_release;
pub(crate) mod pre_vote;
pub(crate) mod restart;

use openraft::raft::TransferLeaderRequest;

use crate::replica::Replica;
use crate::types::Vote;

/// Makes this replica stop honouring the lease of the leader in `vote`. Does nothing if the
/// replica's vote has changed since.
async fn end_lease(replica: &Replica, vote: Vote) {
    // On a replica that is not the target, a request to transfer leadership only ends the lease.
    let request = TransferLeaderRequest::new(vote, vote.leader_id.voted_for, None);
    // The call only fails if Raft has stopped.
    let _ = replica.raft.handle_transfer_leader(request).await;
}
