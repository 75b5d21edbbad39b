//! Writes Events to the store in the background: one proposal at a time. Events are lost if a proposal is refused.

use futures::future::BoxFuture;
use kontiki_controllers::EventNote;
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::Proposal;

use crate::recorder::Recorder;
use crate::{LeaderTerm, Options};

/// Events in one proposal.
const BATCH: usize = 256;

/// What a loop has to tell.
pub struct Events {
    recorder: Recorder,
    under_way: Option<BoxFuture<'static, ()>>,
}

impl Events {
    /// Events of the field manager `manager`.
    pub fn new(manager: &'static str) -> Self {
        Self {
            recorder: Recorder::new(manager),
            under_way: None,
        }
    }

    /// Takes in one.
    pub fn record(&mut self, component: &'static str, note: EventNote) {
        self.recorder.record(component, note);
    }

    /// Proposes what was recorded, unless a proposal is still under way.
    pub fn flush<B: ReplicatedStore + Clone>(
        &mut self,
        backend: &B,
        options: &Options,
        leader_term: LeaderTerm,
    ) {
        if self.under_way.is_some() || self.recorder.is_empty() {
            return;
        }
        let snapshot = backend.store().snapshot();
        let now_ms = options.clock.unix_ms();
        let mut uid = || options.random.uuid();
        let ops = self.recorder.take(&snapshot, now_ms, BATCH, &mut uid);
        if ops.is_empty() {
            return;
        }
        let proposal = Proposal::batch(ops).fenced(leader_term.term);
        let backend = backend.clone();
        self.under_way = Some(Box::pin(async move {
            if let Err(error) = backend.propose(proposal, Lane::Events).await {
                tracing::debug!(%error, "events lost");
            }
        }));
    }

    /// Is over once the proposal under way is through; never without one.
    pub async fn settled(&mut self) {
        match &mut self.under_way {
            Some(proposal) => proposal.await,
            None => std::future::pending().await,
        }
        self.under_way = None;
    }
}
