//! Runs the issuer of certificates, with the write path and the Events of a controller.

use std::sync::Arc;

use kontiki_base::metrics::METRICS;
use kontiki_controllers::EventRecord;
use kontiki_issuer::{Cluster, Event};
use kontiki_registry::Actor;
use kontiki_replication::ReplicatedStore;
use tokio::sync::mpsc;

use crate::events::Events;
use crate::{Ended, LeaderTerm, Options};

const NAME: &str = "certificate-issuer";
const ACTOR: Actor = Actor::Controller { name: NAME, field_manager: "kontiki-certificate-issuer" };
/// The number of events that may wait for the recorder. Further ones are dropped.
const MAX_QUEUED_EVENTS: usize = 4096;

/// Runs until it is dropped.
pub async fn run<B: ReplicatedStore + Clone>(
    backend: B,
    options: Options,
    term: LeaderTerm,
) -> Ended {
    if !options.runs(NAME) {
        return std::future::pending().await;
    }
    let (sender, mut queued) = mpsc::channel(MAX_QUEUED_EVENTS);
    let writer_options = options.clone();
    let cluster = Cluster {
        backend: Arc::new(backend.clone()),
        term: term.term,
        clock: Arc::clone(&options.clock),
        writer: Box::new(move |snapshot| writer_options.component(snapshot, ACTOR)),
        record: Box::new(move |event: Event| {
            let record =
                EventRecord::new(&event.involved, event.is_warning, event.reason, event.message);
            if sender.try_send(record).is_err() {
                METRICS.events_shed_total.inc();
            }
        }),
    };
    let mut issuer = Box::pin(kontiki_issuer::run(cluster, options.local_certificates));
    let mut events = Events::new(ACTOR);
    loop {
        tokio::select! {
            biased;
            Some(event) = queued.recv() => events.record(NAME, event),
            () = events.settled() => {}
            never = &mut issuer => match never {},
        }
        events.flush(&backend, &options, term);
    }
}
