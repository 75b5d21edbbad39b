//! Tracks the controllers' work on its way to the store. A work item waits in a queue, and is then
//! reconciled into a plan, which is a set of writes. The plan passes admission, and is finally sent
//! to the replicated store in a Raft proposal.
//!
//! Each priority has its own pipeline of these stages, so that the controllers that route traffic
//! never wait behind rollouts.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kontiki_controllers::CONTROLLERS;

use super::{BATCH_SIZE, Outcome, Prepared, WorkItem};
use crate::queue::{MAX_BLOCKED_PER_NAMESPACE, WorkQueue};

/// The maximum number of proposals in flight.
const MAX_IN_FLIGHT: usize = 4;
/// The maximum number of plans that wait for admission, which may call slow webhooks. A single
/// namespace can use at most half of these places, because it exceeds `MAX_BLOCKED_PER_NAMESPACE`
/// by at most one batch.
pub(super) const MAX_ADMITTING: usize = 2 * (MAX_BLOCKED_PER_NAMESPACE + BATCH_SIZE);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Routing,
    Normal,
}

impl Priority {
    pub(super) fn of(item: &WorkItem) -> Self {
        if CONTROLLERS[item.0].routes_traffic() { Self::Routing } else { Self::Normal }
    }
}

pub(super) struct Pipeline {
    pub(super) queue: WorkQueue<WorkItem>,
    /// The plans that are waiting for a webhook. A plan that deletes pods also waits here until the
    /// Services of those pods have been reconciled (see `barriers`).
    pub(super) admitting: FuturesUnordered<BoxFuture<'static, Prepared>>,
    /// The plans that have finished waiting, but have not been proposed yet.
    pub(super) admitted: VecDeque<Prepared>,
    pub(super) in_flight: FuturesUnordered<BoxFuture<'static, Outcome>>,
}

impl Pipeline {
    fn new(name: &str) -> Self {
        Self {
            queue: WorkQueue::new(name),
            admitting: FuturesUnordered::new(),
            admitted: VecDeque::new(),
            in_flight: FuturesUnordered::new(),
        }
    }

    pub(super) fn can_propose(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT
    }

    pub(super) fn can_reconcile(&self) -> bool {
        self.can_propose()
            && self.admitting.len() + self.admitted.len() < MAX_ADMITTING
            && self.queue.has_ready()
    }

    pub(super) fn can_proceed(&self) -> bool {
        self.can_reconcile() || (self.can_propose() && !self.admitted.is_empty())
    }

    async fn advance(&mut self) -> Option<Outcome> {
        tokio::select! {
            biased;
            Some(outcome) = self.in_flight.next() => Some(outcome),
            Some(prepared) = self.admitting.next() => {
                self.admitted.push_back(prepared);
                None
            }
            else => std::future::pending().await,
        }
    }
}

/// One pipeline for each priority.
pub(super) struct Pipelines(pub(super) [Pipeline; 2]);

impl Pipelines {
    pub(super) fn new() -> Self {
        Self(["routing", "controllers"].map(Pipeline::new))
    }

    pub(super) fn queue_of(&mut self, item: &WorkItem) -> &mut WorkQueue<WorkItem> {
        &mut self[Priority::of(item)].queue
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = &WorkQueue<WorkItem>> {
        self.0.iter().map(|it| &it.queue)
    }

    /// Waits until a plan has been admitted or a proposal has finished. Returns the outcome if a
    /// proposal has finished. This method is cancel safe.
    pub(super) async fn advance(&mut self) -> Option<Outcome> {
        let [routing, normal] = &mut self.0;
        tokio::select! {
            biased;
            outcome = routing.advance() => outcome,
            outcome = normal.advance() => outcome,
        }
    }
}

impl Index<Priority> for Pipelines {
    type Output = Pipeline;

    fn index(&self, priority: Priority) -> &Pipeline {
        &self.0[priority as usize]
    }
}

impl IndexMut<Priority> for Pipelines {
    fn index_mut(&mut self, priority: Priority) -> &mut Pipeline {
        &mut self.0[priority as usize]
    }
}
