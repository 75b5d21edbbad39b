//! Makes decisions: takes the most urgent pod first and reserves its resources immediately.

use std::sync::Arc;

use kontiki_apimachinery::volumes::NodeRef;
use kontiki_kinds::resource::devices::entries;

use crate::evaluate::{Reserved, evaluate};
use crate::explain::Failure;
use crate::framework::{Cycle, Event, PEERS};
use crate::labels::Labels;
use crate::pod_info::PodInfo;
use crate::preemption::{Preemption, Preemptor, is_preempted};
use crate::profile::Profile;
use crate::scheduler::Scheduler;

/// A pod by its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRef {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: Arc<str>,
}

/// What to do with one pending pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Bind it. The room is reserved until the bound pod is seen or `bind_failed` is called.
    Bind {
        /// The pod.
        pod: PodRef,
        /// The node's name.
        node: String,
    },
    /// It fits nowhere now.
    Unschedulable {
        /// The pod.
        pod: PodRef,
        /// Why, in words.
        message: String,
        /// The node where room is being made.
        nominated: Option<String>,
        /// Who must leave that node.
        victims: Vec<PodRef>,
    },
}

/// Pods that fit nowhere in one batch: who makes room takes the time of hundreds that fit, and all wait for the batch.
const UNSCHEDULABLE: usize = 20;

/// Where a pod goes, or why it goes nowhere and which nodes its own rules admit.
type Found = Result<usize, (Failure, Vec<u8>)>;

impl Scheduler {
    /// Decides for up to `max` pods, and for fewer if many of them fit nowhere.
    pub fn schedule(&mut self, now_ms: u64, max: usize) -> Vec<Decision> {
        self.queue.tick(now_ms);
        let (mut decisions, mut n_unschedulable) = (Vec::new(), 0);
        while decisions.len() < max
            && n_unschedulable < UNSCHEDULABLE
            && let Some((pod, attempts)) = self.queue.pop()
        {
            let decision = self.schedule_one(pod, attempts, now_ms);
            n_unschedulable += usize::from(matches!(decision, Decision::Unschedulable { .. }));
            decisions.push(decision);
        }
        decisions
    }

    fn schedule_one(&mut self, pod: Arc<PodInfo>, attempts: u32, now_ms: u64) -> Decision {
        let profile = self.profile(&pod).cloned().unwrap_or_default();
        let others = self.others(&pod);
        let kept = self.nominated.get(&pod.uid).map(|(node, _)| node.clone());
        let (failure, eligible) = match self.find(&pod, &profile, &others) {
            Ok(slot) => {
                self.next_start = slot + 1;
                let node = self.cache.table.name(slot).to_owned();
                self.nominated.remove(&pod.uid);
                self.give_up(kept, Some(&node), now_ms);
                self.cache.place(pod.clone(), &node); // Reserve
                self.grant(&pod, slot);
                let pod = pod_ref(&pod);
                return Decision::Bind { pod, node };
            }
            Err(failed) => failed,
        };
        let preemptor = Preemptor {
            pod: &pod,
            profile: &profile,
            eligible: &eligible,
            nominated: &others,
        };
        let n_nodes = self.cache.table.n_present();
        let (nominated, mut victims, why) = self.make_room(&preemptor, &failure);
        self.give_up(kept, nominated.as_ref(), now_ms);
        let mut refused = failure.plugins();
        let has_peers = !(pod.affinity.is_empty() && pod.hard_spread.is_empty());
        if has_peers && refused & Event::PodPlaced.plugins() != 0 {
            refused |= PEERS;
        }
        self.queue.put_back(pod.clone(), attempts, refused, now_ms);
        // Who only waits for volumes has nothing to end: its room is free at once, and this pod looks again.
        victims.retain(|victim| !self.give_way(&victim.uid, now_ms));
        Decision::Unschedulable {
            pod: pod_ref(&pod),
            message: failure.explain(n_nodes, &why),
            nominated,
            victims,
        }
    }

    /// Others may have the room that was kept for a pod on a node, now that it has or waits for another.
    fn give_up(&mut self, kept: Option<String>, node: Option<&String>, now_ms: u64) {
        if kept.is_some() && kept.as_ref() != node {
            self.wake(Event::PodGone, now_ms);
        }
    }

    /// Gives a pod's claims their devices.
    fn grant(&mut self, pod: &PodInfo, slot: usize) {
        if entries(&pod.pod).is_empty() {
            return;
        }
        let (table, empty) = (&self.cache.table, Labels::new());
        let node = NodeRef {
            name: table.name(slot),
            labels: table.labels(slot).unwrap_or(&empty),
        };
        let grants = self.cache.devices.grants(pod, node);
        self.cache.devices.assume(pod, &grants);
        self.grants.insert(pod.uid.clone(), grants);
    }

    /// Pods that wait for room, as far as this one must not take it.
    pub(crate) fn others(&self, pod: &PodInfo) -> Vec<(usize, Arc<PodInfo>)> {
        let others = self.nominated.iter();
        let others = others
            .filter(|(uid, (_, info))| **uid != pod.uid && info.priority >= pod.priority)
            .filter_map(|(_, (node, info))| Some((self.cache.table.find(node)?, info.clone())));
        others.collect()
    }

    fn find(
        &mut self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        others: &[(usize, Arc<PodInfo>)],
    ) -> Found {
        let mut asked = self.cache.prepare(pod);
        let mut class = self.classes.take(&pod.signature);
        class.refresh(&Cycle::new(&self.cache, pod, &asked, profile));
        let mut reserved = Reserved::new();
        if !others.is_empty() {
            let preemptor = Preemptor {
                pod,
                profile,
                eligible: &class.eligible,
                nominated: others,
            };
            let mut slots: Vec<usize> = others.iter().map(|(slot, _)| *slot).collect();
            slots.sort_unstable();
            slots.dedup();
            for slot in slots.into_iter().filter(|slot| class.fits(*slot)) {
                if let Err(why) = preemptor.fits(&mut self.cache, slot) {
                    reserved.push((slot, why));
                }
            }
            asked = self.cache.prepare(pod);
            class.refresh(&Cycle::new(&self.cache, pod, &asked, profile));
        }
        let mut cycle = Cycle::new(&self.cache, pod, &asked, profile);
        let own = self.nominated.get(&pod.uid);
        let own = own.and_then(|(node, _)| self.cache.table.find(node));
        let found = match cycle.begin(&class.eligible) {
            Err(refused) => Err(Failure::Everywhere(refused)),
            // The node where room was made for it comes before all others.
            Ok(()) => match own.filter(|slot| {
                class.fits(*slot)
                    && cycle.filter_cluster(*slot).is_ok()
                    && reserved.iter().all(|(other, _)| other != slot)
            }) {
                Some(slot) => Ok(slot),
                None => {
                    evaluate(&mut cycle, &class, &reserved, self.next_start).map_err(Failure::Each)
                }
            },
        };
        let found = found.map_err(|failure| (failure, class.eligible.clone()));
        if pod.only_on.is_none() {
            self.classes.put(pod.signature.clone(), class);
        }
        found
    }

    /// Finds a node on which pods can be preempted. Returns the node, the victims, and the messages to record.
    fn make_room(
        &mut self,
        preemptor: &Preemptor<'_>,
        failure: &Failure,
    ) -> (Option<String>, Vec<PodRef>, String) {
        let pod = preemptor.pod;
        let policy = pod.spec().and_then(|it| it.preemption_policy.as_deref());
        if policy == Some("Never") {
            let why = "not eligible due to preemptionPolicy=Never.";
            return (None, Vec::new(), why.into());
        }
        if let Some((node, _)) = self.nominated.get(&pod.uid).cloned() {
            let slot = self.cache.table.find(&node);
            let hopeless = |slot: usize| match failure {
                Failure::Everywhere(_) => true,
                Failure::Each(refusals) => {
                    let mut all = refusals.iter();
                    all.any(|(at, (_, why))| at == slot && why.unresolvable)
                }
            };
            let leaving =
                |other: &Arc<PodInfo>| other.priority < pod.priority && is_preempted(other);
            if slot.is_some_and(|slot| !hopeless(slot) && self.cache.pods_on(slot).any(leaving)) {
                let why = "not eligible due to a terminating pod on the nominated node.";
                return (Some(node), Vec::new(), why.into());
            }
            self.nominated.remove(&pod.uid);
        }
        let (cache, start) = (&mut self.cache, self.next_start);
        match preemptor.preempt(cache, &self.budgets, failure, start) {
            Preemption::None(why) => (None, Vec::new(), why),
            Preemption::Nominated { slot, victims } => {
                let node = self.cache.table.name(slot).to_owned();
                // Pods of lower priority that are nominated for the same node have to look for another one.
                let stays = |(other, info): &(String, Arc<PodInfo>)| {
                    *other != node || info.priority >= pod.priority
                };
                self.nominated.retain(|_, it| stays(it));
                let entry = (node.clone(), pod.clone());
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
