//! Keeps a rollout from deleting old pods before the new pods receive traffic.
//!
//! A plan is the set of writes that one reconcile produces. A plan that deletes pods waits until
//! the Services of those pods have been reconciled once more. The replacement pods are then in the
//! EndpointSlices before any old pod is told to stop. A failed reconcile also ends the wait, so
//! that a rejected EndpointSlice does not block rollouts forever.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;

use kontiki_base::resources::PODS;
use kontiki_controllers::{Plan, View, Write, routing_keys};
use tokio::sync::oneshot::{self, Receiver, Sender};

use super::WorkItem;
use super::pipeline::Priority;

/// The plans that are waiting, grouped by the work item whose reconcile they wait for. Dropping a
/// sender wakes the plan that holds the matching receiver.
#[derive(Default)]
pub(super) struct Barriers {
    queued: HashMap<WorkItem, Vec<Sender<Infallible>>>,
    processing: HashMap<WorkItem, Vec<Sender<Infallible>>>,
}

impl Barriers {
    /// Returns a receiver that completes when the next reconcile of `item` has ended. A reconcile
    /// that is already running does not count, because it uses an older snapshot.
    pub(super) fn after_next(&mut self, item: WorkItem) -> Receiver<Infallible> {
        let (sender, receiver) = oneshot::channel();
        self.queued.entry(item).or_default().push(sender);
        receiver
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
    if Priority::of(item) == Priority::Routing {
        return BTreeSet::new();
    }
    let deleted = plan.writes.iter().filter_map(|write| match write {
        Write::Delete { key, .. } if key.resource == PODS => view.snapshot.get(key),
        _ => None,
    });
    deleted.filter(|pod| !pod.header.deleting).flat_map(|pod| routing_keys(view, &pod)).collect()
}
