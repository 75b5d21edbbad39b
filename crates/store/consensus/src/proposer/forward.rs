//! Forwards proposals to a leader on another replica. Proposals share a request as `pacer` decides,
//! because requests cost more than their contents. Requests do not wait for one another: an urgent
//! proposal must not wait behind a lane that is full of others.
//!
//! A request consists of several encoded `Forward`s, and its response of their outcomes in the same
//! order. A leader of an older version only reads the first one and responds for that alone; the
//! others were then definitely not proposed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::{limits, trace};
use kontiki_replication::{Lane, ReplicaId};
use kontiki_state::Term;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::proposer::pacer::{Backlog, Pace, Pacer, count_writes};
use crate::proposer::{EncodedProposal, Outcome, wait};
use crate::replica::Replica;
use crate::transport::{Request, RequestKind, TransportError};
use crate::types;

/// Capacity of the queue. If it is full, senders wait.
pub(crate) const QUEUE: usize = 1024;

/// A forwarded proposal.
#[derive(Serialize, Deserialize)]
struct Forward {
    /// Only the leader of this term may accept the proposal.
    term: Term,
    lane: u8,
    /// How long the sender waits.
    timeout_ms: u32,
    /// `Bytes`, because serde decodes a `Vec<u8>` byte by byte. Decoding copies them on purpose: a
    /// slice of the message would keep the whole message in memory while the proposal waits in its
    /// lane.
    proposal: Bytes,
}

/// Upper bound of the encoded size without the proposal.
const FORWARD_BYTES: usize = 32;

/// A proposal for the leader of a term.
pub(crate) struct Item {
    pub term: Term,
    pub leader: ReplicaId,
    pub lane: Lane,
    pub deadline: Instant,
    pub proposal: Bytes,
    pub outcome: oneshot::Sender<Outcome>,
    /// The trace context, if the request is traced. Such a proposal shares its request only with
    /// others of the same trace.
    pub trace: Option<String>,
}

/// Forwards queued proposals until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, mut queue: mpsc::Receiver<Item>) {
    let mut waiting = VecDeque::new();
    let mut backlog = Backlog::default();
    let pacer = Arc::new(Mutex::new(Pacer::default()));
    let mut arrived = Vec::new();
    loop {
        let pace = pacer.lock().pace(backlog, Instant::now());
        if pace == Pace::Send || waiting.len() >= QUEUE {
            while !waiting.is_empty() {
                start_request(&replica, &pacer, take_batch(&mut waiting));
            }
            backlog = Backlog::default();
            continue;
        }
        tokio::select! {
            biased;
            n_arrived = queue.recv_many(&mut arrived, QUEUE - waiting.len()) => {
                if n_arrived == 0 {
                    return;
                }
            }
            () = wait(pace) => {}
        }
        for item in arrived.drain(..) {
            match item.lane {
                Lane::System | Lane::User => backlog.writes += 1,
                Lane::Events => backlog.events += 1,
            }
            backlog.bytes += item.proposal.len();
            waiting.push_back(item);
        }
    }
}

/// Sends a batch in a task of its own.
fn start_request(replica: &Arc<Replica>, pacer: &Arc<Mutex<Pacer>>, batch: Vec<Item>) {
    if batch.is_empty() {
        return;
    }
    let writes = count_writes(batch.iter().map(|item| item.lane));
    pacer.lock().sent(writes);
    let replica = Arc::clone(replica);
    let pacer = Arc::clone(pacer);
    spawn(TaskKind::Peer, async move {
        send(&replica, batch).await;
        pacer.lock().answered(writes, Instant::now());
    });
}

/// Takes proposals for the same leader and term that fit into one request.
fn take_batch(waiting: &mut VecDeque<Item>) -> Vec<Item> {
    let mut batch = Vec::<Item>::new();
    let mut bytes = 0;
    while let Some(item) = waiting.pop_front() {
        // The caller has stopped waiting.
        if item.outcome.is_closed() {
            continue;
        }
        bytes += item.proposal.len();
        let fits_batch = batch.first().is_none_or(|first| {
            (first.term, first.leader, &first.trace) == (item.term, item.leader, &item.trace)
                && bytes <= limits::ENTRY_SOFT_BYTES
        });
        if !fits_batch {
            waiting.push_front(item);
            break;
        }
        batch.push(item);
    }
    batch
}

async fn send(replica: &Replica, batch: Vec<Item>) {
    let now = Instant::now();
    let remaining = |item: &Item| item.deadline.saturating_duration_since(now);
    let longest = batch.iter().map(remaining).max().unwrap_or_default();
    let sizes = batch.iter().map(|item| item.proposal.len() + FORWARD_BYTES);
    let mut payload = Vec::with_capacity(sizes.sum());
    for item in &batch {
        let forward = Forward {
            term: item.term,
            lane: item.lane as u8,
            timeout_ms: remaining(item).as_millis() as u32,
            proposal: item.proposal.clone(),
        };
        payload = types::encode_onto(&forward, payload);
    }
    let request = Request { kind: RequestKind::Propose, payload: payload.into() };
    let peer = batch.first().and_then(|first| replica.peer(first.leader));
    let response = match peer {
        Some(peer) => {
            let context = batch.first().and_then(|first| first.trace.as_deref());
            let describe = || format!("to replica {}", peer.id);
            let sending = async { replica.transport.request(&peer, request, longest).await };
            trace::remote_child_span(context, "forward", describe, sending).await
        }
        None => Err(TransportError::NotSent("the leader is not a member".to_owned())),
    };
    let (response, default_outcome) = match response {
        Ok(response) => (response, Outcome::NotProposed),
        Err(TransportError::NotSent(_) | TransportError::Refused(_)) => {
            (Bytes::new(), Outcome::NotProposed)
        }
        Err(TransportError::Lost(_)) => (Bytes::new(), Outcome::Unknown),
    };
    let mut rest = &response[..];
    for item in batch {
        let outcome = match types::take(&mut rest) {
            Ok(Some(outcome)) => outcome,
            Ok(None) => default_outcome,
            Err(_) => Outcome::Unknown,
        };
        let _ = item.outcome.send(outcome);
    }
}

/// Accepts forwarded proposals on the leader, and answers once the outcomes of all of them are
/// known.
pub(crate) async fn accept(
    replica: &Replica,
    from: ReplicaId,
    payload: Bytes,
) -> std::io::Result<Bytes> {
    let mut rest = &payload[..];
    let mut accepted = Vec::new();
    while let Some(forward) = types::take::<Forward>(&mut rest)? {
        let proposal = EncodedProposal::check(forward.proposal).map_err(std::io::Error::other)?;
        let lane = match forward.lane {
            0 => Lane::System,
            1 => Lane::User,
            _ => Lane::Events,
        };
        let limit = Duration::from_millis(forward.timeout_ms.into());
        let accepting = replica.accept(forward.term, lane, proposal);
        accepted.push(timeout(limit, accepting));
    }
    // The message may be much larger than the proposals that are still waiting, so free it now.
    drop(payload);
    // The follower answers its clients once it has applied their proposals itself.
    let awaited = replica.awaited_commits.of(from);
    let _awaiting = awaited.await_all();
    let outcomes = join_all(accepted).await;
    // The announcement of the commit may not have been sent yet.
    let next_index = replica.machine.progress.borrow().next_index;
    awaited.await_below(next_index);
    Ok(outcomes
        .into_iter()
        .flat_map(|outcome| types::encode(&outcome.unwrap_or(Outcome::Unknown)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_keeps_its_wire_format_and_does_not_borrow_the_message() {
        let written = [3, 1, 0xac, 2, 2, b'a', b'b'];
        let message = Bytes::from(written.to_vec());
        let forward: Forward = types::take(&mut &message[..]).unwrap().unwrap();
        assert!(message.is_unique());
        assert_eq!((forward.term, forward.lane, forward.timeout_ms), (3, 1, 300));
        assert_eq!(types::encode(&forward), written);
    }
}
