//! Linearizable reads. All readers that are waiting when a ReadIndex round begins share that round.
//!
//! A follower's request names its term. If the follower and the leader are a quorum, the request itself confirms the leader, and
//! no heartbeats are needed. `docs/design/consensus.md` has the proof.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::backoff::Backoff;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::{ReadError, ReplicaId};
use kontiki_state::Term;
use openraft::{RaftState, ReadPolicy, ServerState};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::runtime::random::ThreadRandom;
use crate::transport::{Request, RequestKind};
use crate::types::{self, TypeConfig};

/// A caller of `read_barrier`.
pub(crate) struct Reader {
    pub deadline: Instant,
    pub response: oneshot::Sender<Result<(), ReadError>>,
}

/// Capacity of the queue. If it is full, readers wait to enter it.
pub(crate) const QUEUE: usize = 1024;
/// Time-out of one ReadIndex round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

/// Serves readers, round by round. After a failed round, the next one also serves readers that have arrived meanwhile.
pub(crate) async fn run(replica: Arc<Replica>, mut queue: mpsc::Receiver<Reader>) {
    let (mut readers, mut backoff) = (Vec::new(), RETRY);
    loop {
        if readers.is_empty() {
            let Some(first) = queue.recv().await else {
                return;
            };
            readers.push(first);
        }
        while readers.len() < QUEUE
            && let Ok(reader) = queue.try_recv()
        {
            readers.push(reader);
        }
        // Read after these readers have arrived. The log has a vote before any other replica learns of it.
        let term = replica.log.vote().map(|vote| vote.term);
        if let Some(next) = round(&replica, term).await {
            let (replica, readers) = (Arc::clone(&replica), std::mem::take(&mut readers));
            spawn(TaskKind::Request, serve(replica, next, readers));
            backoff.reset();
        } else {
            fail_expired(&mut readers, &ReadError::NoLeader);
            sleep(backoff.next_delay(&ThreadRandom)).await;
        }
    }
}

/// Runs one ReadIndex round, and returns the index below which the log must be applied; `None` if no leader confirms one.
/// Without this replica's `term`, the leader always sends heartbeats, which also shows that it reaches a quorum.
pub(crate) async fn round(replica: &Replica, term: Option<Term>) -> Option<u64> {
    let leader = replica.leadership.borrow().leader?;
    if leader == replica.config.replica_id {
        confirm(replica).await
    } else {
        ask_leader(replica, leader, term).await
    }
}

/// Completes the readers once all entries below `next` are applied locally.
async fn serve(replica: Arc<Replica>, next: u64, mut readers: Vec<Reader>) {
    while let Some(deadline) = readers.iter().map(|reader| reader.deadline).min() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let applied = replica.await_progress(remaining, |now| now.next_index >= next);
        match applied.await {
            Err(ReadError::Timeout) => fail_expired(&mut readers, &ReadError::Timeout),
            result => {
                for reader in readers.drain(..) {
                    let _ = reader.response.send(result.clone());
                }
            }
        }
    }
}

fn fail_expired(readers: &mut Vec<Reader>, reason: &ReadError) {
    let now = Instant::now();
    for expired in readers.extract_if(.., |reader| reader.deadline <= now) {
        let _ = expired.response.send(Err(reason.clone()));
    }
}

/// Answers a follower's request for a read index, like `confirm`.
pub(crate) async fn answer(replica: &Replica, from: ReplicaId, request: &[u8]) -> Option<u64> {
    let next = match confirm_by_request(replica, from, request).await {
        Some(next) => next,
        None => confirm(replica).await?,
    };
    replica.awaited_commits.of(from).await_below(next);
    Some(next)
}

/// Like `confirm`, but counts the follower's request as its acknowledgement; `None` if that is not enough.
async fn confirm_by_request(replica: &Replica, from: ReplicaId, request: &[u8]) -> Option<u64> {
    // The requests of older versions are empty.
    let term: Term = types::decode(request).ok()?;
    let me = replica.config.replica_id;
    // Raft's metrics may lag behind its state.
    let read = move |state: &RaftState<TypeConfig>| {
        let committed = state.local_committed().copied()?;
        let membership = state.membership_state.effective();
        let is_confirmed = state.server_state == ServerState::Leader
            && state.vote_ref().leader_id.term == term
            && committed.leader_id.term == term
            && *membership.log_id() <= Some(committed)
            && is_quorum(membership.get_joint_config(), [me, from]);
        is_confirmed.then_some(committed.index + 1)
    };
    let reading = replica.raft.with_raft_state(read);
    tokio::time::timeout(ROUND_TIMEOUT, reading)
        .await
        .ok()?
        .ok()?
}

/// Whether two replicas are a majority in each set of voters. There are two sets while the voters change.
fn is_quorum(voters: &[BTreeSet<ReplicaId>], pair: [ReplicaId; 2]) -> bool {
    voters.iter().all(|voters| {
        let present = voters.iter().filter(|id| pair.contains(id));
        present.count() > voters.len() / 2
    })
}

/// Confirms leadership with a quorum and returns the read index plus one; `None` if this replica is no longer the leader.
async fn confirm(replica: &Replica) -> Option<u64> {
    let round = replica.raft.get_read_linearizer(ReadPolicy::ReadIndex);
    let linearizer = tokio::time::timeout(ROUND_TIMEOUT, round)
        .await
        .ok()?
        .ok()?;
    Some(linearizer.read_log_id().index() + 1)
}

async fn ask_leader(replica: &Replica, leader: u64, term: Option<Term>) -> Option<u64> {
    let peer = replica.peer(leader)?;
    let request = Request {
        kind: RequestKind::ReadIndex,
        // Older versions ignore the payload.
        payload: term.map_or_else(Bytes::new, |term| types::encode(&term).into()),
    };
    let response = replica
        .transport
        .request(&peer, request, ROUND_TIMEOUT)
        .await
        .ok()?;
    types::decode::<Option<u64>>(&response).ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pair_is_a_quorum_only_as_a_majority_of_every_set_of_voters() {
        let of = |sets: &[&[ReplicaId]], pair| {
            let sets: Vec<BTreeSet<_>> = sets
                .iter()
                .map(|set| set.iter().copied().collect())
                .collect();
            is_quorum(&sets, pair)
        };
        assert!(of(&[&[1, 2, 3]], [1, 2]));
        assert!(of(&[&[1]], [1, 2]));
        assert!(!of(&[&[1, 2, 3]], [1, 4]), "a learner does not count");
        assert!(!of(&[&[1, 2, 3]], [1, 1]), "nobody counts twice");
        assert!(!of(&[&[1, 2, 3, 4]], [1, 2]));
        assert!(!of(&[&[1, 2, 3], &[1, 3, 4]], [1, 2]));
        assert!(of(&[&[1, 2, 3], &[1, 2, 4]], [1, 2]));
    }
}
