//! Sends the controllers' writes to the replicated store as Raft proposals. The writes of one
//! reconcile are called a plan, and one proposal can bundle several plans. When the results arrive,
//! the work item of each plan is marked as done or as failed.

use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_controllers::CONTROLLERS;
use kontiki_replication::{ProposeError, ReplicatedStore};
use kontiki_state::{Op, OpResult, Proposal};

use super::bundle::{Bundle, PlanOps};
use super::{Loop, Prepared};
use crate::Ended;

/// The results of a proposal, and the plans that it contained.
pub(super) struct Outcome {
    members: Vec<PlanOps>,
    ops: Vec<OpKind>,
    results: Result<Vec<OpResult>, ProposeError>,
}

/// The part of an operation that is needed to interpret its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpKind {
    Delete,
    Other,
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    pub(super) fn add_to_bundle(
        &mut self,
        prepared: Prepared,
        bundles: &mut [Bundle; 2],
        now: Duration,
    ) {
        let item = prepared.item;
        let mut committed = prepared.committed;
        let component = CONTROLLERS[item.0].name();
        // A rejected create is reported by an Event. Log the other rejections, which would go
        // unnoticed otherwise.
        if let Some(status) = committed.rejections.first()
            && committed.failure_events.is_empty()
        {
            tracing::warn!(controller = component, key = ?item.1, error = status.message, "a controller's write was rejected and will be retried");
        }
        std::mem::take(&mut committed.failure_events)
            .into_iter()
            .for_each(|event| self.events.record(component, event));
        if committed.ops.is_empty() {
            self.finish(&item, committed.rejections.is_empty(), now);
            return;
        }
        let atomic = prepared.atomic || committed.charges_quotas;
        let bundle = &mut bundles[usize::from(!prepared.is_urgent)];
        if atomic {
            let mut own_bundle = Bundle::new(bundle.lane);
            own_bundle.push(item, committed);
            self.propose(own_bundle, true);
            return;
        }
        if !bundle.has_room(&committed) {
            let full = std::mem::replace(bundle, Bundle::new(bundle.lane));
            self.propose(full, false);
        }
        bundles[usize::from(!prepared.is_urgent)].push(item, committed);
    }

    pub(super) fn propose(&mut self, bundle: Bundle, atomic: bool) {
        if bundle.members.is_empty() {
            return;
        }
        let kind = |op: &Op| match op {
            Op::Delete { .. } => OpKind::Delete,
            _ => OpKind::Other,
        };
        let ops = bundle.ops.iter().map(kind).collect();
        let proposal =
            if atomic { Proposal::transaction(bundle.ops) } else { Proposal::batch(bundle.ops) };
        let backend = self.backend.clone();
        let lane = bundle.lane;
        let members = bundle.members;
        self.pipeline.in_flight.push(Box::pin(async move {
            Outcome { members, ops, results: backend.propose(proposal, lane).await }
        }));
    }

    pub(super) fn handle_results(&mut self, outcome: Outcome) -> Option<Ended> {
        let now = self.options.clock.monotonic();
        let results = match outcome.results {
            Ok(results) => results,
            Err(error) => {
                tracing::debug!(%error, "failed to commit the controllers' writes. They will be retried.");
                for plan_ops in outcome.members {
                    self.finish(&plan_ops.item, false, now);
                }
                return None;
            }
        };
        if results.iter().any(|result| matches!(result, OpResult::Fenced { .. })) {
            METRICS.fenced_total.inc();
            return Some(Ended::Fenced);
        }
        for plan_ops in outcome.members {
            let succeeded = |idx: usize| match results.get(idx) {
                Some(OpResult::Done { .. }) => true,
                Some(OpResult::NotFound) => outcome.ops[idx] == OpKind::Delete,
                _ => false,
            };
            let component = CONTROLLERS[plan_ops.item.0].name();
            let all_succeeded = !plan_ops.has_rejections && plan_ops.ops.clone().all(succeeded);
            for (idx, event) in plan_ops.success_events {
                if succeeded(plan_ops.ops.start + idx) {
                    self.events.record(component, event);
                }
            }
            self.finish(&plan_ops.item, all_succeeded, now);
            if all_succeeded && plan_ops.is_truncated {
                self.enqueue(plan_ops.item);
            }
        }
        None
    }
}
