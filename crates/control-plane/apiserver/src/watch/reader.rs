//! The reading side of a watch ring (the store's or a gateway's): a cursor, a filter, and a
//! subscription that wakes the reader.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use kontiki_base::limits;
use kontiki_base::resources::ResourceId;
use kontiki_base::status::Status;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_state::{
    Event, EventKind, FanOut, History, Hold, IndexedCollection, Listener, Object, Revision,
    Subscription,
};
use tokio::runtime::Handle;

use crate::errors::{too_large_revision, too_old_revision};
use crate::request::selection::Selection;
use crate::request::{Target, WatchEvent};

/// Reads and filters the events of one watch.
pub(crate) struct WatchReader {
    history: Arc<dyn History>,
    resource: ResourceId,
    namespace: Option<String>,
    selection: Selection,
    single: Option<(String, String)>,
    notifications: Arc<Notifications>,
    subscription: Subscription,
}

/// The result of one read from the ring.
#[derive(Default)]
pub(crate) struct Batch {
    /// The events that the watch selects.
    pub(crate) events: Vec<WatchEvent>,
    /// The read ended at its limit, not at the end of the ring.
    pub(crate) has_more: bool,
}

/// The pending notifications of a watch.
struct Notifications {
    /// Unread events of interest all come after this revision. `NONE_PENDING` if there are none.
    after: AtomicU64,
    task: AtomicWaker,
    /// The watch's runtime. Notifications arrive on Raft's.
    runtime: Handle,
}

/// A sentinel that no real revision reaches.
const NONE_PENDING: Revision = Revision::MAX;

impl Notifications {
    /// Clears the notifications. Returns the revision after which there are unread events, if any.
    fn take(&self) -> Option<Revision> {
        let after = self.after.swap(NONE_PENDING, Ordering::AcqRel);
        (after != NONE_PENDING).then_some(after)
    }

    fn is_empty(&self) -> bool {
        self.after.load(Ordering::Acquire) == NONE_PENDING
    }
}

impl Listener for Notifications {
    fn notify(&self, after: Revision) {
        // Only the first event after a pause has to wake the watch.
        if self.after.fetch_min(after, Ordering::AcqRel) == NONE_PENDING {
            self.task.wake();
        }
    }

    fn spawn_fan_out(&self, crowd: FanOut) {
        let _inside = self.runtime.enter();
        spawn(TaskKind::Request, wake_all(crowd));
    }
}

/// The number of watches of a group that are woken before yielding to other tasks.
const WAKE_BATCH: usize = 64;
/// The pause after a round, per woken watch. It is negligible for hundreds of watches, and makes
/// thousands read bursts of events in batches.
const PAUSE_PER_WATCH: Duration = Duration::from_micros(1);

async fn wake_all(mut crowd: FanOut) {
    while crowd.begin_round() {
        let mut n_called = 0;
        loop {
            let n_more = crowd.notify_next(WAKE_BATCH);
            if n_more == 0 {
                break;
            }
            n_called += n_more as u32;
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(PAUSE_PER_WATCH * n_called).await;
    }
}

impl WatchReader {
    pub(crate) fn new(history: Arc<dyn History>, target: &Target, selection: Selection) -> Self {
        let resource = target.kind.resource().clone();
        let single = selection.single(target);
        let namespace = (!target.namespace.is_empty()).then(|| target.namespace.clone());
        let interest = selection.interest(target);
        // Start as notified, so that events from before the subscription are read from the watch's
        // cursor.
        let notifications = Arc::new(Notifications {
            after: AtomicU64::new(0),
            task: AtomicWaker::new(),
            runtime: Handle::current(),
        });
        let subscription = history.listen(&interest, notifications.clone());
        Self { history, resource, namespace, selection, single, notifications, subscription }
    }

    pub(crate) fn check_history(&self, revision: Revision) -> Result<(), Status> {
        let found = self.history.events_since(&self.resource, revision, 1);
        found.map(|_| ()).map_err(|error| too_old_revision(revision, error.oldest))?;
        let current = self.history.revision();
        if revision > current { Err(too_large_revision(revision, current)) } else { Ok(()) }
    }

    /// Keeps the events after a revision from expiring.
    pub(crate) fn hold(&self, after: Revision) -> Hold {
        self.history.hold(&self.resource, after)
    }

    /// Whether a client that knows no later revision needs a bookmark, to remain able to resume.
    pub(crate) fn is_far_behind(&self, revision: Revision) -> bool {
        self.history.is_far_behind(&self.resource, revision)
    }

    pub(crate) fn initial<'a>(
        &'a self,
        objects: &'a IndexedCollection,
    ) -> impl Iterator<Item = Arc<Object>> + Send + 'a {
        self.candidates(objects).filter(|object| self.selection.matches(object))
    }

    /// The objects that the indexes find for the watch, before its selectors are applied.
    pub(crate) fn candidates<'a>(
        &'a self,
        objects: &'a IndexedCollection,
    ) -> Box<dyn Iterator<Item = Arc<Object>> + Send + 'a> {
        match &self.single {
            Some((namespace, name)) => Box::new(objects.find(namespace, name).into_iter()),
            None => objects.candidates(&self.selection.query()),
        }
    }

    /// Whether objects must be converted by a webhook before the selectors can be applied.
    pub(crate) fn needs_webhook(&self) -> bool {
        self.selection.needs_webhook()
    }

    /// Whether an initial object matches the selectors.
    pub(crate) fn selects(&self, object: &Object) -> bool {
        self.selection.matches(object)
    }

    /// Waits for something to read.
    pub(crate) async fn notified(&self) {
        poll_fn(|context| {
            // Register before checking, so that no notification is lost.
            self.notifications.task.register(context.waker());
            if self.notifications.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// The next events to send. There are none if there was no notification.
    pub(crate) fn next_batch(&self, cursor: &mut Revision) -> Result<Batch, Status> {
        let Some(after) = self.notifications.take() else {
            return Ok(Batch::default());
        };
        // The cursor of a watch without relevant events may be older than the ring.
        *cursor = (*cursor).max(after);
        let events = self.history.events_since(&self.resource, *cursor, limits::WATCH_BATCH);
        let events = events.map_err(|error| too_old_revision(*cursor, error.oldest))?;
        if let Some(last) = events.last() {
            *cursor = last.revision;
        }
        let has_more = events.len() == limits::WATCH_BATCH;
        if has_more {
            self.notifications.notify(*cursor);
        }
        let events = events.iter().filter_map(|event| self.translate(event));
        Ok(Batch { events: events.collect(), has_more })
    }

    /// Advances the cursor of a watch that has no unread events.
    pub(crate) fn advance(&self, cursor: &mut Revision) {
        // Read the revision first, so that the check below sees every notification up to it.
        let notified = self.subscription.notified();
        if self.notifications.is_empty() {
            *cursor = (*cursor).max(notified);
        }
    }

    /// Applies the selectors to an event. An object that starts or stops matching is added or
    /// deleted.
    pub(crate) fn translate(&self, event: &Event) -> Option<WatchEvent> {
        let object = &event.object;
        let is_in_scope = match &self.single {
            Some((namespace, name)) => {
                *object.key.namespace == **namespace && *object.key.name == **name
            }
            None => self.namespace.as_deref().is_none_or(|ns| *object.key.namespace == *ns),
        };
        if !is_in_scope {
            return None;
        }
        let matched = event.previous.as_deref().filter(|previous| self.selection.matches(previous));
        let matches = event.kind != EventKind::Deleted && self.selection.matches(object);
        match (matched, matches) {
            (None, false) => None,
            (None, true) => Some(WatchEvent::Added(Arc::clone(object))),
            (Some(_), true) => Some(WatchEvent::Modified(Arc::clone(object))),
            (Some(_), false) if event.kind == EventKind::Deleted => {
                Some(WatchEvent::Deleted(Arc::clone(object)))
            }
            (Some(previous), false) => {
                // Send the last matching state, with the revision at which the object stopped
                // matching.
                Some(WatchEvent::Deleted(Arc::new(previous.with_revision(event.revision))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use serde_json::json;

    use super::*;
    use crate::testing::{self, collection, create, pod};

    #[tokio::test]
    async fn watch_reads_only_the_objects_and_changes_that_it_selects() {
        let server = testing::server().await;
        let create_pod = async |name: &str, node: &str| {
            let mut pod = pod(name);
            pod["metadata"]["labels"] = json!({"node": node});
            pod["spec"]["nodeName"] = json!(node);
            create(&server, "pods", "default", pod).await;
        };
        create_pod("mine", "n1").await;
        create_pod("other", "n2").await;
        let selectors = [(None, Some("spec.nodeName=n1")), (Some("node=n1"), None)];
        let mut readers = Vec::new();
        for namespace in ["", "default"] {
            for (labels, fields) in selectors {
                let target = collection("pods", namespace);
                let selection = Selection::parse(&target, labels, fields).unwrap();
                let reader = WatchReader::new(Arc::new(server.store().clone()), &target, selection);
                let pods = server.store().snapshot().indexed(PODS);
                assert_eq!(reader.candidates(&pods).count(), 1, "{labels:?} {fields:?}");
                reader.notifications.take();
                readers.push(reader);
            }
        }
        create_pod("another", "n2").await;
        assert!(readers.iter().all(|reader| reader.notifications.is_empty()));
        create_pod("mine-too", "n1").await;
        for reader in &readers {
            assert_eq!(reader.next_batch(&mut 0).unwrap().events.len(), 1);
        }
    }
}
