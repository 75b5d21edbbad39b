//! Releases the lease of a leader that receives no responses, so that its followers can elect another one.
//!
//! If a leader can send to the others but receives nothing from them, it cannot commit anything, yet its heartbeats prevent an
//! election. Therefore openraft stops sending once no quorum has answered for the length of a lease
//! (`quorum_loss_probe_interval`). The followers would still wait for their lease to run out; this module tells them not to.
//!
//! A slow disk looks the same to Raft, because responses wait for syncs. So the leader first probes the other voters. If they
//! respond, it stays leader.
//!
//! Not here: anything that safety depends on, and leaders whose process has exited (`fast_failover`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kontiki_state::Term;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use crate::replica::Replica;
use crate::transport::{Peer, Request, RequestKind, TransportError};
use crate::types::{self, TypeConfig, Vote};

/// Time-out for a probe, which can be answered without touching the disk.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// Watches for the loss of quorum whenever this replica is the leader.
pub(crate) async fn run(replica: Arc<Replica>) {
    let me = replica.config.replica_id;
    let mut leadership = replica.leadership.subscribe();
    let mut released: Term = 0;
    loop {
        let is_leader = leadership.wait_for(|now| now.leader == Some(me));
        if is_leader.await.is_err() {
            return;
        }
        sleep(replica.config.timing.heartbeat).await;
        let Some(vote) = vote_without_quorum(&replica) else {
            continue;
        };
        let term = vote.leader_id.term;
        let others = others(&replica);
        if term == released || quorum_responds(&replica, &others).await {
            continue;
        }
        tracing::warn!(term, "no quorum is responding; releasing the leader lease");
        released = term;
        // A request to transfer leadership to the leader itself has just one effect: it ends the lease.
        let release = TransferLeaderRequest::<TypeConfig>::new(vote, me, None);
        let release = types::encode(&release);
        broadcast(
            &replica,
            &others,
            RequestKind::TransferLeader,
            release.into(),
        )
        .await;
    }
}

/// This leader's vote, if no quorum has responded for the length of a lease.
fn vote_without_quorum(replica: &Replica) -> Option<Vote> {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    // `None` if this is the only voter, or if it has just become leader.
    let acknowledged = metrics.last_quorum_acked?;
    let is_expired = acknowledged.elapsed() >= replica.config.timing.election_max;
    (is_expired && metrics.state.is_leader()).then_some(metrics.vote)
}

fn others(replica: &Replica) -> Vec<Peer> {
    let me = replica.config.replica_id;
    let others = replica.raft.voter_ids().filter(|id| *id != me);
    others.filter_map(|id| replica.peer(id)).collect()
}

/// Whether enough others answer to form a quorum together with this replica. A replica that does not lead answers a ReadIndex
/// request without using its disk.
async fn quorum_responds(replica: &Replica, others: &[Peer]) -> bool {
    let responded = broadcast(replica, others, RequestKind::ReadIndex, Bytes::new()).await;
    responded >= others.len().div_ceil(2)
}

/// Sends a request to all `others` concurrently, and returns how many responded, even if with an error.
async fn broadcast(replica: &Replica, others: &[Peer], kind: RequestKind, payload: Bytes) -> usize {
    let requests = others.iter().map(|peer| {
        let payload = payload.clone();
        let request = Request { kind, payload };
        replica.transport.request(peer, request, PROBE_TIMEOUT)
    });
    let responses = join_all(requests).await.into_iter();
    let responded = |response: &Result<Bytes, TransportError>| {
        matches!(response, Ok(_) | Err(TransportError::Refused(_)))
    };
    responses.filter(responded).count()
}
