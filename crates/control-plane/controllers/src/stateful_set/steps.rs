//! Decides the next step for the pods of a StatefulSet: create, replace, scale down or update, in this order.
//!
//! In an ordered set each pod waits for those before it to be available, and what waits ends the step. In a parallel
//! one nothing waits, but for `maxUnavailable` of an update.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSetStatus;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::identity::{self, ordinal, revision_of};
use super::{BURST, Work};
use crate::Error;
use crate::plan::CreateReport;
use crate::pods::{is_finished, phase};
use crate::scaled::scaled;
use crate::view::Found;

/// Whether to continue with the next step.
#[derive(PartialEq, Eq)]
enum Flow {
    On,
    Wait,
}

/// The pods that should run, by their distance from the first ordinal. Of the missing ones it has only the first few hundred,
/// which is as many as a step can create: `spec.replicas` may be two billion.
type Slots<'a> = BTreeMap<usize, Option<&'a Found<Pod>>>;

fn is_going(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

impl Work<'_> {
    /// One step.
    pub fn step(
        &mut self,
        pods: &[Found<Pod>],
        status: &mut StatefulSetStatus,
    ) -> Result<(), Error> {
        let count = usize::try_from(self.replicas()).unwrap_or(0);
        let n_listed = count.min(pods.len() + BURST);
        let mut replicas: Slots<'_> = (0..n_listed).map(|slot| (slot, None)).collect();
        let mut condemned: Vec<(i32, &Found<Pod>)> = Vec::new();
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
        let condemned: Vec<&Found<Pod>> = condemned.into_iter().map(|(_, pod)| pod).collect();

        for (&idx, replica) in &replicas {
            let offset = i32::try_from(idx).unwrap_or(i32::MAX);
            let Some(ordinal) = self.start().checked_add(offset) else {
                break;
            };
            let current = status.current_replicas.unwrap_or(0);
            if self.keep(ordinal, *replica, current)? == Flow::Wait && self.ordered() {
                return Ok(());
            }
        }
        let first_unavailable = self.first_unavailable(&replicas, &condemned);
        if self.scale_down(&condemned, first_unavailable.as_deref())? == Flow::Wait {
            return Ok(());
        }
        if self.rolling() {
            self.roll(&replicas, status);
        }
        Ok(())
    }

    /// Makes or mends one pod that is to run.
    fn keep(
        &mut self,
        ordinal: i32,
        pod: Option<&Found<Pod>>,
        current_replicas: i32,
    ) -> Result<Flow, Error> {
        let Some(pod) = pod else {
            if self.room > 0 && !self.has_stale_claim(ordinal)? && self.make_claims(ordinal)? {
                self.create(ordinal, current_replicas);
            }
            return Ok(Flow::Wait);
        };
        if is_finished(pod) {
            // Also one that succeeded: how a pod ends when its node goes down is up to its containers.
            if !is_going(pod) {
                self.delete(pod);
            }
            return Ok(Flow::Wait);
        }
        if phase(pod) == "Pending" && self.make_claims(ordinal)? {
            self.hand_over_claims(pod)?;
        }
        if self.ordered() && self.is_unavailable(pod) {
            return Ok(Flow::Wait);
        }
        let mut labelled = identity::label(pod, ordinal, &mut self.plan);
        if !self.has_claims(pod) {
            let message = format!(
                "update Pod {} in StatefulSet {} failed error: a pod's volumes cannot be changed",
                pod.name(),
                self.set.name()
            );
            self.plan.warn(&self.set, "FailedUpdate", message);
            return Ok(Flow::Wait);
        }
        if phase(pod) != "Pending" {
            self.hand_over_claims(pod)?;
        }
        if std::mem::take(&mut labelled) {
            self.record_event("update", pod.name());
        }
        Ok(Flow::On)
    }

    /// The pod that may be scaled away though it is not available: it holds nothing up but itself.
    fn first_unavailable(
        &mut self,
        replicas: &Slots<'_>,
        condemned: &[&Found<Pod>],
    ) -> Option<String> {
        for replica in replicas.values() {
            match replica {
                Some(pod) if !self.is_unavailable(pod) => {}
                Some(pod) => return Some(pod.uid().to_owned()),
                None => return Some(String::new()),
            }
        }
        let mut ascending = condemned.iter().rev();
        let found = ascending.find(|pod| self.is_unavailable(pod));
        found.map(|pod| pod.uid().to_owned())
    }

    /// Deletes what is beyond the replicas, the highest ordinal first.
    fn scale_down(
        &mut self,
        condemned: &[&Found<Pod>],
        first_unavailable: Option<&str>,
    ) -> Result<Flow, Error> {
        let mut handed = false;
        for pod in condemned {
            handed |= self.hand_over_claims(pod)?;
        }
        if handed {
            // The pods go only when their claims are known to follow them.
            self.plan.requeue_after_ms(1);
            return Ok(Flow::Wait);
        }
        for pod in condemned {
            if is_going(pod) {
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
        Ok(Flow::On)
    }

    /// Deletes pods of old revisions in descending order of their ordinals: all that are not available, and as many others as
    /// `maxUnavailable` allows.
    fn roll(&mut self, replicas: &Slots<'_>, status: &mut StatefulSetStatus) {
        let strategy = self.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.clone());
        let rolling = rolling.unwrap_or_default();
        let partition = usize::try_from(rolling.partition.unwrap_or(0)).unwrap_or(0);
        let most = rolling.max_unavailable.unwrap_or(IntOrString::Int(1));
        let most = scaled(&most, self.replicas(), false).max(1);
        let update = self.update.name.clone();
        let mut broken: Vec<&Found<Pod>> = Vec::new();
        let mut serving: Vec<&Found<Pod>> = Vec::new();
        // Pods that are not listed are missing.
        let mut unavailable = self.replicas() - i32::try_from(replicas.len()).unwrap_or(i32::MAX);
        for (&idx, replica) in replicas {
            let lacks = replica.is_none_or(|pod| self.is_unavailable(pod));
            unavailable += i32::from(lacks);
            let is_due = |pod: &&Found<Pod>| revision_of(pod) != update && !is_going(pod);
            let due = replica.filter(is_due).filter(|_| idx >= partition);
            let side = if lacks { &mut broken } else { &mut serving };
            side.extend(due);
        }
        let rest = usize::try_from(most - unavailable).unwrap_or(0);
        // Who serves nobody costs nothing, and the update may be the cure.
        let due = broken.into_iter().rev();
        for pod in due.chain(serving.into_iter().rev().take(rest)) {
            self.delete(pod);
            let current = status.current_replicas.unwrap_or(0) - 1;
            status.current_replicas = (current > 0).then_some(current);
        }
    }

    fn create(&mut self, ordinal: i32, current_replicas: i32) {
        let pod = self.new_pod(ordinal, current_replicas);
        let told = |name: &str| format!("create Pod {name} in StatefulSet {}", self.set.name());
        let name = pod.metadata.name.clone().unwrap_or_default();
        let success = format!("{} successful", told("{}"));
        let failure = format!("{} failed error: ", told(&name));
        self.plan
            .create_for_owner(&pod, CreateReport::new(&self.set, &success, &failure));
        self.room -= 1;
    }

    fn delete(&mut self, pod: &Found<Pod>) {
        if self.room == 0 {
            return;
        }
        self.room -= 1;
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
