//! Decides the next step for the pods of a StatefulSet: create, replace, scale down or update, in
//! this order.
//!
//! With `OrderedReady`, each pod waits until all earlier ones are available, and waiting ends the
//! reconcile. With `Parallel`, only `maxUnavailable` limits an update.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeInclusive};

use k8s_openapi::api::apps::v1::StatefulSetStatus;
use kontiki_apimachinery::pod::PodPhase;

use super::claims::Membership;
use super::summary::Member;
use super::{BURST, Reconciler, identity};
use crate::framework::prelude::*;
use crate::framework::ranges::Ranges;
use crate::workloads::int_or_percent::IntOrPercent;

/// Whether to continue with the next step.
#[derive(PartialEq, Eq)]
enum Flow {
    Continue,
    Wait,
}

type Ordinals = (Bound<i32>, Bound<i32>);

impl<'a> Reconciler<'a> {
    pub fn step(&mut self, status: &mut StatefulSetStatus) -> Result<(), Error> {
        let current = status.current_replicas.unwrap_or(0);
        for ordinal in self.unsettled() {
            if self.ensure_pod(ordinal, current)? == Flow::Wait && self.ordered() {
                return Ok(());
            }
        }
        if self.scale_down()? == Flow::Wait {
            return Ok(());
        }
        if self.is_rolling_update() {
            self.roll(status)?;
        }
        Ok(())
    }

    /// The ordinals that should run. `None` if there are none.
    fn wanted(&self) -> Option<RangeInclusive<i32>> {
        let last = self.start().saturating_add(self.replicas() - 1);
        (self.replicas() > 0).then(|| self.start()..=last)
    }

    /// The ordinals below and above the wanted ones.
    fn condemned_ordinals(&self) -> [Ordinals; 2] {
        let above = match self.wanted() {
            Some(wanted) => Bound::Excluded(*wanted.end()),
            None => Bound::Included(self.start()),
        };
        [(Bound::Unbounded, Bound::Excluded(self.start())), (above, Bound::Unbounded)]
    }

    /// The pods that should not run, in ascending order.
    fn condemned(&self) -> impl DoubleEndedIterator<Item = &'a Member> + use<'a> {
        let pods = self.pods;
        self.condemned_ordinals().into_iter().flat_map(move |range| pods.within(range))
    }

    /// The wanted ordinals for which `ensure_pod` has something to do or to wait for. Only as many
    /// missing ones are listed as one reconcile can create, because `spec.replicas` may be two
    /// billion.
    fn unsettled(&self) -> BTreeSet<i32> {
        let Some(wanted) = self.wanted() else {
            return BTreeSet::new();
        };
        let n_missing = if self.ordered() { 1 } else { BURST };
        let missing = self.pods.present.absent_from(self.start()).take(n_missing);
        let mut ordinals: BTreeSet<i32> = missing.collect();
        ordinals.extend(self.pods.to_repair.range(wanted.clone()));
        if self.ordered() {
            ordinals.extend(self.pods.unavailable.first_from(self.start()));
        }
        ordinals.retain(|ordinal| wanted.contains(ordinal));
        ordinals
    }

    /// Creates or repairs the pod of an ordinal that should run.
    fn ensure_pod(&mut self, ordinal: i32, current_replicas: i32) -> Result<Flow, Error> {
        let Some(pod) = self.pods.at(ordinal) else {
            if self.burst_left > 0
                && !self.has_stale_claim(ordinal)?
                && self.create_claims(ordinal)?
            {
                self.create(ordinal, current_replicas);
            }
            return Ok(Flow::Wait);
        };
        if pod.phase.is_terminal() {
            // Succeeded pods are replaced too, because containers may exit with any code when their
            // node shuts down.
            if !pod.is_deleting {
                self.delete(pod);
            }
            return Ok(Flow::Wait);
        }
        if pod.phase == PodPhase::Pending && self.create_claims(ordinal)? {
            self.update_claim_owners(pod, Membership::Wanted)?;
        }
        if self.ordered() && pod.is_unavailable() {
            return Ok(Flow::Wait);
        }
        let labelled = identity::label(&pod.object, ordinal, &mut self.plan);
        if !pod.has_claims {
            let message = format!(
                "update Pod {} in StatefulSet {} failed error: a pod's volumes cannot be changed",
                pod.name(),
                self.set.name()
            );
            self.plan.warn(&self.set, "FailedUpdate", message);
            return Ok(Flow::Wait);
        }
        if pod.phase != PodPhase::Pending {
            self.update_claim_owners(pod, Membership::Wanted)?;
        }
        if labelled {
            self.record_event("update", pod.name());
        }
        Ok(Flow::Continue)
    }

    /// Deletes the pods beyond `spec.replicas`, highest ordinal first.
    fn scale_down(&mut self) -> Result<Flow, Error> {
        let pods = self.pods;
        let ranges = self.condemned_ordinals().into_iter();
        let to_hand_over = ranges.flat_map(|range| pods.to_hand_over.range(range)).rev();
        let mut changed = false;
        for pod in to_hand_over.take(BURST).flat_map(|ordinal| pods.within(*ordinal..=*ordinal)) {
            changed |= self.update_claim_owners(pod, Membership::Condemned)?;
        }
        if changed {
            // The pods are only deleted after their claims' owner references have been stored.
            self.plan.requeue_after_ms(1);
            return Ok(Flow::Wait);
        }
        let mut descending = self.condemned().rev();
        if !self.ordered() {
            for pod in descending.filter(|pod| !pod.is_deleting).take(self.burst_left) {
                self.delete(pod);
            }
            return Ok(Flow::Continue);
        }
        let Some(last) = descending.next() else {
            return Ok(Flow::Continue);
        };
        // An unavailable pod is only deleted if it is the first such pod. All wanted pods are
        // available here, or the reconcile would have ended.
        let is_first_unavailable = || pods.unavailable.first_from(0) == Some(last.ordinal);
        if !last.is_deleting && (last.is_available || is_first_unavailable()) {
            self.delete(last);
        }
        Ok(Flow::Wait)
    }

    /// Deletes pods of old revisions in descending order of their ordinals: all that are not
    /// available, and as many others as `maxUnavailable` allows.
    fn roll(&mut self, status: &mut StatefulSetStatus) -> Result<(), Error> {
        let strategy = self.spec.update_strategy.as_ref();
        let rolling =
            strategy.and_then(|strategy| strategy.rolling_update.clone()).unwrap_or_default();
        let partition = rolling.partition.unwrap_or(0).max(0);
        let max_unavailable =
            IntOrPercent::parse(rolling.max_unavailable.as_ref(), IntOrPercent::Int(1))?
                .scaled(self.replicas(), false)
                .max(1);
        let first_due = self.start().checked_add(partition);
        let (Some(wanted), Some(first_due)) = (self.wanted(), first_due) else {
            return Ok(());
        };
        let pods = self.pods;
        let due = first_due..=*wanted.end();
        if due.is_empty() || pods.outdated_broken.is_empty() && pods.outdated_serving.is_empty() {
            return Ok(());
        }
        let mut slots = Ranges::default();
        slots.insert_range(*wanted.start(), *wanted.end());
        let n_serving = slots.count_common(&pods.present) - slots.count_common(&pods.unavailable);
        let n_unavailable = self.replicas() - n_serving as i32;
        let budget = usize::try_from(max_unavailable - n_unavailable).unwrap_or(0);
        // Replacing an unavailable pod costs no availability, and the update may fix it.
        let broken = pods.outdated_broken.range(due.clone()).rev();
        let serving = pods.outdated_serving.range(due).rev().take(budget);
        let ordinals = broken.chain(serving).take(self.burst_left);
        for pod in ordinals.filter_map(|ordinal| pods.at(*ordinal)) {
            self.delete(pod);
            let current = status.current_replicas.unwrap_or(0) - 1;
            status.current_replicas = (current > 0).then_some(current);
        }
        Ok(())
    }

    fn create(&mut self, ordinal: i32, current_replicas: i32) {
        let pod = self.new_pod(ordinal, current_replicas);
        let description =
            |name: &str| format!("create Pod {name} in StatefulSet {}", self.set.name());
        let name = pod.metadata.name.clone().unwrap_or_default();
        let success = format!("{} successful", description("{}"));
        let failure = format!("{} failed error: ", description(&name));
        self.plan.create_for_owner(&pod, CreateReport::new(&self.set, &success, &failure));
        self.burst_left -= 1;
    }

    fn delete(&mut self, pod: &Member) {
        if self.burst_left == 0 {
            return;
        }
        self.burst_left -= 1;
        self.plan.delete(&pod.object);
        self.record_event("delete", pod.name());
    }

    fn record_event(&mut self, verb: &str, name: &str) {
        let set = self.set.name();
        let message = format!("{verb} Pod {name} in StatefulSet {set} successful");
        let reason = match verb {
            "delete" => "SuccessfulDelete",
            _ => "SuccessfulUpdate",
        };
        self.plan.event(&self.set, reason, message);
    }
}
