//! The reading side of a watch ring (the store's or a gateway's): a cursor, a filter, and a subscription that wakes the reader.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use kontiki_base::limits;
use kontiki_base::status::Status;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_scheme::kind::Kind;
use kontiki_state::{
    Crowd, Event, EventKind, History, Interest, Listener, Object, Revision, Snapshot, Subscription,
};
use tokio::runtime::Handle;

use crate::errors::{too_large_revision, too_old_revision};
use crate::options::{Target, WatchEvent};
use crate::selection::Selection;

/// The watch's end of the ring.
pub(crate) struct Follow {
    history: Arc<dyn History>,
    resource: Arc<str>,
    namespace: Option<String>,
    selection: Selection,
    single: Option<(String, String)>,
    calls: Arc<Calls>,
    subscription: Subscription,
}

/// What the history's calls leave for the watch.
struct Calls {
    /// What there is to read comes after this revision: nothing up to it is of interest, or it was read. `SILENT` when
    /// there is nothing.
    after: AtomicU64,
    task: AtomicWaker,
    /// The runtime of the watch. Calls come from Raft's.
    runtime: Handle,
}

/// No revision comes that far.
const SILENT: Revision = Revision::MAX;

impl Calls {
    /// Takes them: where there is something to read, if there is.
    fn take(&self) -> Option<Revision> {
        let after = self.after.swap(SILENT, Ordering::AcqRel);
        (after != SILENT).then_some(after)
    }

    fn is_silent(&self) -> bool {
        self.after.load(Ordering::Acquire) == SILENT
    }
}

impl Listener for Calls {
    fn call(&self, after: Revision) {
        // Only the first event after a pause has to wake the watch.
        if self.after.fetch_min(after, Ordering::AcqRel) == SILENT {
            self.task.wake();
        }
    }

    fn call_crowd(&self, crowd: Crowd) {
        let _inside = self.runtime.enter();
        spawn(TaskKind::Request, call_all(crowd));
    }
}

/// Watches of a crowd that are called before other tasks have their turn.
const PORTION: usize = 64;
/// How long a crowd rests after a round, for each watch in it: hundreds do not notice, thousands read several events at
/// once when these come fast.
const REST: Duration = Duration::from_micros(1);

async fn call_all(mut crowd: Crowd) {
    while crowd.begin() {
        let mut n_called = 0;
        loop {
            let n_more = crowd.call(PORTION);
            if n_more == 0 {
                break;
            }
            n_called += n_more as u32;
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(REST * n_called).await;
    }
}

impl Follow {
    pub(crate) fn new(history: Arc<dyn History>, target: &Target, selection: Selection) -> Self {
        let resource = Arc::clone(target.kind.resource());
        let single = selection.single(target);
        let namespace = (!target.namespace.is_empty()).then(|| target.namespace.clone());
        let interest = Interest {
            resource: Some(Arc::clone(&resource)),
            namespace: single
                .as_ref()
                .map(|(ns, _)| ns.as_str())
                .or(namespace.as_deref())
                .map(Arc::from),
            name: single.as_ref().map(|(_, name)| Arc::from(name.as_str())),
            field: selection.indexed_field(),
        };
        // Called from the start: what was applied before the subscription is read from the watch's own cursor.
        let calls = Arc::new(Calls {
            after: AtomicU64::new(0),
            task: AtomicWaker::new(),
            runtime: Handle::current(),
        });
        let subscription = history.listen(&interest, calls.clone());
        Self {
            history,
            resource,
            namespace,
            selection,
            single,
            calls,
            subscription,
        }
    }

    pub(crate) fn check_history(&self, revision: Revision) -> Result<(), Status> {
        let found = self.history.events_since(&self.resource, revision, 1);
        found
            .map(|_| ())
            .map_err(|error| too_old_revision(revision, error.oldest))?;
        let current = self.history.revision();
        if revision > current {
            Err(too_large_revision(revision, current))
        } else {
            Ok(())
        }
    }

    pub(crate) fn initial<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> impl Iterator<Item = Arc<Object>> + Send + 'a {
        let all = self.candidates(snapshot);
        all.filter(|object| self.selection.matches(object))
    }

    /// The objects that may be selected, by their place alone.
    pub(crate) fn candidates<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> Box<dyn Iterator<Item = Arc<Object>> + Send + 'a> {
        match &self.single {
            Some((namespace, name)) => {
                let found = snapshot.find(&self.resource, namespace, name);
                Box::new(found.into_iter())
            }
            None => Box::new(snapshot.list(&self.resource, self.namespace.as_deref(), None)),
        }
    }

    /// Whether what the selection judges has to be made by a webhook first.
    pub(crate) fn takes_webhook(&self, kind: &Kind) -> bool {
        self.selection.takes_webhook(kind)
    }

    /// An object that was there from the start, if it is selected.
    pub(crate) fn selects(&self, object: &Object) -> bool {
        self.selection.matches(object)
    }

    /// Waits for something to read.
    pub(crate) async fn woken(&self) {
        poll_fn(|context| {
            // First, so that no call comes between.
            self.calls.task.register(context.waker());
            if self.calls.is_silent() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// What there is to send, or none when there is nothing to read.
    pub(crate) fn next_batch(
        &self,
        cursor: &mut Revision,
    ) -> Result<Option<Vec<WatchEvent>>, Status> {
        let Some(after) = self.calls.take() else {
            return Ok(None);
        };
        // The ring may long have passed the cursor of a watch that nothing concerned.
        *cursor = (*cursor).max(after);
        let events = self
            .history
            .events_since(&self.resource, *cursor, limits::WATCH_BATCH);
        let events = events.map_err(|error| too_old_revision(*cursor, error.oldest))?;
        if let Some(last) = events.last() {
            *cursor = last.revision;
        }
        if events.len() == limits::WATCH_BATCH {
            self.calls.call(*cursor);
        }
        Ok(Some(
            events
                .iter()
                .filter_map(|event| self.translate(event))
                .collect(),
        ))
    }

    /// Moves the cursor of a watch that has read all that concerns it.
    pub(crate) fn advance(&self, cursor: &mut Revision) {
        // First, so that a call for something up to there is heard.
        let told = self.subscription.notified();
        if self.calls.is_silent() {
            *cursor = (*cursor).max(told);
        }
    }

    /// An event as this watch sees it: objects enter and leave its selection.
    pub(crate) fn translate(&self, event: &Event) -> Option<WatchEvent> {
        let object = &event.object;
        let is_here = match &self.single {
            Some((namespace, name)) => {
                *object.key.namespace == **namespace && *object.key.name == **name
            }
            None => self
                .namespace
                .as_deref()
                .is_none_or(|ns| *object.key.namespace == *ns),
        };
        if !is_here {
            return None;
        }
        let matched = event
            .previous
            .as_deref()
            .filter(|previous| self.selection.matches(previous));
        let matches = event.kind != EventKind::Deleted && self.selection.matches(object);
        match (matched, matches) {
            (None, false) => None,
            (None, true) => Some(WatchEvent::Added(Arc::clone(object))),
            (Some(_), true) => Some(WatchEvent::Modified(Arc::clone(object))),
            (Some(_), false) if event.kind == EventKind::Deleted => {
                Some(WatchEvent::Deleted(Arc::clone(object)))
            }
            (Some(previous), false) => {
                // The last content that was selected, under the revision at which it ceased to be.
                Some(WatchEvent::Deleted(Arc::new(previous.at(event.revision))))
            }
        }
    }
}
