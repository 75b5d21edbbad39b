//! Decides the next step for the pods of a StatefulSet: create, replace, scale down or update, in
//! this order.
//!
//! With `OrderedReady`, each pod waits until all earlier ones are available, and waiting ends the
//! reconcile. With `Parallel`, only `maxUnavailable` limits an update.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSetStatus;
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::identity::{self, ordinal, revision_of};
use super::{BURST, Reconciler};
use crate::framework::pods::{is_deleting, is_finished};
use crate::framework::prelude::*;
use crate::workloads::int_or_percent::IntOrPercent;

/// Whether to continue with the next step.
#[derive(PartialEq, Eq)]
enum Flow {
    Continue,
    Wait,
}

/// The pods that should run, by their offset from the first ordinal. Only the first few hundred
/// missing ones are listed, which is as many as one reconcile can create, because `spec.replicas`
/// may be two billion.
type Slots<'a> = BTreeMap<usize, Option<&'a Stored<Pod>>>;

impl Reconciler<'_> {
    pub fn step(
        &mut self,
        pods: &[Stored<Pod>],
        status: &mut StatefulSetStatus,
    ) -> Result<(), Error> {
        let count = usize::try_from(self.replicas()).unwrap_or(0);
        let num_listed = count.min(pods.len() + BURST);
        let mut replicas: Slots<'_> = (0..num_listed).map(|slot| (slot, None)).collect();
        let mut condemned: Vec<(i32, &Stored<Pod>)> = Vec::new();
        for pod in pods {
            let Some(ordinal) = ordinal(pod) else {
                continue;
            };
            let slot = usize::try_from(i64::from(ordinal) - i64::from(self.start())).ok();
            match slot.filter(|slot| *slot < count) {
                Some(slot) => _ = replicas.insert(slot, Some(pod)),
                None => condemned.push((ordinal, pod)),
            }
        }
        condemned.sort_by_key(|(ordinal, _)| std::cmp::Reverse(*ordinal));
        let condemned: Vec<&Stored<Pod>> = condemned.into_iter().map(|(_, pod)| pod).collect();

        for (&idx, replica) in &replicas {
            let offset = i32::try_from(idx).unwrap_or(i32::MAX);
            let Some(ordinal) = self.start().checked_add(offset) else {
                break;
            };
            let current = status.current_replicas.unwrap_or(0);
            if self.ensure_pod(ordinal, *replica, current)? == Flow::Wait && self.ordered() {
                return Ok(());
            }
        }
        let first_unavailable = self.first_unavailable(&replicas, &condemned);
        if self.scale_down(&condemned, first_unavailable.as_deref())? == Flow::Wait {
            return Ok(());
        }
        if self.is_rolling_update() {
            self.roll(&replicas, status)?;
        }
        Ok(())
    }

    /// Creates or repairs the pod of an ordinal that should run.
    fn ensure_pod(
        &mut self,
        ordinal: i32,
        pod: Option<&Stored<Pod>>,
        current_replicas: i32,
    ) -> Result<Flow, Error> {
        let Some(pod) = pod else {
            if self.burst_left > 0
                && !self.has_stale_claim(ordinal)?
                && self.create_claims(ordinal)?
            {
                self.create(ordinal, current_replicas);
            }
            return Ok(Flow::Wait);
        };
        if is_finished(pod) {
            // Succeeded pods are replaced too, because containers may exit with any code when their
            // node shuts down.
            if !is_deleting(pod) {
                self.delete(pod);
            }
            return Ok(Flow::Wait);
        }
        if pod.phase() == PodPhase::Pending && self.create_claims(ordinal)? {
            self.update_claim_owners(pod)?;
        }
        if self.ordered() && self.is_unavailable(pod) {
            return Ok(Flow::Wait);
        }
        let labelled = identity::label(pod, ordinal, &mut self.plan);
        if !self.has_claims(pod) {
            let message = format!(
                "update Pod {} in StatefulSet {} failed error: a pod's volumes cannot be changed",
                pod.name(),
                self.set.name()
            );
            self.plan.warn(&self.set, "FailedUpdate", message);
            return Ok(Flow::Wait);
        }
        if pod.phase() != PodPhase::Pending {
            self.update_claim_owners(pod)?;
        }
        if labelled {
            self.record_event("update", pod.name());
        }
        Ok(Flow::Continue)
    }

    /// The UID of the first unavailable pod, which may be scaled down despite being unavailable.
    /// Empty if that pod is missing.
    fn first_unavailable(
        &mut self,
        replicas: &Slots<'_>,
        condemned: &[&Stored<Pod>],
    ) -> Option<String> {
        for replica in replicas.values() {
            match replica {
                Some(pod) if !self.is_unavailable(pod) => {}
                Some(pod) => return Some(pod.uid().to_owned()),
                None => return Some(String::new()),
            }
        }
        let mut ascending = condemned.iter().rev();
        ascending.find(|pod| self.is_unavailable(pod)).map(|pod| pod.uid().to_owned())
    }

    /// Deletes the pods beyond `spec.replicas`, highest ordinal first.
    fn scale_down(
        &mut self,
        condemned: &[&Stored<Pod>],
        first_unavailable: Option<&str>,
    ) -> Result<Flow, Error> {
        let mut changed = false;
        for pod in condemned {
            changed |= self.update_claim_owners(pod)?;
        }
        if changed {
            // The pods are only deleted after their claims' owner references have been stored.
            self.plan.requeue_after_ms(1);
            return Ok(Flow::Wait);
        }
        for pod in condemned {
            if is_deleting(pod) {
                if self.ordered() {
                    return Ok(Flow::Wait);
                }
                continue;
            }
            if self.ordered() && first_unavailable != Some(pod.uid()) && !self.is_available(pod) {
                return Ok(Flow::Wait);
            }
            self.delete(pod);
            if self.ordered() {
                return Ok(Flow::Wait);
            }
        }
        Ok(Flow::Continue)
    }

    /// Deletes pods of old revisions in descending order of their ordinals: all that are not
    /// available, and as many others as `maxUnavailable` allows.
    fn roll(&mut self, replicas: &Slots<'_>, status: &mut StatefulSetStatus) -> Result<(), Error> {
        let strategy = self.spec.update_strategy.as_ref();
        let rolling =
            strategy.and_then(|strategy| strategy.rolling_update.clone()).unwrap_or_default();
        let partition = usize::try_from(rolling.partition.unwrap_or(0)).unwrap_or(0);
        let max_unavailable =
            IntOrPercent::parse(rolling.max_unavailable.as_ref(), IntOrPercent::Int(1))?
                .scaled(self.replicas(), false)
                .max(1);
        let update = self.update.name.clone();
        let mut broken: Vec<&Stored<Pod>> = Vec::new();
        let mut serving: Vec<&Stored<Pod>> = Vec::new();
        // Pods that are not listed are missing.
        let mut unavailable = self.replicas() - i32::try_from(replicas.len()).unwrap_or(i32::MAX);
        for (&idx, replica) in replicas {
            let is_unavailable = replica.is_none_or(|pod| self.is_unavailable(pod));
            unavailable += i32::from(is_unavailable);
            let is_due = |pod: &&Stored<Pod>| revision_of(pod) != update && !is_deleting(pod);
            if idx >= partition {
                let side = if is_unavailable { &mut broken } else { &mut serving };
                side.extend(replica.filter(is_due));
            }
        }
        let budget = usize::try_from(max_unavailable - unavailable).unwrap_or(0);
        // Replacing an unavailable pod costs no availability, and the update may fix it.
        let due = broken.into_iter().rev();
        for pod in due.chain(serving.into_iter().rev().take(budget)) {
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

    fn delete(&mut self, pod: &Stored<Pod>) {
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
