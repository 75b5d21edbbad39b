//! Writes Events to the store in the background: one proposal at a time. Events that are lost, for
//! example because a proposal is refused, are counted.

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_controllers::EventRecord;
use kontiki_registry::{Actor, EventThrottle};
use kontiki_replication::{Lane, ReplicatedStore};
use kontiki_state::{Op, OpResult, Proposal};
use parking_lot::Mutex;

use crate::Options;
use crate::recorder::Recorder;

/// The maximum number of events that are written at once. It has to exceed the number that a loop
/// records while one proposal commits, such as the events of two proposals of bindings.
const BATCH_SIZE: usize = 1024;
const _: () = assert!(BATCH_SIZE >= 2 * limits::BINDINGS_PER_PROPOSAL);
const _: () = assert!(BATCH_SIZE <= limits::PROPOSAL_OPS);
/// A proposal is closed when it reaches this size, which only a batch of unusually long events
/// does.
const PROPOSAL_SOFT_BYTES: usize = limits::PROPOSAL_BYTES / 2;

/// Records the events of one loop and writes them to the store.
pub struct Events {
    actor: Actor,
    throttle: Arc<EventThrottle>,
    recorder: Arc<Mutex<Recorder>>,
    in_flight: Option<BoxFuture<'static, ()>>,
}

impl Events {
    pub fn new(actor: Actor, options: &Options) -> Self {
        let throttle = Arc::clone(&options.event_throttle);
        Self { actor, throttle, recorder: Arc::default(), in_flight: None }
    }

    pub fn record(&mut self, component: &'static str, event: EventRecord) {
        if event.warning || self.throttle.admits(&event.involved.namespace) {
            self.recorder.lock().record(component, event);
        } else {
            METRICS.events_shed_total.inc();
        }
    }

    /// Shares the recorder with another task. After recording, that task must wake the loop that
    /// flushes the events.
    pub fn recorder(&self) -> Arc<Mutex<Recorder>> {
        Arc::clone(&self.recorder)
    }

    /// Proposes the recorded events, unless a proposal is still in flight.
    pub fn flush<B: ReplicatedStore + Clone>(&mut self, backend: &B, options: &Options) {
        if self.in_flight.is_some() || self.recorder.lock().is_empty() {
            return;
        }
        let mut writer = options
            .component(&backend.store().snapshot(), self.actor.clone())
            .with_quota(backend.store().quota());
        let events = self.recorder.lock().take(writer.registry.now_ms, BATCH_SIZE);
        let backend = backend.clone();
        self.in_flight = Some(Box::pin(async move {
            let mut ops = Vec::new();
            let mut size_bytes = 0;
            for event in events {
                match event.write(&mut writer).await {
                    Ok(event_ops) => {
                        size_bytes += event_ops.iter().map(Op::size_bytes).sum::<usize>();
                        ops.extend(event_ops);
                    }
                    Err(status) => {
                        tracing::debug!(error = status.message, "event rejected");
                        METRICS.events_shed_total.inc();
                    }
                }
                if size_bytes >= PROPOSAL_SOFT_BYTES {
                    propose(&backend, std::mem::take(&mut ops)).await;
                    size_bytes = 0;
                }
            }
            if !ops.is_empty() {
                propose(&backend, ops).await;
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

/// Proposes events without retrying: a full lane means overload, and any other failure means that
/// this leader's term is probably over.
async fn propose(backend: &impl ReplicatedStore, ops: Vec<Op>) {
    let n_events = ops.len();
    let proposal = Proposal::batch(ops);
    let n_dropped = match backend.propose(proposal, Lane::Events).await {
        Ok(results) => {
            results.iter().filter(|result| matches!(result, OpResult::Fenced { .. })).count()
        }
        Err(error) => {
            tracing::debug!(%error, "dropping events because they could not be written");
            n_events
        }
    };
    METRICS.events_shed_total.add(n_dropped as u64);
}
