//! The recent events of one resource of a store in another process, and their subscribers, without the objects themselves.
//!
//! A gateway fills this from a replica and serves its own watchers from it. Events that the replica sends out of order are
//! ignored.

use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use parking_lot::RwLock;

use crate::interest::Interests;
use crate::ring::Ring;
use crate::{Event, Interest, Listener, Revision, Store, Subscription, TooOld};

/// What a watch reads from: events after a revision, and notifications when there are more.
pub trait History: Send + Sync + 'static {
    /// The last known revision.
    fn revision(&self) -> Revision;
    /// Events of a resource after a revision, oldest first, at most `max`.
    fn events_since(
        &self,
        resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld>;
    /// Calls `listener` after each change that touches `interest`, until the subscription is dropped.
    fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription;
}

impl History for Store {
    fn revision(&self) -> Revision {
        Store::revision(self)
    }

    fn events_since(
        &self,
        resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        Store::events_since(self, resource, after, max)
    }

    fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription {
        Store::listen(self, interest, listener)
    }
}

/// A shared ring that one feed fills and many watches read.
#[derive(Clone)]
pub struct RemoteHistory(Arc<Shared>);

struct Shared {
    received: RwLock<Received>,
    interests: Arc<Interests>,
}

struct Received {
    ring: Ring,
    revision: Revision,
    /// No more events will come. Watches that still read get an error saying that their position is too old.
    is_closed: bool,
}

impl RemoteHistory {
    /// An empty ring whose history begins after `floor`.
    pub fn starting_at(floor: Revision) -> Self {
        Self(Arc::new(Shared {
            received: RwLock::new(Received {
                ring: Ring::starting_at(floor),
                revision: floor,
                is_closed: false,
            }),
            interests: Arc::default(),
        }))
    }

    /// Adds events. Afterwards all events up to `revision` are known.
    pub fn publish(&self, mut events: Vec<Event>, revision: Revision) {
        let mut received = self.0.received.write();
        let last = received.revision;
        events.retain(|event| event.revision > last);
        events.sort_by_key(|event| event.revision);
        events.dedup_by_key(|event| event.revision);
        for event in &events {
            received.revision = received.revision.max(event.revision);
            received.ring.push(Arc::new(event.clone()));
        }
        received.revision = received.revision.max(revision);
        let revision = received.revision;
        drop(received);
        self.0.interests.wake(&events, revision);
    }

    /// Ends all watches, because events were missed or the resource is no longer served.
    pub fn close(&self) {
        self.0.received.write().is_closed = true;
        self.0.interests.wake_all();
    }
}

impl History for RemoteHistory {
    fn revision(&self) -> Revision {
        self.0.received.read().revision
    }

    fn events_since(
        &self,
        _resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        let received = self.0.received.read();
        if received.is_closed {
            return Err(TooOld {
                oldest: received.revision,
            });
        }
        received.ring.since(after, max)
    }

    fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription {
        self.0.interests.listen(interest, listener)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::PODS;
    use parking_lot::Mutex;

    use super::*;
    use crate::{EventKind, FanOut, Header, Key, Object};

    /// Records the revisions with which it is notified.
    #[derive(Default)]
    struct Calls(Mutex<Vec<Revision>>);

    impl Listener for Calls {
        fn notify(&self, after: Revision) {
            self.0.lock().push(after);
        }

        fn spawn_fan_out(&self, _: FanOut) {
            unreachable!("a single watch needs no fan-out");
        }
    }

    fn event(revision: Revision) -> Event {
        let key = Key::new(PODS, "default", "web");
        let bytes = Bytes::from_static(b"{}");
        Event {
            revision,
            kind: EventKind::Modified,
            object: Arc::new(Object::new(key, revision, 1, Header::default(), bytes)),
            previous: None,
        }
    }

    fn revisions(relay: &RemoteHistory, after: Revision) -> Vec<Revision> {
        let events = relay.events_since(PODS, after, 99).unwrap();
        events.iter().map(|event| event.revision).collect()
    }

    #[test]
    fn duplicate_and_late_events_are_ignored() {
        let relay = RemoteHistory::starting_at(10);
        let calls = Arc::new(Calls::default());
        let subscription = relay.listen(&Interest::resource(PODS), calls.clone());
        relay.publish(vec![event(12), event(11)], 15);
        assert_eq!(
            (relay.revision(), revisions(&relay, 10)),
            (15, vec![11, 12])
        );
        relay.publish(vec![event(12), event(15), event(17), event(17)], 16);
        assert_eq!((relay.revision(), revisions(&relay, 12)), (17, vec![17]));
        relay.publish(Vec::new(), 3);
        assert_eq!(relay.revision(), 17);
        assert_eq!(*calls.0.lock(), [10, 16], "no call without an event");
        assert_eq!(subscription.notified(), 17);
    }

    #[test]
    fn closed_history_reports_too_old() {
        let relay = RemoteHistory::starting_at(4);
        relay.publish(vec![event(5)], 5);
        let gone = relay.events_since(PODS, 3, 9).unwrap_err();
        assert_eq!(gone, TooOld { oldest: 4 });
        assert_eq!(revisions(&relay, 4), [5]);
        relay.close();
        assert!(relay.events_since(PODS, 99, 9).is_err());
    }
}
