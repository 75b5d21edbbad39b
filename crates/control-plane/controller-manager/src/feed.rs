//! Watches resources of the store for changes. Objects that already exist are read by a `Sweep`.
//!
//! Events move into the feed's own backlog as soon as they are applied. A burst can overflow the
//! store's rings on a busy cluster, and a single step of a controller may take longer. Only a
//! reader that is behind by the whole backlog has to start over. That must be rare: going through a
//! million objects takes so long that the reader falls behind again.
//!
//! Most writes of ConfigMaps, Secrets, Leases and Events concern no controller. They are delivered
//! like all others, but wake the reader only after a delay, so that it is not woken for each of
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::{CONFIG_MAPS, EVENTS, LEASES, ResourceId, SECRETS};
use kontiki_state::{Event, EventKind, Interest, Object, Revision, Store, Subscription};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of events in the backlog.
const BACKLOG_EVENTS: usize = 1 << 18;
/// The maximum total size of their objects. They take much less memory, because most are also
/// stored, or similar to others.
const BACKLOG_BYTES: usize = 1 << 30;

/// How long events that are not urgent may wait for the reader.
const MAX_WAKE_DELAY: Duration = Duration::from_millis(25);

/// A watch on a set of resources.
pub struct Feed {
    shared: Arc<Shared>,
    subscriptions: BTreeMap<ResourceId, Subscription>,
}

/// What the reader shares with the task that applies the log.
struct Shared {
    store: Store,
    backlog: Mutex<Backlog>,
    notify: Notify,
    /// Notified instead of `notify` if the first events of the backlog are not urgent.
    notify_later: Notify,
    /// An event is dropped unless this accepts the old or the new state of its object.
    filter: Box<dyn Fn(&Object) -> bool + Send + Sync>,
}

#[derive(Default)]
struct Backlog {
    /// The revision up to which the events of each resource have been collected.
    cursors: BTreeMap<ResourceId, Revision>,
    events: Vec<Arc<Event>>,
    size_bytes: usize,
    /// Whether events were missed.
    has_gap: bool,
}

pub enum FeedUpdate {
    /// Events were missed: all objects have to be read again.
    Relist,
    /// New events, in order within each resource.
    Events(Vec<Arc<Event>>),
}

impl Feed {
    /// Watches `resources` from the current revision.
    pub fn start(store: &Store, resources: &[ResourceId]) -> Self {
        Self::start_filtered(store, resources, |_| true)
    }

    /// Like `start`, but only for the objects that `filter` accepts before or after a change.
    pub fn start_filtered(
        store: &Store,
        resources: &[ResourceId],
        filter: impl Fn(&Object) -> bool + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared {
            store: store.clone(),
            backlog: Mutex::default(),
            notify: Notify::new(),
            notify_later: Notify::new(),
            filter: Box::new(filter),
        };
        let mut feed = Self { shared: Arc::new(shared), subscriptions: BTreeMap::new() };
        for resource in resources {
            feed.follow(resource);
        }
        feed
    }

    /// Watches one more resource. Returns false if it is watched already.
    pub fn follow(&mut self, resource: &ResourceId) -> bool {
        if self.subscriptions.contains_key(resource) {
            return false;
        }
        // Subscribe before reading the revision, so that no event in between is missed.
        let shared = self.shared.clone();
        let followed = resource.clone();
        let waker = Arc::new(move || shared.collect(&followed));
        let subscription =
            self.shared.store.subscribe(&Interest::resource(resource.clone()), waker);
        self.subscriptions.insert(resource.clone(), subscription);
        let mut backlog = self.shared.backlog.lock();
        backlog.cursors.insert(resource.clone(), self.shared.store.revision());
        true
    }

    pub fn unfollow(&mut self, resource: &ResourceId) {
        self.subscriptions.remove(resource);
        self.shared.backlog.lock().cursors.remove(resource);
    }

    /// Waits until there may be new events. A caller that cancels this must call `take` before it
    /// waits again.
    pub async fn changed(&self) {
        let later = async {
            self.shared.notify_later.notified().await;
            tokio::time::sleep(MAX_WAKE_DELAY).await;
        };
        tokio::select! {
            biased;
            () = self.shared.notify.notified() => {}
            () = later => {}
        }
    }

    /// Takes the events that arrived since the last call.
    pub fn take(&mut self) -> FeedUpdate {
        let mut backlog = self.shared.backlog.lock();
        backlog.size_bytes = 0;
        let events = std::mem::take(&mut backlog.events);
        if !std::mem::take(&mut backlog.has_gap) {
            return FeedUpdate::Events(events);
        }
        let snapshot = self.shared.store.snapshot();
        for cursor in backlog.cursors.values_mut() {
            *cursor = snapshot.revision();
        }
        drop(backlog);
        tracing::warn!(
            n_objects = snapshot.len(),
            "the controllers or the scheduler fell behind the store; relisting all objects"
        );
        FeedUpdate::Relist
    }
}

impl Shared {
    /// Moves the new events of a resource into the backlog.
    fn collect(&self, resource: &ResourceId) {
        let mut guard = self.backlog.lock();
        let backlog = &mut *guard;
        let was_empty = backlog.events.is_empty();
        let mut can_wait = false;
        if !backlog.has_gap
            && let Some(cursor) = backlog.cursors.get_mut(resource)
        {
            match self.store.events_since(resource, *cursor, usize::MAX) {
                Ok(mut events) => {
                    *cursor = events.last().map_or(*cursor, |last| last.revision);
                    events.retain(|event| {
                        event.previous.iter().chain([&event.object]).any(|it| (self.filter)(it))
                    });
                    if events.is_empty() {
                        return;
                    }
                    let has_urgent = events.iter().any(|event| is_urgent(event));
                    backlog.add(events);
                    can_wait = !has_urgent && !backlog.has_gap;
                }
                Err(_) => backlog.has_gap = true,
            }
        }
        drop(guard);
        if !can_wait {
            self.notify.notify_one();
        } else if was_empty {
            self.notify_later.notify_one();
        }
    }
}

/// Whether a controller is likely to react to an event.
fn is_urgent(event: &Event) -> bool {
    let resource = &event.object.key.resource;
    let header = &event.object.header;
    ![CONFIG_MAPS, EVENTS, LEASES, SECRETS].contains(&resource)
        || event.kind == EventKind::Deleted
        || header.deleting
        || !header.owners.is_empty()
}

impl Backlog {
    fn add(&mut self, events: Vec<Arc<Event>>) {
        let sizes = events.iter().map(|event| event.object.size_bytes());
        self.size_bytes += sizes.sum::<usize>();
        self.events.extend(events);
        self.has_gap = self.events.len() > BACKLOG_EVENTS || self.size_bytes > BACKLOG_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt as _;
    use kontiki_base::resources::{NODES, PODS};
    use kontiki_state::{Command, Header, Key, Op, Precondition, Proposal};

    use super::*;

    fn create(store: &Store, resource: &str, name: &str) {
        let header = Header { uid: name.into(), ..Header::default() };
        let op = Op::Create {
            key: Key::new(ResourceId::new(resource), "", name),
            header,
            bytes: "{}".into(),
        };
        let proposals = vec![Proposal::batch(vec![op])];
        let index = store.snapshot().index() + 1;
        store.apply(index, 1, &Command::Batch { proposals });
    }

    fn taken(feed: &mut Feed) -> Vec<String> {
        let FeedUpdate::Events(events) = feed.take() else {
            panic!("unexpected relist");
        };
        let names = events.iter().map(|it| it.object.key.name.to_string());
        names.collect()
    }

    #[test]
    fn events_of_watched_resources_are_delivered_once() {
        let store = Store::default();
        create(&store, "pods", "old");
        let mut feed = Feed::start(&store, &[NODES.clone(), PODS.clone()]);
        create(&store, "pods", "a");
        create(&store, "secrets", "b");
        create(&store, "nodes", "c");
        assert_eq!(taken(&mut feed), ["a", "c"]);
        assert!(taken(&mut feed).is_empty());

        assert_eq!([SECRETS, PODS].map(|it| feed.follow(it)), [true, false]);
        feed.unfollow(NODES);
        create(&store, "nodes", "d");
        create(&store, "secrets", "e");
        create(&store, "pods", "f");
        assert_eq!(taken(&mut feed), ["e", "f"]);
    }

    #[tokio::test(start_paused = true)]
    async fn filtered_events_do_not_wake_the_reader() {
        let store = Store::default();
        let is_wanted = |pod: &Object| &*pod.key.name == "wanted";
        let mut feed = Feed::start_filtered(&store, std::slice::from_ref(PODS), is_wanted);
        create(&store, "pods", "other");
        assert!(tokio::time::timeout(2 * MAX_WAKE_DELAY, feed.changed()).await.is_err());
        create(&store, "pods", "wanted");
        feed.changed().await;
        assert_eq!(taken(&mut feed), ["wanted"]);
    }

    #[tokio::test(start_paused = true)]
    async fn reader_is_woken_later_for_events_that_are_not_urgent() {
        let store = Store::default();
        let mut feed = Feed::start(&store, &[SECRETS.clone(), PODS.clone()]);
        for names in [["a", "b"], ["c", "d"]] {
            let mut changed = Box::pin(feed.changed());
            for name in names {
                create(&store, "secrets", name);
                assert_eq!(changed.as_mut().now_or_never(), None);
            }
            changed.await;
            assert_eq!(taken(&mut feed), names);
        }
        create(&store, "secrets", "e");
        create(&store, "pods", "f");
        assert_eq!(feed.changed().now_or_never(), Some(()));
        assert_eq!(taken(&mut feed), ["e", "f"]);
    }

    /// Repeatedly creates and deletes an object with the given content.
    fn churn(store: &Store, bytes: &Bytes, num_times: usize) {
        let key = Key::new(PODS, "", "churn");
        let create =
            Op::Create { key: key.clone(), header: Header::default(), bytes: bytes.clone() };
        let pre = Precondition::NONE;
        let proposals = vec![Proposal::batch(vec![create, Op::Delete { key, pre }])];
        let command = Command::Batch { proposals };
        for _ in 0..num_times {
            store.apply(store.snapshot().index() + 1, 1, &command);
        }
    }

    #[test]
    fn reader_relists_only_when_the_backlog_overflows() {
        let large = Bytes::from(vec![b' '; 1 << 20]);
        let num_events = BACKLOG_BYTES / large.len();
        let store = Store::default();
        let mut feed = Feed::start(&store, std::slice::from_ref(PODS));
        churn(&store, &large, num_events / 2);
        assert!(store.events_since(PODS, 0, 1).is_err());
        assert_eq!(taken(&mut feed).len(), num_events);

        churn(&store, &large, num_events / 2 + 1);
        assert!(matches!(feed.take(), FeedUpdate::Relist));
        create(&store, "pods", "next");
        assert_eq!(taken(&mut feed), ["next"]);
    }

    #[test]
    fn backlog_is_limited_by_event_count() {
        let store = Store::default();
        create(&store, "pods", "small");
        let event = store.events_since(PODS, 0, 1).unwrap().remove(0);
        let mut backlog = Backlog::default();
        backlog.add(vec![event.clone(); BACKLOG_EVENTS]);
        assert!(!backlog.has_gap);
        backlog.add(vec![event]);
        assert!(backlog.has_gap);
    }
}
