//! Finds the node on which a pod can be scheduled by evicting pods of lower priority with the least
//! harm.
//!
//! Candidates are ranked as upstream does: by fewest violated disruption budgets, lowest priority
//! of the highest victim, lowest sum of priorities, fewest victims, and latest start time of the
//! highest-priority victims.

pub(crate) mod budgets;

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::cache::Cache;
use crate::framework::fit_error::{FitError, message};
use crate::framework::profile::Profile;
use crate::framework::{CycleState, Rejection};
use crate::pod_info::{DecodedPod, PodInfo};
use crate::preemption::budgets::Budgets;

/// The search stops after finding candidates on a tenth of the nodes where preemption may help, but
/// not before this many.
const MIN_CANDIDATES: usize = 100;

const UNHELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

#[derive(Debug)]
pub enum Preemption {
    /// Evicting the victims makes the pod fit on the node in `slot`.
    Nominated {
        slot: usize,
        /// Ordered from the most to the least important.
        victims: Vec<Arc<PodInfo>>,
    },
    /// Preemption does not help. The text follows `preemption: ` in the event.
    None(String),
}

/// A pending pod, with everything needed to run its filters on single nodes.
pub struct Preemptor<'a> {
    pub pod: &'a DecodedPod,
    pub profile: &'a Profile,
    /// Per slot: the bits `MATCHES_NODE_AFFINITY` and `TOLERATES_TAINTS`.
    pub eligible: &'a [u8],
    /// Other nominated pods of equal or higher priority, with their slots.
    pub nominated: &'a [(usize, Arc<PodInfo>)],
}

impl Preemptor<'_> {
    /// Runs all filters on one node, both with and without the pods that are nominated for it.
    pub fn fits(&self, cache: &mut Cache, slot: usize) -> Result<(), (usize, Rejection)> {
        let nominated: Vec<&Arc<PodInfo>> = self
            .nominated
            .iter()
            .filter(|(nominated_slot, _)| *nominated_slot == slot)
            .map(|(_, pod)| pod)
            .collect();
        if !nominated.is_empty() {
            let name = cache.table.name(slot).to_owned();
            for pod in &nominated {
                cache.add_pod((*pod).clone(), &name);
            }
            let fits = self.run_filters(cache, slot);
            for pod in &nominated {
                cache.remove_pod(&pod.uid);
            }
            fits?;
        }
        self.run_filters(cache, slot)
    }

    fn run_filters(&self, cache: &mut Cache, slot: usize) -> Result<(), (usize, Rejection)> {
        let lookups = cache.prepare(self.pod);
        let mut cycle = CycleState::new(cache, self.pod, &lookups, self.profile);
        cycle
            .run_pre_filters(self.eligible)
            .map_err(|it| (it.plugin, Rejection::unresolvable(it.reason)))?;
        cycle.run_filters(slot)
    }

    /// Searches for a node on which evicting pods of lower priority makes the pod fit, starting at
    /// slot `start`.
    pub fn preempt(
        &self,
        cache: &mut Cache,
        budgets: &Budgets,
        failure: &FitError,
        start: usize,
    ) -> Preemption {
        let n_nodes = cache.table.n_present();
        let mut potential: Vec<usize> = match failure {
            FitError::PreFilter(_) | FitError::Plugin(..) => Vec::new(),
            FitError::Filter(rejections) => rejections
                .iter()
                .filter(|(_, (_, rejection))| !rejection.unresolvable)
                .map(|(slot, _)| slot)
                .collect(),
        };
        let first = potential.partition_point(|slot| *slot < start);
        potential.rotate_left(first);
        let unhelpful = Rejection::unresolvable(UNHELPFUL);
        let n_unhelpful = n_nodes - potential.len();
        if !cache.has_lower_priority(self.pod.priority) {
            let no_victims = Rejection::unresolvable(NO_VICTIMS);
            let mut counts = vec![(&no_victims, potential.len()), (&unhelpful, n_unhelpful)];
            counts.retain(|(_, n)| *n > 0);
            return Preemption::None(message(n_nodes, &counts));
        }
        let mut rejections = Vec::new();
        let n_required = MIN_CANDIDATES.max(potential.len() / 10);
        let mut best = None;
        let mut n_candidates = 0;
        for slot in potential {
            match self.victims(cache, budgets, slot) {
                Ok((n_violations, victims)) => {
                    n_candidates += 1;
                    let harm = (n_violations, harm(&victims));
                    if best.as_ref().is_none_or(|(least, _, _)| harm < *least) {
                        best = Some((harm, slot, victims));
                    }
                }
                Err(rejection) => rejections.push(rejection),
            }
            let respects_budgets =
                best.as_ref().is_some_and(|((n_violations, _), _, _)| *n_violations == 0);
            if respects_budgets && n_candidates >= n_required {
                break;
            }
        }
        match best {
            Some((_, slot, victims)) => Preemption::Nominated { slot, victims },
            None => {
                let mut counts: Vec<_> =
                    rejections.iter().map(|rejection| (rejection, 1)).collect();
                if n_unhelpful > 0 {
                    counts.push((&unhelpful, n_unhelpful));
                }
                Preemption::None(message(n_nodes, &counts))
            }
        }
    }

    /// Removes all pods of lower priority, and then adds back as many as possible: first those that
    /// a budget protects, and in the order of their priority. Returns the number of violated
    /// budgets, and the remaining victims.
    fn victims(
        &self,
        cache: &mut Cache,
        budgets: &Budgets,
        slot: usize,
    ) -> Result<(usize, Vec<Arc<PodInfo>>), Rejection> {
        let name = cache.table.name(slot).to_owned();
        let lower = |other: &&Arc<PodInfo>| other.priority < self.pod.priority;
        let mut lower: Vec<Arc<PodInfo>> = cache.pods_on(slot).filter(lower).cloned().collect();
        if lower.is_empty() {
            return Err(Rejection::unresolvable(NO_VICTIMS));
        }
        for other in &lower {
            cache.remove_pod(&other.uid);
        }
        let possible = self.fits(cache, slot);
        let (protected, others) = match &possible {
            Ok(()) => {
                // Sort only if preemption can help, because reading start times decodes the pods.
                lower.sort_by_key(importance);
                budgets.split_by_violation(&lower)
            }
            Err(_) => (Vec::new(), lower.clone()),
        };
        let mut victims = Vec::new();
        let mut n_violations = 0;
        for (idx, other) in protected.iter().chain(&others).enumerate() {
            cache.add_pod(other.clone(), &name);
            if possible.is_ok() && self.fits(cache, slot).is_err() {
                cache.remove_pod(&other.uid);
                victims.push(other.clone());
                n_violations += usize::from(idx < protected.len());
            }
        }
        for victim in &victims {
            cache.add_pod(victim.clone(), &name);
        }
        possible.map_err(|(_, rejection)| rejection)?;
        victims.sort_by_key(importance);
        if victims.is_empty() {
            Err(Rejection::unresolvable(NO_VICTIMS))
        } else {
            Ok((n_violations, victims))
        }
    }
}

/// A sort key that puts more important pods first.
fn importance(pod: &Arc<PodInfo>) -> (Reverse<i32>, i64, Arc<str>) {
    (Reverse(pod.priority), pod.start_ms(), pod.uid.clone())
}

/// A sort key that puts less harmful sets of victims first.
fn harm(victims: &[Arc<PodInfo>]) -> (i32, i64, usize, Reverse<i64>) {
    let priorities = victims.iter().map(|victim| victim.priority);
    let highest = priorities.max().unwrap_or(i32::MIN);
    // The offset makes every priority non-negative, so that an additional victim never lowers the
    // sum.
    let sum = victims.iter().map(|it| i64::from(it.priority) + (1 << 31)).sum();
    let important = victims.iter().filter(|victim| victim.priority == highest);
    let earliest = important.map(|it| it.start_ms()).min().unwrap_or(i64::MAX);
    (highest, sum, victims.len(), Reverse(earliest))
}

/// Whether a pod is terminating because the scheduler preempted it.
pub fn is_preempted(pod: &PodInfo) -> bool {
    let has_condition = |pod: Arc<Pod>| {
        pod.status.iter().flat_map(|it| &it.conditions).flatten().any(|it| {
            (&*it.type_, &*it.status) == ("DisruptionTarget", "True")
                && it.reason.as_deref() == Some("PreemptionByScheduler")
        })
    };
    pod.is_terminating() && pod.read().is_some_and(has_condition)
}
