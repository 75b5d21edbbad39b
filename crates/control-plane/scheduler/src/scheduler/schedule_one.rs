//! The scheduling cycle: pops the pod with the highest priority, picks a node or preempts, and
//! assumes the pod at once.

use std::sync::Arc;

use kontiki_apimachinery::devices::pod_claims;

use crate::framework::evaluate::{NominatedRejections, evaluate};
use crate::framework::fit_error::FitError;
use crate::framework::profile::Profile;
use crate::framework::runtime::DEPENDS_ON_PEERS;
use crate::framework::{ClusterEvent, CycleState};
use crate::pod_info::{DecodedPod, PodInfo};
use crate::preemption::{Preemption, Preemptor, is_preempted};
use crate::scheduler::Scheduler;

/// Identifies a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: Arc<str>,
}

/// What to do with one pending pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Bind the pod. Its resources stay reserved until the bound pod is observed or `bind_failed`
    /// is called.
    Bind { pod: PodRef, node: String },
    /// The pod currently fits on no node.
    Unschedulable {
        pod: PodRef,
        reason: FailureReason,
        /// The message of the FailedScheduling event.
        message: String,
        /// The node on which preemption frees resources for the pod.
        nominated: Option<String>,
        /// The pods to evict from the nominated node.
        victims: Vec<PodRef>,
    },
}

/// The reason in the condition `PodScheduled` of a pod that was not scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureReason {
    /// No node fits. Autoscalers add nodes for such pods.
    Unschedulable,
    /// A plugin has failed, for example because a device selector cannot be evaluated.
    SchedulerError,
}

impl FailureReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unschedulable => "Unschedulable",
            Self::SchedulerError => "SchedulerError",
        }
    }
}

/// Maximum number of unschedulable pods per batch. One preemption costs as much as hundreds of
/// bindings, and delays them all.
const MAX_UNSCHEDULABLE_PER_BATCH: usize = 20;

/// The selected slot, or the failure and the pod's eligibility bits per slot.
type NodeSelection = Result<usize, (FitError, Vec<u8>)>;

impl Scheduler {
    /// Makes up to `max` decisions, and stops early if many pods are unschedulable.
    pub fn schedule(&mut self, now_ms: u64, max: usize) -> Vec<Decision> {
        self.queue.flush(now_ms);
        let mut decisions = Vec::new();
        let mut n_unschedulable = 0;
        while decisions.len() < max
            && n_unschedulable < MAX_UNSCHEDULABLE_PER_BATCH
            && let Some((info, attempts)) = self.queue.pop()
        {
            // A pod that cannot be decoded returns to the queue with its next change.
            let Some(pod) = info.read() else {
                self.drop_nomination(&info.uid, now_ms);
                continue;
            };
            let decision = self.schedule_one(DecodedPod { pod, info }, attempts, now_ms);
            n_unschedulable += usize::from(matches!(decision, Decision::Unschedulable { .. }));
            decisions.push(decision);
        }
        decisions
    }

    fn schedule_one(&mut self, pod: DecodedPod, attempts: u32, now_ms: u64) -> Decision {
        let profile = self.profile(&pod).cloned().unwrap_or_default();
        let nominees = self.competing_nominees(&pod);
        let old_nomination = self.nominated.get(&pod.uid).map(|(node, _)| node.clone());
        let (failure, eligible) = match self.select_node(&pod, &profile, &nominees) {
            Ok(slot) => {
                self.next_start = slot + 1;
                let node = self.cache.table.name(slot).to_owned();
                self.nominated.remove(&pod.uid);
                self.release_nomination(old_nomination, Some(&node), now_ms);
                self.cache.add_pod(pod.info.clone(), &node); // Reserve
                self.allocate_devices(&pod, slot);
                let pod = pod_ref(&pod);
                return Decision::Bind { pod, node };
            }
            Err(failed) => failed,
        };
        let preemptor =
            Preemptor { pod: &pod, profile: &profile, eligible: &eligible, nominated: &nominees };
        let n_nodes = self.cache.table.n_present();
        let (nominated, mut victims, reason) = self.try_preemption(&preemptor, &failure);
        self.release_nomination(old_nomination, nominated.as_ref(), now_ms);
        let mut rejected_by = failure.plugins();
        let has_peers = !(pod.affinity.is_empty() && pod.hard_spread.is_empty());
        if has_peers && rejected_by & ClusterEvent::PodAssigned.plugins() != 0 {
            rejected_by |= DEPENDS_ON_PEERS;
        }
        self.queue.add_unschedulable(pod.info.clone(), attempts, rejected_by, now_ms);
        // A victim that still waits for its volumes is not bound yet: releasing it frees its
        // resources at once.
        victims.retain(|victim| !self.release_if_waiting(&victim.uid, now_ms));
        Decision::Unschedulable {
            pod: pod_ref(&pod),
            reason: match failure {
                FitError::PreFilter(_) | FitError::Filter(_) => FailureReason::Unschedulable,
                FitError::Plugin(..) => FailureReason::SchedulerError,
            },
            message: failure.explain(n_nodes, &reason),
            nominated,
            victims,
        }
    }

    /// Requeues other pods if a pod no longer holds the node that it was nominated for.
    fn release_nomination(&mut self, old: Option<String>, new: Option<&String>, now_ms: u64) {
        if old.is_some() && old.as_ref() != new {
            self.requeue(ClusterEvent::PodReleased, now_ms);
        }
    }

    /// Allocates devices for a pod's ResourceClaims, and assumes the allocations.
    fn allocate_devices(&mut self, pod: &DecodedPod, slot: usize) {
        let extended = self.cache.extended_claim(pod, slot);
        if pod_claims(&pod.pod).is_empty() && extended.is_none() {
            return;
        }
        let node = self.cache.table.node_ref(slot);
        let claim_updates = self.cache.devices.claim_updates(pod, node, extended);
        self.cache.devices.assume(pod, &claim_updates);
        self.claim_updates.insert(pod.uid.clone(), claim_updates);
    }

    /// The other nominated pods of equal or higher priority, with their slots. `pod` must leave
    /// room for them.
    pub(crate) fn competing_nominees(&self, pod: &PodInfo) -> Vec<(usize, Arc<PodInfo>)> {
        self.nominated
            .iter()
            .filter(|(uid, (_, info))| **uid != pod.uid && info.priority >= pod.priority)
            .filter_map(|(_, (node, info))| Some((self.cache.table.find(node)?, info.clone())))
            .collect()
    }

    fn select_node(
        &mut self,
        pod: &DecodedPod,
        profile: &Profile,
        nominees: &[(usize, Arc<PodInfo>)],
    ) -> NodeSelection {
        let mut lookups = self.cache.prepare(pod);
        let mut class = self.classes.take(&pod.signature);
        class.refresh(&CycleState::new(&self.cache, pod, &lookups, profile));
        let mut reserved = NominatedRejections::new();
        if !nominees.is_empty() {
            let preemptor =
                Preemptor { pod, profile, eligible: &class.eligible, nominated: nominees };
            let mut slots: Vec<usize> = nominees.iter().map(|(slot, _)| *slot).collect();
            slots.sort_unstable();
            slots.dedup();
            for slot in slots.into_iter().filter(|slot| class.fits(*slot)) {
                if let Err(reason) = preemptor.fits(&mut self.cache, slot) {
                    reserved.push((slot, reason));
                }
            }
            lookups = self.cache.prepare(pod);
            class.refresh(&CycleState::new(&self.cache, pod, &lookups, profile));
        }
        let mut cycle = CycleState::new(&self.cache, pod, &lookups, profile);
        let nomination = self.nominated.get(&pod.uid);
        let nominated_slot = nomination.and_then(|(node, _)| self.cache.table.find(node));
        let selection = match cycle.run_pre_filters(&class.eligible) {
            Err(rejection) => Err(FitError::PreFilter(rejection)),
            // The pod's nominated node is tried first.
            Ok(()) => match nominated_slot.filter(|slot| {
                class.fits(*slot)
                    && cycle.run_cluster_filters(*slot).is_ok()
                    && reserved.iter().all(|(other, _)| other != slot)
            }) {
                Some(slot) => Ok(slot),
                None => match cycle.find_error(&class, self.next_start) {
                    Some((plugin, error)) => Err(FitError::Plugin(plugin, error)),
                    None => evaluate(&mut cycle, &class, &reserved, self.next_start)
                        .map_err(FitError::Filter),
                },
            },
        };
        let selection = selection.map_err(|failure| (failure, class.eligible.clone()));
        if pod.node_names.is_none() {
            self.classes.put(pod.signature.clone(), class);
        }
        selection
    }

    /// Runs preemption. Returns the nominated node, the victims, and the reason if preemption is
    /// not possible.
    fn try_preemption(
        &mut self,
        preemptor: &Preemptor<'_>,
        failure: &FitError,
    ) -> (Option<String>, Vec<PodRef>, String) {
        let pod = preemptor.pod;
        if let FitError::Plugin(..) = failure {
            self.nominated.remove(&pod.uid);
            return (None, Vec::new(), String::new());
        }
        let policy = pod.spec().and_then(|it| it.preemption_policy.as_deref());
        if policy == Some("Never") {
            let reason = "not eligible due to preemptionPolicy=Never.";
            return (None, Vec::new(), reason.into());
        }
        if let Some((node, _)) = self.nominated.get(&pod.uid).cloned() {
            let slot = self.cache.table.find(&node);
            let is_unresolvable = |slot: usize| match failure {
                FitError::PreFilter(_) | FitError::Plugin(..) => true,
                FitError::Filter(rejections) => {
                    rejections.iter().any(|(other, (_, it))| other == slot && it.unresolvable)
                }
            };
            let is_terminating_victim =
                |other: &Arc<PodInfo>| other.priority < pod.priority && is_preempted(other);
            if slot.is_some_and(|slot| {
                !is_unresolvable(slot) && self.cache.pods_on(slot).any(is_terminating_victim)
            }) {
                let reason = "not eligible due to a terminating pod on the nominated node.";
                return (Some(node), Vec::new(), reason.into());
            }
            self.nominated.remove(&pod.uid);
        }
        let cache = &mut self.cache;
        let start = self.next_start;
        match preemptor.preempt(cache, &self.budgets, failure, start) {
            Preemption::None(reason) => (None, Vec::new(), reason),
            Preemption::Nominated { slot, victims } => {
                let node = self.cache.table.name(slot).to_owned();
                // Pods of lower priority that are nominated for the same node have to look for
                // another one.
                let keeps_nomination = |(other, info): &(String, Arc<PodInfo>)| {
                    *other != node || info.priority >= pod.priority
                };
                self.nominated.retain(|_, it| keeps_nomination(it));
                let entry = (node.clone(), pod.info.clone());
                self.nominated.insert(pod.uid.clone(), entry);
                let victims = victims.iter().map(|victim| pod_ref(victim)).collect();
                (Some(node), victims, String::new())
            }
        }
    }
}

pub(crate) fn pod_ref(info: &PodInfo) -> PodRef {
    PodRef {
        namespace: info.namespace().to_owned(),
        name: info.name().to_owned(),
        uid: info.uid.clone(),
    }
}
