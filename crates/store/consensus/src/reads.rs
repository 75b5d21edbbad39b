//! Linearizable reads. All readers that are waiting when a ReadIndex round begins share that round,
//! and rounds grow with the load as batches of writes do.

mod confirm;
pub(crate) mod queue;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use confirm::Poller;
use kontiki_base::backoff::Backoff;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_replication::{ReadError, ReplicaId};
use kontiki_state::Term;
use queue::Reader;
use tokio::time::{Instant, sleep};

use crate::replica::Replica;
use crate::runtime::random::ThreadRandom;
use crate::transport::{Request, RequestKind};
use crate::types;

/// Time-out of one ReadIndex round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

/// Serves readers, round by round. After a failed round, the next one also serves readers that have
/// arrived meanwhile.
pub(crate) async fn run(replica: Arc<Replica>, mut queue: queue::Receiver) {
    let mut readers = Vec::new();
    let mut backoff = RETRY;
    let mut poller = Poller::default();
    while queue.fill(&mut readers).await.is_some() {
        let next = round(&replica, &mut poller).await;
        queue.finish(&readers);
        let Some(next) = next else {
            fail_expired(&mut readers, &ReadError::NoLeader);
            sleep(backoff.next_delay(&ThreadRandom)).await;
            continue;
        };
        backoff.reset();
        if replica.machine.progress.borrow().next_index >= next {
            complete(&mut readers, &Ok(()));
        } else {
            let replica = Arc::clone(&replica);
            let readers = std::mem::take(&mut readers);
            spawn(TaskKind::Request, serve(replica, next, readers));
        }
    }
}

/// Runs one ReadIndex round, and returns the index below which the log must be applied; `None` if
/// no leader confirms one.
async fn round(replica: &Replica, poller: &mut Poller) -> Option<u64> {
    // The term must be read after the readers have arrived. It comes from the log, which records a
    // vote before any other replica learns of it.
    let term = replica.log.vote()?.term;
    let leader = replica.leadership.borrow().leader?;
    if leader == replica.config.replica_id {
        poller.confirm(replica, term, None).await
    } else {
        ask_leader(replica, leader, Some(term)).await
    }
}

/// Like `round`, but the leader asks all voters itself, which also shows that it reaches a quorum.
pub(crate) async fn round_by_polling(replica: &Replica) -> Option<u64> {
    let term = replica.log.vote()?.term;
    let leader = replica.leadership.borrow().leader?;
    if leader == replica.config.replica_id {
        Poller::default().confirm(replica, term, None).await
    } else {
        ask_leader(replica, leader, None).await
    }
}

/// Completes the readers once all entries below `next` are applied locally.
async fn serve(replica: Arc<Replica>, next: u64, mut readers: Vec<Reader>) {
    while let Some(deadline) = readers.iter().map(|reader| reader.deadline).min() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let applied = replica.await_progress(remaining, |now| now.next_index >= next);
        match applied.await {
            Err(ReadError::Timeout) => fail_expired(&mut readers, &ReadError::Timeout),
            result => complete(&mut readers, &result),
        }
    }
}

fn complete(readers: &mut Vec<Reader>, result: &Result<(), ReadError>) {
    for reader in readers.drain(..) {
        let _ = reader.response.send(result.clone());
    }
}

fn fail_expired(readers: &mut Vec<Reader>, reason: &ReadError) {
    let now = Instant::now();
    for expired in readers.extract_if(.., |reader| reader.deadline <= now) {
        let _ = expired.response.send(Err(reason.clone()));
    }
}

/// Answers a request for a read index with the result of `round`. A follower has no read index, so
/// it answers `None` followed by its term. Older versions neither send nor read that term.
pub(crate) async fn answer(replica: &Replica, from: ReplicaId, request: &[u8]) -> Bytes {
    let Some(vote) = replica.log.vote() else {
        return types::encode(&None::<u64>).into();
    };
    if vote.voted_for != replica.config.replica_id {
        return types::encode(&(None::<u64>, vote.term)).into();
    }
    let mut poller = Poller::default();
    let next = match types::decode::<Term>(request) {
        Ok(term) if term == vote.term => poller.confirm(replica, term, Some(from)).await,
        // The sender may be the leader of another term that is polling voters. Polling it in return
        // would loop forever.
        Ok(_) => None,
        Err(_) => poller.confirm(replica, vote.term, None).await,
    };
    if let Some(next) = next {
        replica.awaited_commits.of(from).await_below(next);
    }
    types::encode(&next).into()
}

/// Asks replica `id` to confirm that it is the leader in `term`. Returns `None` if that replica
/// does not answer.
pub(crate) async fn is_leading(replica: &Replica, id: ReplicaId, term: Term) -> Option<bool> {
    let answer = ask(replica, id, Some(term)).await?;
    Some(types::decode::<Option<u64>>(&answer).ok()?.is_some())
}

async fn ask_leader(replica: &Replica, leader: ReplicaId, term: Option<Term>) -> Option<u64> {
    types::decode::<Option<u64>>(&ask(replica, leader, term).await?).ok()?
}

/// Sends a `request`, and returns the `answer`.
async fn ask(replica: &Replica, to: ReplicaId, term: Option<Term>) -> Option<Bytes> {
    let peer = replica.peer(to)?;
    let response = replica.transport.request(&peer, request(term), ROUND_TIMEOUT);
    response.await.ok()
}

/// A request for the leader's read index, or for a follower's term. `term` is the sender's.
pub(crate) fn request(term: Option<Term>) -> Request {
    Request {
        kind: RequestKind::ReadIndex,
        // Older versions ignore the payload.
        payload: term.map_or_else(Bytes::new, |term| types::encode(&term).into()),
    }
}

/// The term in an `answer`; `None` if its sender leads, is a candidate or is of an older version.
pub(crate) fn term_in(answer: &[u8]) -> Option<Term> {
    let (_, term): (Option<u64>, Term) = types::decode(answer).ok()?;
    Some(term)
}
