//! Writes Events to the store in the background: one proposal at a time. Events are lost if a proposal is refused.

use futures::future::BoxFuture;
use kontiki_controllers::EventRecord;
use kontiki_registry::Actor;
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::Proposal;

use crate::recorder::Recorder;
use crate::{LeaderTerm, Options};

/// The maximum number of events in one proposal.
const BATCH_SIZE: usize = 256;

/// Records the events of one loop and writes them to the store.
pub struct Events {
    actor: Actor,
    recorder: Recorder,
    in_flight: Option<BoxFuture<'static, ()>>,
}

impl Events {
    pub fn new(actor: Actor) -> Self {
        Self {
            actor,
            recorder: Recorder::default(),
            in_flight: None,
        }
    }

    pub fn record(&mut self, component: &'static str, event: EventRecord) {
        self.recorder.record(component, event);
    }

    /// Proposes the recorded events, unless a proposal is still in flight.
    pub fn flush<B: ReplicatedStore + Clone>(
        &mut self,
        backend: &B,
        options: &Options,
        leader_term: LeaderTerm,
    ) {
        if self.in_flight.is_some() || self.recorder.is_empty() {
            return;
        }
        let mut writer = options.component(&backend.store().snapshot(), self.actor.clone());
        let events = self.recorder.take(writer.registry.now_ms, BATCH_SIZE);
        let backend = backend.clone();
        self.in_flight = Some(Box::pin(async move {
            let mut ops = Vec::new();
            for event in events {
                match event.write(&mut writer).await {
                    Ok(event_ops) => ops.extend(event_ops),
                    Err(status) => tracing::debug!(error = status.message, "event rejected"),
                }
            }
            if ops.is_empty() {
                return;
            }
            let proposal = Proposal::batch(ops).fenced(leader_term.term);
            if let Err(error) = backend.propose(proposal, Lane::Events).await {
                tracing::debug!(%error, "failed to write events; they are dropped");
            }
        }));
    }

    /// Completes when the proposal in flight does. Never completes if there is none.
    pub async fn settled(&mut self) {
        match &mut self.in_flight {
            Some(proposal) => proposal.await,
            None => std::future::pending().await,
        }
        self.in_flight = None;
    }
}
