//! The shared handle of a replica's state. Consensus writes through `apply`; everyone else reads
//! and subscribes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_base::resources::ResourceId;
use parking_lot::RwLock;

use crate::conflicts::Conflicts;
use crate::interest::Interests;
use crate::quota::Quota;
use crate::ring::Holds;
use crate::{
    Applied, Command, Event, Hold, Interest, Key, Listener, LogIndex, Revision, Snapshot, State,
    Subscription, Term, TooOld, Waker,
};

/// A shared, concurrently readable state.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    state: RwLock<State>,
    /// The latest snapshot. It is separate from `state` so that taking a snapshot never waits for
    /// `apply`. It is replaced while `state` is still locked, so whoever has seen an event also
    /// finds its revision here.
    published: RwLock<Snapshot>,
    interests: Arc<Interests>,
    holds: Arc<Holds>,
    conflicts: Conflicts,
    quota: Quota,
}

impl Default for Store {
    fn default() -> Self {
        Self::new(State::new())
    }
}

impl Store {
    pub fn new(state: State) -> Self {
        let published = RwLock::new(state.snapshot());
        let quota = Quota::default();
        quota.reset(state.current.usage());
        Self(Arc::new(Shared {
            state: RwLock::new(state),
            published,
            interests: Arc::default(),
            holds: Arc::default(),
            conflicts: Conflicts::default(),
            quota,
        }))
    }

    /// Applies an entry and notifies subscribers. Only called by consensus, for one entry at a
    /// time.
    pub fn apply(&self, index: LogIndex, term: Term, command: impl Into<Command>) -> Applied {
        let mut state = self.0.state.write();
        let applied = state.apply(index, term, command);
        let current = state.snapshot();
        self.0.quota.record(current.usage());
        let before = std::mem::replace(&mut *self.0.published.write(), current);
        drop(state);
        METRICS.entries_total.inc();
        METRICS.operations_total.add(applied.events.len() as u64);
        METRICS.revision.set(applied.position.revision);
        METRICS.applied_index.set(index);
        let revision = applied.position.revision;
        self.0.conflicts.record(&applied.conflicts, revision);
        self.0.interests.wake(&applied.events, revision);
        // Freeing the replaced objects takes time, so do it after releasing the lock.
        drop(before);
        applied
    }

    /// Replaces the whole state after a snapshot was installed. Watches have to start over.
    pub fn replace(&self, mut new: State) {
        let mut state = self.0.state.write();
        assert!(
            new.current.index >= state.current.index,
            "a snapshot must not be older than the state"
        );
        new.rings.set_budget(state.rings.budget_bytes());
        let current = new.snapshot();
        self.0.quota.reset(current.usage());
        let published = std::mem::replace(&mut *self.0.published.write(), current);
        let before = std::mem::replace(&mut *state, new);
        drop(state);
        self.0.interests.wake_all();
        // Freeing all objects takes time, so do it after releasing the lock.
        drop((published, before));
    }

    /// A snapshot of all objects; cheap.
    pub fn snapshot(&self) -> Snapshot {
        self.0.published.read().clone()
    }

    /// The quota that writers check before they propose.
    pub fn quota(&self) -> &Quota {
        &self.0.quota
    }

    /// The revision of the last write.
    pub fn revision(&self) -> Revision {
        self.0.published.read().revision()
    }

    /// Whether a transaction of any replica has failed to write this key since the store reached a
    /// revision. Only the latest conflicts are remembered.
    pub fn has_conflict_since(&self, key: &Key, revision: Revision) -> bool {
        self.0.conflicts.contains_since(key, revision)
    }

    /// Events of a resource after a revision, oldest first, at most `max`.
    pub fn events_since(
        &self,
        resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        self.0.state.read().events_since(resource, after, max)
    }

    /// The revision from which to replay as many events of a resource as is safe, at most `max`.
    /// This leaves out the oldest ones of a large ring, which may be gone before they are read.
    pub fn replay_start(&self, resource: &ResourceId, max: usize) -> Revision {
        self.0.state.read().rings.replay_start(resource, max)
    }

    /// See `History::is_far_behind`.
    pub fn is_far_behind(&self, resource: &ResourceId, revision: Revision) -> bool {
        self.0.state.read().rings.is_far_behind(resource, revision)
    }

    /// Keeps the events of a resource after a revision from expiring.
    pub fn hold(&self, resource: &ResourceId, after: Revision) -> Hold {
        self.0.holds.add(resource, after)
    }

    /// Limits the memory of the events of all resources together.
    pub fn set_event_budget(&self, budget_bytes: usize) {
        self.0.state.write().rings.set_budget(budget_bytes);
    }

    /// The limit that `set_event_budget` has set.
    pub fn event_budget(&self) -> usize {
        self.0.state.read().rings.budget_bytes()
    }

    /// The memory that the events of all resources keep in use.
    pub fn event_bytes(&self) -> usize {
        self.0.state.read().rings.size_bytes()
    }

    /// Removes the events that have expired. Call it every `TRIM_INTERVAL`, with the time of a
    /// monotonic clock.
    pub fn trim_events(&self, now: Duration) {
        let held = self.0.holds.lowest(now);
        let objects = self.snapshot();
        let mut state = self.0.state.write();
        let removed = state.rings.trim(now, &objects, &held);
        let read = state.rings.collect_read(now);
        drop(state);
        // Freeing memory takes time, so do it after releasing the lock.
        drop(removed);
        read.iter().for_each(|event| event.drop_decoded());
    }

    /// Calls `waker` after each apply that touches `interest`, until the subscription is dropped.
    pub fn subscribe(&self, interest: &Interest, waker: Waker) -> Subscription {
        self.0.interests.subscribe(interest, waker)
    }

    /// Notifies `listener` after each apply that touches `interest`, until the subscription is
    /// dropped.
    pub fn listen(&self, interest: &Interest, listener: Arc<dyn Listener>) -> Subscription {
        self.0.interests.listen(interest, listener)
    }

    /// See `State::hash`.
    pub fn hash(&self) -> u64 {
        self.0.published.read().hash()
    }

    /// See `State::validate`.
    pub fn validate(&self) -> Result<(), String> {
        self.0.state.read().validate()
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use kontiki_base::resources::{NODES, PODS};
    use parking_lot::Mutex;

    use super::*;
    use crate::{FanOut, Header, Op, Precondition, Proposal, StatePosition};

    /// A subscriber that counts its calls.
    fn counted(store: &Store, interest: &Interest) -> (Arc<AtomicUsize>, Subscription) {
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let waker: Waker = Arc::new(move || {
            counter.fetch_add(1, Ordering::SeqCst);
        });
        (calls, store.subscribe(interest, waker))
    }

    fn on_node(node: &str) -> Header {
        let fields = crate::Fields::new(&[("spec.nodeName", node)]);
        Header { uid: Arc::from("u"), fields, ..Header::default() }
    }

    fn apply(store: &Store, ops: Vec<Op>) {
        let index = store.snapshot().index() + 1;
        store.apply(index, 1, &Command::Batch { proposals: vec![Proposal::batch(ops)] });
        store.validate().unwrap();
    }

    fn create(namespace: &str, name: &str, node: &str) -> Op {
        let key = Key::new(PODS, namespace, name);
        Op::Create { key, header: on_node(node), bytes: Bytes::from_static(b"{}") }
    }

    #[test]
    fn only_interested_subscribers_are_woken_once_per_apply() {
        let store = Store::default();
        let pods = Interest::resource(PODS);
        let node = |name: &str| Interest {
            field: Some((Arc::from("spec.nodeName"), Arc::from(name))),
            ..pods.clone()
        };
        let named = Interest {
            namespace: Some(Arc::from("a")),
            name: Some(Arc::from("y")),
            ..pods.clone()
        };
        let in_b = Interest { namespace: Some(Arc::from("b")), ..pods.clone() };
        let interests = [Interest::default(), pods.clone(), node("n1"), node("n2"), named, in_b];
        let subscribers = interests.each_ref().map(|interest| counted(&store, interest));
        let calls = || subscribers.each_ref().map(|(calls, _)| calls.load(Ordering::SeqCst));
        apply(&store, vec![create("a", "x", "n1"), create("a", "z", "n1")]);
        assert_eq!(calls(), [1, 1, 1, 0, 0, 0]);
        apply(&store, vec![create("a", "y", "")]);
        assert_eq!(calls(), [2, 2, 1, 0, 1, 0]);
        let key = Key::new(PODS, "a", "x");
        let pre = Precondition::NONE;
        let header = on_node("n2");
        let bytes = Bytes::from_static(b"{}");
        apply(&store, vec![Op::Update { key, pre, header, bytes }]);
        assert_eq!(
            calls(),
            [3, 3, 2, 1, 1, 0],
            "subscribers of both the old and the new node must be woken"
        );
        apply(&store, vec![]);
        assert_eq!(calls(), [3, 3, 2, 1, 1, 0]);
    }

    /// Records its notifications and the fan-outs that it is handed.
    #[derive(Default)]
    struct Watch {
        calls: Mutex<Vec<Revision>>,
        fan_outs: Mutex<Vec<FanOut>>,
    }

    impl Listener for Watch {
        fn notify(&self, after: Revision) {
            self.calls.lock().push(after);
        }

        fn spawn_fan_out(&self, fan_out: FanOut) {
            self.fan_outs.lock().push(fan_out);
        }
    }

    #[test]
    fn change_wakes_only_the_watches_of_its_labels_and_from_its_own_revision() {
        const N_WATCHES: usize = 1000;
        let store = Store::default();
        let labels = |node: usize| -> Vec<(Arc<str>, Arc<str>)> {
            vec![("app".into(), "agent".into()), ("node".into(), node.to_string().into())]
        };
        let watches = Vec::from_iter((0..N_WATCHES).map(|_| Arc::new(Watch::default())));
        let listen = |(node, watch): (usize, &Arc<Watch>)| {
            let namespace = (node % 2 == 1).then(|| Arc::from("a"));
            let interest = Interest { namespace, labels: labels(node), ..Interest::resource(PODS) };
            store.listen(&interest, watch.clone())
        };
        let _subscriptions = Vec::from_iter(watches.iter().enumerate().map(listen));
        // The first watch of each scope has taken the slot of the common label.
        let take_calls = || {
            assert!(watches.iter().all(|watch| watch.fan_outs.lock().is_empty()));
            let calls = watches.iter().map(|watch| std::mem::take(&mut *watch.calls.lock()));
            Vec::from_iter(calls.enumerate().skip(2).filter(|(_, calls)| !calls.is_empty()))
        };
        let key = Key::new(PODS, "a", "x");
        let header = |node| Header { labels: labels(node).into(), ..on_node("") };
        let bytes = Bytes::from_static(b"{}");
        let labelled = Op::Create { key: key.clone(), header: header(7), bytes: bytes.clone() };
        apply(&store, vec![create("a", "other", ""), labelled]);
        assert_eq!(take_calls(), [(7, vec![1])]);
        let pre = Precondition::NONE;
        apply(&store, vec![Op::Update { key: key.clone(), pre, header: header(8), bytes }]);
        assert_eq!(take_calls(), [(7, vec![2]), (8, vec![2])]);
        apply(&store, vec![Op::Delete { key, pre: Precondition::NONE }]);
        assert_eq!(take_calls(), [(8, vec![3])]);
    }

    #[test]
    fn fan_out_notifies_in_batches_and_coalesces_applies() {
        let store = Store::default();
        let pods = Interest::resource(PODS);
        let watches: Vec<_> = (0..100).map(|_| Arc::new(Watch::default())).collect();
        let listen = |watch: &Arc<Watch>| store.listen(&pods, watch.clone());
        let mut subscriptions: Vec<_> = watches.iter().map(listen).collect();
        let (wakes, _woken) = counted(&store, &pods);
        apply(&store, vec![create("a", "x", "")]);
        apply(&store, vec![create("a", "y", "")]);
        assert_eq!(wakes.load(Ordering::SeqCst), 2, "wakers must not wait for a fan-out");
        assert!(watches.iter().all(|watch| watch.calls.lock().is_empty()));
        assert_eq!(subscriptions[99].notified(), 0);

        let mut fan_outs = std::mem::take(&mut *watches[0].fan_outs.lock());
        let mut fan_out = fan_outs.pop().unwrap();
        assert!(fan_outs.is_empty() && fan_out.begin_round());
        assert_eq!(fan_out.notify_next(60), 60);
        drop(subscriptions.remove(0));
        apply(&store, vec![create("a", "z", "")]);
        assert_eq!([fan_out.notify_next(60), fan_out.notify_next(60)], [40, 0]);
        assert_eq!(*watches[99].calls.lock(), [0]);
        assert!(fan_out.begin_round());
        assert_eq!(fan_out.notify_next(100), 99);
        assert_eq!(*watches[99].calls.lock(), [0, 2]);
        assert_eq!(subscriptions[0].notified(), 0);
        assert!(!fan_out.begin_round());
        assert_eq!(subscriptions[0].notified(), 3);
    }

    #[test]
    fn dropping_a_subscription_stops_notifications() {
        let store = Store::default();
        let (calls, subscription) = counted(&store, &Interest::default());
        assert_eq!(store.0.interests.len(), 1);
        drop(subscription);
        assert_eq!(store.0.interests.len(), 0);
        apply(&store, vec![create("a", "x", "")]);
        assert_eq!(calls.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn replacing_the_state_wakes_all_subscribers_and_drops_history() {
        let store = Store::default();
        apply(&store, vec![create("a", "x", "")]);
        let (calls, _subscription) = counted(&store, &Interest::resource(NODES));
        let position = StatePosition { revision: 50, compacted: 0, index: 9, term: 2 };
        store.replace(State::load(position, []).unwrap());
        assert_eq!(calls.load(Ordering::SeqCst), 1);
        assert_eq!(store.revision(), 50);
        assert_eq!(store.events_since(PODS, 1, 9).unwrap_err(), TooOld { oldest: 50 });
    }
}
