//! Writes Events to the store in the background: one proposal at a time. Events are lost if a proposal is refused.

use futures::future::BoxFuture;
use kontiki_controllers::EventNote;
use kontiki_registry::Actor;
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::Proposal;

use crate::recorder::Recorder;
use crate::{LeaderTerm, Options};

/// Events in one proposal.
const BATCH: usize = 256;

/// What a loop has to tell.
pub struct Events {
    actor: Actor,
    recorder: Recorder,
    under_way: Option<BoxFuture<'static, ()>>,
}

impl Events {
    pub fn new(actor: Actor) -> Self {
        Self {
            actor,
            recorder: Recorder::default(),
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
        let mut writer = options.component(&backend.store().snapshot(), self.actor.clone());
        let events = self.recorder.take(writer.registry.now_ms, BATCH);
        let backend = backend.clone();
        self.under_way = Some(Box::pin(async move {
            let mut ops = Vec::new();
            for event in events {
                match event.write(&mut writer).await {
                    Ok(more) => ops.extend(more),
                    Err(status) => tracing::debug!(error = status.message, "event rejected"),
                }
            }
            if ops.is_empty() {
                return;
            }
            let proposal = Proposal::batch(ops).fenced(leader_term.term);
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
