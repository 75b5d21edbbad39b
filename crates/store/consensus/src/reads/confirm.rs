//! How a leader confirms that no later leader had been elected when a read began.
//!
//! It is enough that a quorum was still in the leader's term afterwards; `docs/design/consensus.md` has the proof. A follower's
//! request for a read index names its term, and for its own reads the leader asks followers for theirs. Raft's heartbeats, which
//! cost far more, remain for all other cases.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_replication::ReplicaId;
use kontiki_state::Term;
use openraft::{RaftState, ReadPolicy, ServerState};
use tokio::time::timeout;

use super::{ROUND_TIMEOUT, ask};
use crate::replica::Replica;
use crate::types::{self, TypeConfig};

/// How long the leader waits for the terms of followers before it also sends heartbeats.
const HEARTBEAT_DELAY: Duration = Duration::from_millis(20);
/// One in this many rounds asks all voters, to find out which are the fastest now.
const SURVEY_ROUNDS: u32 = 32;

/// A leader's read index, before a quorum has confirmed it.
struct Unconfirmed {
    /// The read index plus one.
    next: u64,
    /// There are two sets while the voters change.
    voters: Vec<BTreeSet<ReplicaId>>,
}

impl Unconfirmed {
    /// `None` unless this replica leads in that term, has committed an entry of it, and has committed its last membership.
    async fn read(replica: &Replica, term: Term) -> Option<Self> {
        // Raft's metrics may lag behind its state.
        let reading = replica
            .raft
            .with_raft_state(move |state: &RaftState<TypeConfig>| {
                let committed = state.local_committed().copied()?;
                let membership = state.membership_state.effective();
                let is_established = state.server_state == ServerState::Leader
                    && state.vote_ref().leader_id.term == term
                    && committed.leader_id.term == term
                    && *membership.log_id() <= Some(committed);
                is_established.then(|| Self {
                    next: committed.index + 1,
                    voters: membership.get_joint_config().clone(),
                })
            });
        timeout(ROUND_TIMEOUT, reading).await.ok()?.ok()?
    }

    /// Whether these replicas are a majority in each set of voters.
    fn is_quorum(&self, replicas: &[ReplicaId]) -> bool {
        self.voters.iter().all(|voters| {
            let present = voters.iter().filter(|id| replicas.contains(id));
            present.count() > voters.len() / 2
        })
    }
}

/// Confirms leadership by heartbeats and returns the read index plus one; `None` if this replica is no longer the leader.
pub(super) async fn by_heartbeats(replica: &Replica) -> Option<u64> {
    let round = replica.raft.get_read_linearizer(ReadPolicy::ReadIndex);
    let linearizer = timeout(ROUND_TIMEOUT, round).await.ok()?.ok()?;
    Some(linearizer.read_log_id().index() + 1)
}

/// Like `by_heartbeats`, but counts a follower's request as its acknowledgement; `None` if that is not enough.
pub(super) async fn by_request(replica: &Replica, from: ReplicaId, request: &[u8]) -> Option<u64> {
    // The requests of older versions are empty.
    let term: Term = types::decode(request).ok()?;
    let index = Unconfirmed::read(replica, term).await?;
    let pair = [replica.config.replica_id, from];
    index.is_quorum(&pair).then_some(index.next)
}

/// Confirms the leader's own reads, and asks no more followers than that takes.
#[derive(Default)]
pub(super) struct Poller {
    /// The quorum that has confirmed the last round; empty if there was none.
    fastest: Vec<ReplicaId>,
    /// Counts up to `SURVEY_ROUNDS`.
    rounds: u32,
}

impl Poller {
    /// Like `by_heartbeats`, for the leader of `term`.
    pub(super) async fn confirm(&mut self, replica: &Replica, term: Term) -> Option<u64> {
        let mut polling = pin!(self.poll_terms(replica, term));
        match timeout(HEARTBEAT_DELAY, &mut polling).await {
            Ok(Some(next)) => Some(next),
            Ok(None) => by_heartbeats(replica).await,
            Err(_) => tokio::select! {
                biased;
                Some(next) = polling => Some(next),
                next = by_heartbeats(replica) => next,
            },
        }
    }

    async fn poll_terms(&mut self, replica: &Replica, term: Term) -> Option<u64> {
        let me = replica.config.replica_id;
        let index = Unconfirmed::read(replica, term).await?;
        let mut answers = FuturesUnordered::new();
        for id in self.choose(&index) {
            if id != me {
                answers.push(async move { (id, term_of(replica, id, term).await) });
            }
        }
        let mut in_term = vec![me];
        while !index.is_quorum(&in_term) {
            let (id, answer) = answers.next().await?;
            if answer == Some(term) {
                in_term.push(id);
            }
        }
        self.fastest = in_term;
        Some(index.next)
    }

    /// The replicas to ask in this round. Unless it succeeds, the next one asks all voters.
    fn choose(&mut self, index: &Unconfirmed) -> BTreeSet<ReplicaId> {
        let fastest = std::mem::take(&mut self.fastest);
        self.rounds = (self.rounds + 1) % SURVEY_ROUNDS;
        if self.rounds != 0 && index.is_quorum(&fastest) {
            fastest.into_iter().collect()
        } else {
            index.voters.iter().flatten().copied().collect()
        }
    }
}

/// The term of a follower; `None` if it leads, is of an older version or does not answer.
async fn term_of(replica: &Replica, id: ReplicaId, own_term: Term) -> Option<Term> {
    let response = ask(replica, id, Some(own_term)).await?;
    let (_, term): (Option<u64>, Term) = types::decode(&response).ok()?;
    Some(term)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_voters(sets: &[&[ReplicaId]]) -> Unconfirmed {
        let voters = sets.iter().map(|set| set.iter().copied().collect());
        Unconfirmed {
            next: 1,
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
        let (index, mut poller) = (with_voters(&[&[1, 2, 3]]), Poller::default());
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
