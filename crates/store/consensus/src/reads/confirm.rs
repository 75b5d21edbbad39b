//! How a leader confirms that no later leader had been elected when a read began.
//!
//! It is enough that a quorum was still in the leader's term afterwards; `docs/design/consensus.md`
//! has the proof. A follower's request for a read index names its term, and the leader asks other
//! followers for theirs. Each answer belongs to a request that was sent after the read began.
//!
//! openraft's own ReadIndex is not used. It does not count a follower's request as a confirmation,
//! and it would count the substitute responses of `network::heartbeats`, which may be older than
//! the read.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_replication::ReplicaId;
use kontiki_state::Term;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftState, ServerState};
use tokio::time::{sleep, timeout};

use super::{ROUND_TIMEOUT, ask, term_in};
use crate::membership;
use crate::replica::Replica;
use crate::transport::{Request, RequestKind};
use crate::types::wire::{self, AppendResponse};
use crate::types::{self, TypeConfig, Vote};

/// How long the leader waits for the fastest followers before it also asks the others.
const SURVEY_DELAY: Duration = Duration::from_millis(20);
/// One in this many rounds asks all voters at once, to find out which are the fastest now.
const SURVEY_ROUNDS: u32 = 32;

/// A leader's read index, before a quorum has confirmed it.
struct Unconfirmed {
    /// The read index plus one.
    next: u64,
    vote: Vote,
    /// The sets of voters: one, or two during a membership change.
    voters: Vec<BTreeSet<ReplicaId>>,
}

impl Unconfirmed {
    /// `None` unless this replica leads in that term and has committed an entry of it.
    async fn read(replica: &Replica, term: Term) -> Option<Self> {
        // Raft's metrics may lag behind its state.
        let reading = replica.raft.with_raft_state(move |state: &RaftState<TypeConfig>| {
            let committed = state.local_committed().copied()?;
            let is_established = state.server_state == ServerState::Leader
                && state.vote_ref().leader_id.term == term
                && committed.leader_id.term == term;
            is_established.then(|| Self {
                next: committed.index + 1,
                vote: *state.vote_ref(),
                voters: state.membership_state.effective().get_joint_config().clone(),
            })
        });
        timeout(ROUND_TIMEOUT, reading).await.ok()?.ok()?
    }

    fn is_quorum(&self, replicas: &[ReplicaId]) -> bool {
        membership::is_quorum(&self.voters, replicas)
    }

    fn all_voters(&self) -> BTreeSet<ReplicaId> {
        self.voters.iter().flatten().copied().collect()
    }
}

/// Confirms reads, and asks only as many followers as a quorum needs.
#[derive(Default)]
pub(super) struct Poller {
    /// The quorum that has confirmed the last round; empty if there was none.
    fastest: Vec<ReplicaId>,
    /// Counts up to `SURVEY_ROUNDS`.
    rounds: u32,
}

impl Poller {
    /// Returns the read index plus one; `None` unless a quorum confirms this replica as the leader
    /// of `term`. `requester` is a follower that has named this term in its request for the index.
    pub(super) async fn confirm(
        &mut self,
        replica: &Replica,
        term: Term,
        requester: Option<ReplicaId>,
    ) -> Option<u64> {
        let index = Unconfirmed::read(replica, term).await?;
        let mut in_term = vec![replica.config.replica_id];
        in_term.extend(requester);
        if index.is_quorum(&in_term) {
            return Some(index.next);
        }
        let first = self.choose(&index);
        let vote = index.vote;
        let mut answers = FuturesUnordered::new();
        for id in index.all_voters() {
            let is_first = first.contains(&id);
            if !in_term.contains(&id) {
                answers.push(async move {
                    if !is_first {
                        sleep(SURVEY_DELAY).await;
                    }
                    (follows(replica, id, vote).await == Some(true)).then_some(id)
                });
            }
        }
        while !index.is_quorum(&in_term) {
            in_term.extend(answers.next().await?);
        }
        self.fastest = in_term;
        Some(index.next)
    }

    /// The replicas to ask first in this round. If the round fails, the next one asks all voters.
    fn choose(&mut self, index: &Unconfirmed) -> BTreeSet<ReplicaId> {
        let fastest = std::mem::take(&mut self.fastest);
        self.rounds = (self.rounds + 1) % SURVEY_ROUNDS;
        if self.rounds != 0 && index.is_quorum(&fastest) {
            fastest.into_iter().collect()
        } else {
            index.all_voters()
        }
    }
}

/// Whether a replica is in the term of the leader's vote; `None` if it does not answer.
async fn follows(replica: &Replica, id: ReplicaId, vote: Vote) -> Option<bool> {
    let own_term = vote.leader_id.term;
    match term_in(&ask(replica, id, Some(own_term)).await?) {
        Some(term) => Some(term == own_term),
        None => accepts_heartbeat(replica, id, vote).await,
    }
}

/// The fallback for followers of release 0.1.0, which do not name their term.
async fn accepts_heartbeat(replica: &Replica, id: ReplicaId, vote: Vote) -> Option<bool> {
    let heartbeat = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let request = Request { kind: RequestKind::Append, payload: wire::encode_append(&heartbeat) };
    let response = replica.transport.request(&replica.peer(id)?, request, ROUND_TIMEOUT);
    let response: AppendResponse = types::decode(&response.await.ok()?).ok()?;
    Some(response == AppendResponse::Success)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_voters(sets: &[&[ReplicaId]]) -> Unconfirmed {
        let voters = sets.iter().map(|set| set.iter().copied().collect());
        Unconfirmed {
            next: 1,
            vote: types::vote(kontiki_storage::Vote::default()),
            voters: voters.collect(),
        }
    }

    #[test]
    fn pair_is_a_quorum_only_as_a_majority_of_every_set_of_voters() {
        let of = |sets: &[&[ReplicaId]], pair: [ReplicaId; 2]| with_voters(sets).is_quorum(&pair);
        assert!(of(&[&[1, 2, 3]], [1, 2]));
        assert!(of(&[&[1]], [1, 2]));
        assert!(!of(&[&[1, 2, 3]], [1, 4]), "a learner does not count");
        assert!(!of(&[&[1, 2, 3]], [1, 1]), "nobody counts twice");
        assert!(!of(&[&[1, 2, 3, 4]], [1, 2]));
        assert!(!of(&[&[1, 2, 3], &[1, 3, 4]], [1, 2]));
        assert!(of(&[&[1, 2, 3], &[1, 2, 4]], [1, 2]));
    }

    #[test]
    fn fastest_quorum_is_asked_until_it_fails_or_a_survey_is_due() {
        let index = with_voters(&[&[1, 2, 3]]);
        let mut poller = Poller::default();
        let mut surveys = 0;
        for _ in 0..SURVEY_ROUNDS {
            poller.fastest = vec![1, 3];
            surveys += u32::from(poller.choose(&index) != BTreeSet::from([1, 3]));
        }
        assert_eq!(surveys, 1);
        assert_eq!(poller.choose(&index), BTreeSet::from([1, 2, 3]));
        poller.fastest = vec![1, 3];
        let changed = with_voters(&[&[1, 2, 4]]);
        assert_eq!(poller.choose(&changed), BTreeSet::from([1, 2, 4]));
    }
}
