//! Keeps a rollout from deleting old pods before the new pods receive traffic.
//!
//! A plan is the set of writes that one reconcile produces. A plan that deletes pods waits until
//! the Services of those pods have been reconciled once more. The replacement pods are then in the
//! EndpointSlices before any old pod is told to stop. A failed reconcile also ends the wait, so
//! that a rejected EndpointSlice does not block rollouts forever.
//!
//! The plans belong to the general loop, which sends its requests to the routing loop.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;

use kontiki_base::resources::PODS;
use kontiki_controllers::{Plan, Role, View, Write, map_object};
use tokio::sync::{mpsc, oneshot};

use super::WorkItem;
use super::pipeline::MAX_ADMITTING;

/// Keeps a plan waiting. The plan continues when the last clone has been dropped.
type Hold = Arc<oneshot::Sender<Infallible>>;

/// Asks for one more reconcile of some work items.
pub(super) struct Request {
    pub(super) items: BTreeSet<WorkItem>,
    pub(super) hold: Hold,
}

/// Returns the general loop's end and the routing loop's end.
pub(super) fn channel() -> (Requester, Barriers) {
    let (sender, receiver) = mpsc::channel(MAX_ADMITTING);
    (Requester(sender), Barriers { requests: Some(receiver), ..Barriers::default() })
}

#[derive(Clone)]
pub(super) struct Requester(mpsc::Sender<Request>);

impl Requester {
    /// Waits until the next reconcile of each item has ended. A reconcile that is already running
    /// does not count, because it uses an older snapshot.
    pub(super) async fn after_next(&self, items: BTreeSet<WorkItem>) {
        if items.is_empty() {
            return;
        }
        let (hold, released) = oneshot::channel();
        // The routing loop only goes away together with the general one.
        if self.0.send(Request { items, hold: Arc::new(hold) }).await.is_ok() {
            let Err(_) = released.await;
        }
    }
}

/// The plans that are waiting, grouped by the work item whose reconcile they wait for.
#[derive(Default)]
pub(super) struct Barriers {
    /// `None` in the general loop, for which no plan waits.
    requests: Option<mpsc::Receiver<Request>>,
    queued: HashMap<WorkItem, Vec<Hold>>,
    processing: HashMap<WorkItem, Vec<Hold>>,
}

impl Barriers {
    /// Waits for a request. This method is cancel safe.
    pub(super) async fn next_request(&mut self) -> Option<Request> {
        self.requests.as_mut()?.recv().await
    }

    pub(super) fn try_next_request(&mut self) -> Option<Request> {
        self.requests.as_mut()?.try_recv().ok()
    }

    /// Keeps `hold` until the next reconcile of `item` has ended.
    pub(super) fn add(&mut self, item: WorkItem, hold: Hold) {
        self.queued.entry(item).or_default().push(hold);
    }

    pub(super) fn begin(&mut self, item: &WorkItem) {
        self.processing.extend(self.queued.remove_entry(item));
    }

    pub(super) fn end(&mut self, item: &WorkItem) {
        self.processing.remove(item);
    }
}

/// Returns the work items that must be reconciled before the plan of `item` may be written to the
/// store.
pub(super) fn prerequisites(view: &View<'_>, item: &WorkItem, plan: &Plan) -> BTreeSet<WorkItem> {
    if Role::of(item.0) == Role::Routing {
        return BTreeSet::new();
    }
    let deleted = plan.writes.iter().filter_map(|write| match write {
        Write::Delete { key, .. } if key.resource == PODS => view.snapshot.get(key),
        _ => None,
    });
    let stopped = deleted.filter(|pod| !pod.header.deleting);
    stopped.flat_map(|pod| map_object(Role::Routing, view, &pod)).collect()
}
