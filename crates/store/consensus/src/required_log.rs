//! Protects elections when a replica's disk has been restored to an older state. Such a replica
//! could otherwise help to elect a leader that lacks committed entries.
//!
//! In Raft, a voter refuses a candidate whose log is behind the voter's log. That rule fails once
//! the voter's log has lost entries, and a replica cannot detect such a loss from its disk. So a
//! replica also compares each candidate, including itself, with what the other replicas report:
//!
//! - A candidate must have the newest entry that is known to be committed. This rule always
//!   applies, because a healthy Raft cluster would reject any other candidate too.
//! - After a start, and until a leader is established, a candidate must not be behind any voter
//!   that answers. That voter may hold committed entries without knowing that they are committed.
//!
//! `docs/design/consensus.md` lists what this cannot guarantee.
//!
//! This module does not restore the lost entries. openraft does that. Replicas with an empty disk
//! are handled in `membership::replica_ids`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use kontiki_replication::{PeerMethod, ReplicaId};
use kontiki_storage::LogId;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::membership::{self, probe};
use crate::replica::Replica;
use crate::runtime::watch;
use crate::types::{self, TypeConfig};

/// The method that returns a replica's `Position`. Older versions do not implement it.
const POSITION_METHOD: PeerMethod<(), Position> = probe::method("log-position");
/// The time limit for asking one voter. A voter that does not answer delays the first vote after a
/// start by this long.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a vote waits for the first round of `poll_voters`. The limit is needed because that
/// round never ends if the replica stops meanwhile.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How long this replica waits for the voter with the newest log to win an election, counted from
/// when a quorum answers. The wait is limited because that voter may never win, for example if it
/// has been removed or can only receive connections.
const MAX_WAIT_FOR_NEWEST: Duration = Duration::from_secs(10);

/// The position of a replica's log. It is sent between replicas, so do not change the fields.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Position {
    last: Option<LogId>,
    committed: Option<LogId>,
}

/// The progress of `poll_voters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Poll {
    /// The first round has not ended yet.
    Pending,
    /// The last entry of the newest log among the voters that answered the latest round.
    Newest(Option<LogId>),
    Finished,
}

/// The log that a candidate needs to get this replica's support.
pub(crate) struct RequiredLog {
    /// The newest entry that another replica has reported as committed.
    committed: Mutex<Option<LogId>>,
    /// Whether a leader has announced that an entry of its own term is committed. That implies that
    /// the leader has all entries that were committed earlier.
    has_established_leader: AtomicBool,
    has_reported_loss: AtomicBool,
    poll: watch::Sender<Poll>,
}

impl RequiredLog {
    pub(crate) fn new() -> Self {
        Self {
            committed: Mutex::new(None),
            has_established_leader: AtomicBool::new(false),
            has_reported_loss: AtomicBool::new(false),
            poll: watch::Sender::new(Poll::Pending),
        }
    }

    /// Records the committed log position that a leader announces, whether or not this replica has
    /// that entry.
    pub(crate) fn observe(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let committed = request.leader_commit.as_ref().map(types::stored_id);
        self.record_commit(committed);
        if committed.is_some_and(|id| id.term == request.vote.leader_id.term) {
            self.has_established_leader.store(true, Ordering::Release);
        }
    }

    fn record_commit(&self, reported: Option<LogId>) {
        let mut committed = self.committed.lock();
        *committed = reported.max(*committed);
    }

    /// Whether a candidate's log is recent enough. Waits for the first round of `poll_voters`.
    pub(crate) async fn is_met_by(&self, candidate: &VoteRequest<TypeConfig>) -> bool {
        let mut receiver = self.poll.subscribe();
        let first_round = receiver.wait_for(|poll| *poll != Poll::Pending);
        let newest = match timeout(FIRST_ROUND_TIMEOUT, first_round).await {
            Ok(Ok(Poll::Newest(newest))) => newest,
            Ok(Ok(Poll::Finished)) => None,
            Ok(Ok(Poll::Pending) | Err(_)) | Err(_) => return false,
        };
        let required = newest.max(*self.committed.lock());
        candidate.last_log_id.as_ref().map(types::stored_id) >= required
    }

    /// Logs, once per process, that this replica lacks an entry that it has acknowledged.
    pub(crate) fn report_loss(&self, leader: ReplicaId) {
        if !self.has_reported_loss.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                leader,
                "the log lacks entries that this replica has acknowledged. Its disk was probably \
                 restored to an older state. The leader will send the entries again. If the \
                 leader runs an older version, restart the leader first."
            );
        }
    }
}

/// Registers the handler that `poll_voters` calls on other replicas.
pub(crate) fn serve(replica: &Arc<Replica>) {
    probe::handle(replica, &POSITION_METHOD, |replica, (): ()| async move {
        Position { last: replica.log.last(), committed: replica.log.committed() }
    });
}

/// Repeatedly asks the other voters for their log positions, from this replica's start until a
/// leader is established.
pub(crate) async fn poll_voters(replica: Arc<Replica>) {
    let required = &replica.required_log;
    // Wait for Raft to answer a request. By then it has published the stored membership, which
    // names the voters to ask.
    let is_running = replica.raft.with_raft_state(|_| ()).await.is_ok();
    // The time since which a quorum has answered in every round.
    let mut quorum_since = None;
    // A replica with an empty log does not need to ask. Either it is new, or it has lost its disk
    // and `replica_ids` keeps it out of the cluster.
    let mut should_ask = is_running && !replica.is_new();
    while should_ask {
        let mut answered = vec![replica.config.replica_id];
        let mut newest = None;
        for (id, position) in ask_voters(&replica).await {
            answered.push(id);
            newest = newest.max(position.last);
            required.record_commit(position.committed);
        }
        required.poll.send_replace(Poll::Newest(newest));
        if membership::is_quorum(&membership::voter_sets(&replica), &answered) {
            quorum_since.get_or_insert_with(Instant::now);
        } else {
            quorum_since = None;
        }
        sleep(POLL_PAUSE).await;
        let has_leader = required.has_established_leader.load(Ordering::Acquire)
            || replica.leadership.borrow().is_leader;
        let has_waited = quorum_since.is_some_and(|since| since.elapsed() >= MAX_WAIT_FOR_NEWEST);
        should_ask = !has_leader && !has_waited;
    }
    required.poll.send_replace(Poll::Finished);
}

/// The positions of the other voters that answer in time.
async fn ask_voters(replica: &Replica) -> Vec<(ReplicaId, Position)> {
    let others = replica.raft.voter_ids().filter(|id| *id != replica.config.replica_id);
    let calls: Vec<_> = others.map(|id| ask(replica, id)).collect();
    join_all(calls).await.into_iter().flatten().collect()
}

async fn ask(replica: &Replica, id: ReplicaId) -> Option<(ReplicaId, Position)> {
    let peer = replica.peer(id)?;
    let answer = probe::call(&*replica.transport, &peer, &POSITION_METHOD, &(), CALL_TIMEOUT).await;
    // Failures are expected: a minority of the voters may be down.
    Some((id, answer.ok()??))
}
