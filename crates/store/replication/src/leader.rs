//! Runs a task only while this replica is the leader.
//!
//! A replica may learn late that it is no longer the leader, for example after its process was
//! paused. Until then its tasks keep proposing writes, which the replica forwards to the new
//! leader. To prevent such stale writes, each proposal is "fenced": it carries the Raft term in
//! which its task was started, and the state machine rejects the proposal in any other term.

use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_state::{OpResult, Proposal, Revision, Store, Term};
use tokio::sync::watch;

use crate::{Lane, Leadership, ProposeError, ReadError, ReplicatedStore};

/// Starts `task` each time this replica becomes the leader, and drops it when that term ends. The
/// task must write through the store that it is given. A task that returns is started again in the
/// next term.
///
/// Returns when the replica stops.
pub async fn while_leader<S, F>(
    store: S,
    mut leadership: watch::Receiver<Leadership>,
    mut task: impl FnMut(Fenced<S>) -> F,
) where
    S: ReplicatedStore + Clone,
    F: Future,
{
    while let Ok(term) = leadership.wait_for(|now| now.is_leader).await.map(|now| now.term) {
        let leading = async {
            task(Fenced::new(store.clone(), term)).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            deposed = leadership.wait_for(|now| !now.is_leader || now.term != term) => {
                // The channel is closed, so the replica is stopping. Return here, because the
                // channel's last value may still say that this replica is the leader.
                if deposed.is_err() {
                    return;
                }
            }
            () = leading => {}
        }
    }
}

/// A store whose writes only take effect in one term. In any other term, each operation results in
/// [`OpResult::Fenced`].
#[derive(Debug, Clone)]
pub struct Fenced<S> {
    store: S,
    term: Term,
}

impl<S> Fenced<S> {
    pub fn new(store: S, term: Term) -> Self {
        Self { store, term }
    }

    pub fn term(&self) -> Term {
        self.term
    }
}

impl<S: ReplicatedStore> ReplicatedStore for Fenced<S> {
    fn store(&self) -> &Store {
        self.store.store()
    }

    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        self.store.propose(proposal.fenced(self.term), lane)
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        self.store.read_barrier()
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        self.store.wait_revision(revision, timeout)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::testing::SoleReplica;
    use crate::{IfUndecodable, Peers as _, Record};

    const COUNTER: Record<u32> = Record::new("counter", IfUndecodable::Refuse);

    #[tokio::test]
    async fn task_ends_with_its_term_and_its_late_writes_are_rejected() {
        let replica = SoleReplica::new("c");
        let (started, mut starts) = mpsc::unbounded_channel();
        let mut leading = Box::pin(while_leader(replica.clone(), replica.leadership(), |store| {
            let (alive, ended) = oneshot::channel::<()>();
            started.send((store, ended)).unwrap();
            async move {
                let _alive = alive;
                std::future::pending::<()>().await;
            }
        }));
        assert!((&mut leading).now_or_never().is_none());
        let (first, first_ended) = starts.try_recv().unwrap();

        replica.start_term(false);
        assert!((&mut leading).now_or_never().is_none());
        assert!(first_ended.now_or_never().is_some(), "the task must be dropped");
        assert!(starts.try_recv().is_err(), "a follower must not run the task");

        replica.start_term(true);
        assert!((&mut leading).now_or_never().is_none());
        let (second, _) = starts.try_recv().unwrap();
        assert!(!COUNTER.write(&first, None, &1).await.unwrap());
        assert!(COUNTER.write(&second, None, &2).await.unwrap());
    }

    #[tokio::test]
    async fn returns_when_a_leader_stops() {
        let leader = Leadership { term: 1, leader: Some(1), is_leader: true };
        let (_, leadership) = watch::channel(leader);
        while_leader(SoleReplica::new("c"), leadership, |_| std::future::pending::<()>()).await;
    }
}
