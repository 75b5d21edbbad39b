//! Linearizable reads. All readers that are waiting when a ReadIndex round begins share that round.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::{ReadError, ReplicaId};
use openraft::ReadPolicy;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::runtime::random::ThreadRandom;
use crate::transport::{Request, RequestKind};
use crate::types;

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
        if let Some(next) = round(&replica).await {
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
pub(crate) async fn round(replica: &Replica) -> Option<u64> {
    let leader = replica.leadership.borrow().leader?;
    if leader == replica.config.replica_id {
        confirm(replica).await
    } else {
        ask_leader(replica, leader).await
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
pub(crate) async fn answer(replica: &Replica, from: ReplicaId) -> Option<u64> {
    let next = confirm(replica).await?;
    replica.awaited_commits.of(from).await_below(next);
    Some(next)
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

async fn ask_leader(replica: &Replica, leader: u64) -> Option<u64> {
    let peer = replica.peer(leader)?;
    let request = Request {
        kind: RequestKind::ReadIndex,
        payload: bytes::Bytes::new(),
    };
    let response = replica
        .transport
        .request(&peer, request, ROUND_TIMEOUT)
        .await
        .ok()?;
    types::decode::<Option<u64>>(&response).ok()?
}
