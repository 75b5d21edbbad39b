//! The recent events of one resource of a store in another process, and their subscribers, without
//! the objects themselves.
//!
//! A gateway fills this from a replica and serves its own watchers from it. Events that the replica
//! sends out of order are ignored.

use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::resources::ResourceId;
use parking_lot::{Mutex, RwLock};

use crate::interest::Interests;
use crate::ring::{EVENT_BYTES, Holds, Ring, WATCH_HISTORY};
use crate::{Event, Hold, Interest, Listener, Revision, Store, Subscription, TooOld};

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
    /// Keeps the events of a resource after a revision from expiring.
    fn hold(&self, resource: &ResourceId, after: Revision) -> Hold;
    /// Whether the ring is large and at least a quarter of its events are newer than `revision`. A
    /// client at that revision needs a bookmark, or it may soon be unable to resume.
    fn is_far_behind(&self, resource: &ResourceId, revision: Revision) -> bool;
    /// Calls `listener` after each change that touches `interest`, until the subscription is
    /// dropped.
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

    fn hold(&self, resource: &ResourceId, after: Revision) -> Hold {
        Store::hold(self, resource, after)
    }

    fn is_far_behind(&self, resource: &ResourceId, revision: Revision) -> bool {
        Store::is_far_behind(self, resource, revision)
    }

    fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription {
        Store::listen(self, interest, listener)
    }
}

/// The rings of a gateway, which share one budget. As in a store, the largest one loses events if
/// they exceed it.
#[derive(Clone)]
pub struct RemoteHistories(Arc<Budget>);

struct Budget {
    max_bytes: usize,
    rings: Mutex<Vec<Weak<Shared>>>,
}

/// A shared ring that one feed fills and many watches read.
#[derive(Clone)]
pub struct RemoteHistory(Arc<Shared>);

struct Shared {
    received: RwLock<Received>,
    interests: Arc<Interests>,
    holds: Arc<Holds>,
    all: RemoteHistories,
}

struct Received {
    ring: Ring,
    revision: Revision,
    /// No more events will come. Watches that still read get an error saying that their position is
    /// too old.
    is_closed: bool,
}

impl RemoteHistories {
    pub fn new(budget_bytes: usize) -> Self {
        Self(Arc::new(Budget { max_bytes: budget_bytes, rings: Mutex::default() }))
    }

    /// Adds an empty ring whose history begins after `floor`.
    pub fn open(&self, floor: Revision) -> RemoteHistory {
        let shared = Arc::new(Shared {
            received: RwLock::new(Received {
                ring: Ring::starting_at(floor),
                revision: floor,
                is_closed: false,
            }),
            interests: Arc::default(),
            holds: Arc::default(),
            all: self.clone(),
        });
        let mut rings = self.0.rings.lock();
        rings.retain(|ring| ring.strong_count() > 0);
        rings.push(Arc::downgrade(&shared));
        RemoteHistory(shared)
    }

    /// The memory that the events of all rings keep in use.
    pub fn size_bytes(&self) -> usize {
        total_bytes(&self.0.rings.lock())
    }

    fn fit_budget(&self) {
        let rings = self.0.rings.lock();
        let mut excess = total_bytes(&rings).saturating_sub(self.0.max_bytes);
        while excess > 0 {
            let open = rings.iter().filter_map(Weak::upgrade);
            let largest = open.max_by_key(|it| it.size_bytes());
            match largest.map(|it| it.received.write().ring.free(excess)) {
                None | Some(0) => return,
                Some(n_freed) => excess = excess.saturating_sub(n_freed),
            }
        }
    }
}

fn total_bytes(rings: &[Weak<Shared>]) -> usize {
    let open = rings.iter().filter_map(Weak::upgrade);
    open.map(|it| it.size_bytes()).sum()
}

impl Shared {
    fn size_bytes(&self) -> usize {
        self.received.read().ring.size_bytes()
    }
}

impl Received {
    /// Appends a copy of an event. Each object is kept once, and is counted with the last event
    /// that refers to it.
    fn push(&mut self, event: &Event) {
        let object = event.object.to_stored();
        let previous = event.previous.as_deref().map(|previous| {
            let own = self.ring.take_over(previous);
            own.unwrap_or_else(|| previous.to_stored())
        });
        let previous_bytes = previous.as_ref().map_or(0, |it| it.memory_bytes());
        let size_bytes = EVENT_BYTES + object.memory_bytes() + previous_bytes;
        let copy = Event { revision: event.revision, kind: event.kind, object, previous };
        self.ring.push(copy, size_bytes);
        self.revision = self.revision.max(event.revision);
    }
}

impl RemoteHistory {
    /// Adds events. Afterwards all events up to `revision` are known.
    pub fn publish(&self, mut events: Vec<Event>, revision: Revision) {
        let mut received = self.0.received.write();
        let last = received.revision;
        events.retain(|event| event.revision > last);
        events.sort_by_key(|event| event.revision);
        events.dedup_by_key(|event| event.revision);
        for event in &events {
            received.push(event);
        }
        received.revision = received.revision.max(revision);
        let revision = received.revision;
        drop(received);
        self.0.all.fit_budget();
        self.0.interests.wake(&events, revision);
    }

    /// Removes the events that have expired. Call it every `TRIM_INTERVAL`, with the time of a
    /// monotonic clock.
    pub fn trim(&self, now: Duration) {
        let held = self.0.holds.lowest(now).into_values().min();
        let mut removed = Vec::new();
        let mut received = self.0.received.write();
        received.ring.trim(now, WATCH_HISTORY, held, &mut removed);
        // Freeing the events takes time, so release the lock first.
        drop(received);
    }

    /// Ends all watches, because events were missed or the resource is no longer served.
    pub fn close(&self) {
        let mut received = self.0.received.write();
        received.is_closed = true;
        // A watch whose client does not read would keep the events, and their part of the budget.
        let empty = Ring::starting_at(received.revision);
        let events = std::mem::replace(&mut received.ring, empty);
        drop(received);
        drop(events);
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
            return Err(TooOld { oldest: received.revision });
        }
        received.ring.since(after, max)
    }

    fn hold(&self, resource: &ResourceId, after: Revision) -> Hold {
        self.0.holds.add(resource, after)
    }

    fn is_far_behind(&self, _resource: &ResourceId, revision: Revision) -> bool {
        self.0.received.read().ring.is_far_behind(revision)
    }

    fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription {
        self.0.interests.listen(interest, listener)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::limits::WATCH_HISTORY_BYTES;
    use kontiki_base::resources::PODS;

    use super::*;
    use crate::{EventKind, FanOut, Header, Key, Object};

    const MIB: usize = 1 << 20;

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
        let relay = RemoteHistories::new(WATCH_HISTORY_BYTES).open(10);
        let calls = Arc::new(Calls::default());
        let subscription = relay.listen(&Interest::resource(PODS), calls.clone());
        relay.publish(vec![event(12), event(11)], 15);
        assert_eq!((relay.revision(), revisions(&relay, 10)), (15, vec![11, 12]));
        relay.publish(vec![event(12), event(15), event(17), event(17)], 16);
        assert_eq!((relay.revision(), revisions(&relay, 12)), (17, vec![17]));
        relay.publish(Vec::new(), 3);
        assert_eq!(relay.revision(), 17);
        assert_eq!(*calls.0.lock(), [10, 16], "no call without an event");
        assert_eq!(subscription.notified(), 17);
    }

    #[test]
    fn closed_history_reports_too_old() {
        let relay = RemoteHistories::new(WATCH_HISTORY_BYTES).open(4);
        relay.publish(vec![event(5)], 5);
        let gone = relay.events_since(PODS, 3, 9).unwrap_err();
        assert_eq!(gone, TooOld { oldest: 4 });
        assert_eq!(revisions(&relay, 4), [5]);
        relay.close();
        assert!(relay.events_since(PODS, 99, 9).is_err());
    }

    /// Publishes changes of one object of 1 MiB. As in a feed, each event has its own copy of the
    /// previous state.
    fn publish_large(relay: &RemoteHistory, revisions: std::ops::RangeInclusive<Revision>) {
        let object = |revision| {
            let key = Key::new(PODS, "default", "web");
            let bytes = vec![b' '; MIB];
            Arc::new(Object::new(key, revision, 1, Header::default(), bytes.into()))
        };
        for revision in revisions {
            let change = Event {
                object: object(revision),
                previous: Some(object(revision - 1)),
                ..event(revision)
            };
            relay.publish(vec![change], revision);
        }
    }

    #[test]
    fn each_state_of_an_object_is_kept_and_counted_once() {
        let all = RemoteHistories::new(WATCH_HISTORY_BYTES);
        let relay = all.open(1);
        publish_large(&relay, 2..=4);
        let events = relay.events_since(PODS, 1, 9).unwrap();
        let previous = events[1].previous.as_ref().unwrap();
        assert!(Arc::ptr_eq(&events[0].object, previous));
        assert_eq!(all.size_bytes() / MIB, 4);
        relay.close();
        assert_eq!(all.size_bytes(), 0);
    }

    #[test]
    fn largest_ring_of_a_gateway_pays_for_the_budget() {
        let all = RemoteHistories::new(8 * MIB);
        let quiet = all.open(1);
        let busy = all.open(1);
        publish_large(&quiet, 2..=2);
        publish_large(&busy, 2..=20);
        assert!(all.size_bytes() <= 8 * MIB);
        assert_eq!(revisions(&quiet, 1), [2]);
        assert_eq!(busy.events_since(PODS, 1, 9).unwrap_err().oldest, 16);
        drop(busy);
        assert_eq!(all.size_bytes() / MIB, 2);
    }

    #[test]
    fn events_of_a_gateway_expire_unless_they_are_held() {
        let relay = RemoteHistories::new(WATCH_HISTORY_BYTES).open(1);
        publish_large(&relay, 2..=12);
        let _hold = relay.hold(PODS, 5);
        relay.trim(Duration::ZERO);
        assert_eq!(revisions(&relay, 1).len(), 11);
        relay.trim(WATCH_HISTORY);
        assert_eq!(relay.events_since(PODS, 1, 9).unwrap_err().oldest, 5);
    }
}
