//! Runs the issuer of certificates, with the write path and the Events of a controller.

use std::sync::Arc;

use kontiki_controllers::EventRecord;
use kontiki_issuer::{Cluster, Event};
use kontiki_registry::Actor;
use kontiki_replication::ReplicatedStore;
use tokio::sync::Notify;

use crate::events::Events;
use crate::{Ended, Options};

const NAME: &str = "certificate-issuer";
const ACTOR: Actor = Actor::Controller { name: NAME, field_manager: "kontiki-certificate-issuer" };

/// Runs until it is dropped.
pub async fn run<B: ReplicatedStore + Clone>(backend: B, options: Options) -> Ended {
    if !options.runs(NAME) {
        return std::future::pending().await;
    }
    let mut events = Events::new(ACTOR, &options);
    let recorded = Arc::new(Notify::new());
    let writer_options = options.clone();
    let cluster = Cluster {
        backend: Arc::new(backend.clone()),
        clock: Arc::clone(&options.clock),
        writer: Box::new(move |snapshot| writer_options.component(snapshot, ACTOR)),
        record: Box::new(record_into(&events, Arc::clone(&recorded))),
    };
    let mut issuer = Box::pin(kontiki_issuer::run(cluster, options.local_certificates));
    loop {
        tokio::select! {
            biased;
            () = recorded.notified() => {}
            () = events.settled() => {}
            never = &mut issuer => match never {},
        }
        events.flush(&backend, &options);
    }
}

/// Returns a callback that passes the issuer's events directly to the recorder. The recorder limits
/// pending events per namespace.
fn record_into(events: &Events, recorded: Arc<Notify>) -> impl Fn(Event) + use<> {
    let recorder = events.recorder();
    move |event| {
        let record =
            EventRecord::new(&event.involved, event.is_warning, event.reason, event.message);
        recorder.lock().record(NAME, record);
        recorded.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kontiki_base::resources::INGRESSES;
    use kontiki_state::{Header, Key, Object};

    use super::*;

    #[test]
    fn burst_of_the_issuers_events_drops_none_of_another_namespace() {
        let events = Events::new(ACTOR, &crate::testing::options());
        let recorded = Arc::new(Notify::new());
        let record = record_into(&events, Arc::clone(&recorded));
        for (idx, namespace) in std::iter::repeat_n("blue", 40_000).chain(["red"]).enumerate() {
            let key = Key::new(INGRESSES, namespace, idx.to_string());
            let involved = Arc::new(Object::new(key, 1, 1, Header::default(), "{}".into()));
            record(Event { involved, is_warning: true, reason: "Failed", message: String::new() });
        }
        assert!(recorded.notified().now_or_never().is_some());
        let taken = events.recorder().lock().take(0, 2);
        assert_eq!(Vec::from_iter(taken.iter().map(|it| &it.namespace)), ["blue", "red"]);
    }
}
