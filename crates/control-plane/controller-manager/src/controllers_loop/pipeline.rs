//! Tracks the controllers' work on its way to the store. A work item waits in a queue, and is then
//! reconciled into a plan, which is a set of writes. The plan passes admission, and is finally sent
//! to the replicated store in a Raft proposal.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::{BATCH_SIZE, Outcome, Prepared, WorkItem};
use crate::queue::{MAX_BLOCKED_PER_NAMESPACE, WorkQueue};

/// The maximum number of proposals in flight.
pub(super) const MAX_IN_FLIGHT: usize = 4;
/// The maximum number of plans that wait for admission, which may call slow webhooks. A single
/// namespace can use at most half of these places, because it exceeds `MAX_BLOCKED_PER_NAMESPACE`
/// by at most one batch.
pub(super) const MAX_ADMITTING: usize = 2 * (MAX_BLOCKED_PER_NAMESPACE + BATCH_SIZE);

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
    pub(super) fn new(name: &str) -> Self {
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

    /// Waits until a plan has been admitted or a proposal has finished. Returns the outcome if a
    /// proposal has finished. This method is cancel safe.
    pub(super) async fn advance(&mut self) -> Option<Outcome> {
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
