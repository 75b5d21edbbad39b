//! Lets the followers of a leader that receives no answers elect another one.
//!
//! If a leader can send to the others but receives nothing from them, it cannot commit anything, yet its heartbeats prevent an
//! election. Therefore openraft stops sending once no quorum has answered for the length of a lease
//! (`quorum_loss_probe_interval`). The followers would still wait for their lease to run out; this module tells them not to.
//!
//! A slow disk looks the same to Raft, because answers wait for syncs. So the leader first asks the others whether they are
//! there at all. If they are, it stays leader.
//!
//! Not here: anything that safety depends on, and leaders whose process has ended (`succession`).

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

/// Time-out for that question. It can be answered without touching the disk.
const ANSWER: Duration = Duration::from_millis(300);

/// Watches for missing answers whenever this replica leads.
pub(crate) async fn run(replica: Arc<Replica>) {
    let me = replica.config.replica_id;
    let mut leadership = replica.leadership.subscribe();
    let mut released: Term = 0;
    loop {
        let leads = leadership.wait_for(|now| now.leader == Some(me));
        if leads.await.is_err() {
            return;
        }
        sleep(replica.config.timing.heartbeat).await;
        let Some(vote) = unheard(&replica) else {
            continue;
        };
        let term = vote.leader_id.term;
        let others = others(&replica);
        if term == released || hears_enough(&replica, &others).await {
            continue;
        }
        tracing::warn!(term, "no quorum answers: the others may elect a leader");
        released = term;
        // A request to transfer leadership to the leader itself has just one effect: it ends the lease.
        let release = TransferLeaderRequest::<TypeConfig>::new(vote, me, None);
        let release = types::encode(&release);
        ask(
            &replica,
            &others,
            RequestKind::TransferLeader,
            release.into(),
        )
        .await;
    }
}

/// The vote by which this replica leads, if no quorum has answered for the length of a lease.
fn unheard(replica: &Replica) -> Option<Vote> {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    // `None` if this is the only voter, or if it has just become leader.
    let acknowledged = metrics.last_quorum_acked?;
    let is_over = acknowledged.elapsed() >= replica.config.timing.election_max;
    (is_over && metrics.state.is_leader()).then_some(metrics.vote)
}

fn others(replica: &Replica) -> Vec<Peer> {
    let me = replica.config.replica_id;
    let others = replica.raft.voter_ids().filter(|id| *id != me);
    others.filter_map(|id| replica.peer(id)).collect()
}

/// Whether enough others answer to form a quorum together with this replica. A replica that does not lead answers a ReadIndex
/// request without using its disk.
async fn hears_enough(replica: &Replica, others: &[Peer]) -> bool {
    let heard = ask(replica, others, RequestKind::ReadIndex, Bytes::new()).await;
    heard >= others.len().div_ceil(2)
}

/// Sends a request to all others at once. Returns how many answered, whatever the answer.
async fn ask(replica: &Replica, others: &[Peer], kind: RequestKind, payload: Bytes) -> usize {
    let asked = others.iter().map(|peer| {
        let payload = payload.clone();
        let request = Request { kind, payload };
        replica.transport.request(peer, request, ANSWER)
    });
    let answers = join_all(asked).await.into_iter();
    let heard = |answer: &Result<Bytes, TransportError>| {
        matches!(answer, Ok(_) | Err(TransportError::Refused(_)))
    };
    answers.filter(heard).count()
}
