//! Finds the node on which a pod can be scheduled by evicting pods of lower priority with the least harm.
//!
//! The order of preference is upstream's: fewest exceeded disruption budgets, lowest highest-victim priority, then least
//! sum of priorities, then fewest victims, then the latest start of the most important victim.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::sync::Arc;

use crate::budgets::Budgets;
use crate::cache::Cache;
use crate::explain::{Failure, message};
use crate::framework::{Cycle, Rejection};
use crate::pod_info::PodInfo;
use crate::profile::Profile;

/// Nodes on which victims are looked for: a tenth of those where it may help, and at least as many as this.
const CANDIDATES: usize = 100;

const UNHELPFUL: &[Cow<'static, str>] =
    &[Cow::Borrowed("Preemption is not helpful for scheduling")];
const NO_VICTIMS: &[Cow<'static, str>] = &[Cow::Borrowed(
    "No preemption victims found for incoming pod",
)];

/// What preemption came to.
#[derive(Debug)]
pub enum Preemption {
    /// These pods must leave that node.
    Nominated {
        /// Slot of the node.
        slot: usize,
        /// The victims, the most important first.
        victims: Vec<Arc<PodInfo>>,
    },
    /// It does not help; the text goes behind `preemption: `.
    None(String),
}

/// Who wants room, and what else has to be known to judge a node.
pub struct Preemptor<'a> {
    /// The pod.
    pub pod: &'a Arc<PodInfo>,
    /// Its profile.
    pub profile: &'a Profile,
    /// Which nodes its own rules admit.
    pub eligible: &'a [u8],
    /// Pods of equal or higher priority that wait for room on some node.
    pub nominated: &'a [(usize, Arc<PodInfo>)],
}

impl Preemptor<'_> {
    /// Runs all filters on one node, with the pods that are nominated to it and without them.
    pub fn fits(&self, cache: &mut Cache, slot: usize) -> Result<(), (usize, Rejection)> {
        let nominated = self.nominated.iter().filter(|(at, _)| *at == slot);
        let nominated: Vec<&Arc<PodInfo>> = nominated.map(|(_, pod)| pod).collect();
        if !nominated.is_empty() {
            let name = cache.table.name(slot).to_owned();
            for pod in &nominated {
                cache.place((*pod).clone(), &name);
            }
            let fits = self.fits_now(cache, slot);
            for pod in &nominated {
                cache.unplace(&pod.uid);
            }
            fits?;
        }
        self.fits_now(cache, slot)
    }

    fn fits_now(&self, cache: &mut Cache, slot: usize) -> Result<(), (usize, Rejection)> {
        let asked = cache.prepare(self.pod);
        let mut cycle = Cycle::new(cache, self.pod, &asked, self.profile);
        cycle.begin(self.eligible).map_err(|refused| {
            let reasons = vec![Cow::Owned(refused.reason)].into();
            let unresolvable = true;
            let why = Rejection {
                reasons,
                unresolvable,
            };
            (refused.plugin, why)
        })?;
        cycle.filter(slot)
    }

    /// Looks for a node on which removing pods of lower priority lets the pod fit; begins at slot `start`.
    pub fn preempt(
        &self,
        cache: &mut Cache,
        budgets: &Budgets,
        failure: &Failure,
        start: usize,
    ) -> Preemption {
        let n_nodes = cache.table.n_present();
        let mut potential: Vec<usize> = match failure {
            Failure::Everywhere(_) => Vec::new(),
            Failure::Each(refusals) => refusals
                .iter()
                .filter(|(_, (_, why))| !why.unresolvable)
                .map(|(slot, _)| slot)
                .collect(),
        };
        let first = potential.partition_point(|slot| *slot < start);
        potential.rotate_left(first);
        let unhelpful = Rejection::unresolvable(UNHELPFUL);
        let n_unhelpful = n_nodes - potential.len();
        if !cache.has_lower(self.pod.priority) {
            let no_victims = Rejection::unresolvable(NO_VICTIMS);
            let mut counted = vec![(&no_victims, potential.len()), (&unhelpful, n_unhelpful)];
            counted.retain(|(_, n)| *n > 0);
            return Preemption::None(message(n_nodes, &counted));
        }
        let mut rejections = Vec::new();
        let n_wanted = CANDIDATES.max(potential.len() / 10);
        let (mut best, mut n_candidates) = (None, 0);
        for slot in potential {
            match self.victims(cache, budgets, slot) {
                Ok((n_exceeded, victims)) => {
                    n_candidates += 1;
                    let harm = (n_exceeded, harm(&victims));
                    if best.as_ref().is_none_or(|(least, _, _)| harm < *least) {
                        best = Some((harm, slot, victims));
                    }
                }
                Err(why) => rejections.push(why),
            }
            let harmless = best
                .as_ref()
                .is_some_and(|((exceeded, _), _, _)| *exceeded == 0);
            if harmless && n_candidates >= n_wanted {
                break;
            }
        }
        match best {
            Some((_, slot, victims)) => Preemption::Nominated { slot, victims },
            None => {
                let mut counted: Vec<_> = rejections.iter().map(|why| (why, 1)).collect();
                if n_unhelpful > 0 {
                    counted.push((&unhelpful, n_unhelpful));
                }
                Preemption::None(message(n_nodes, &counted))
            }
        }
    }

    /// Removes all pods of lower priority, and then adds back as many as possible: first those that a budget protects, and in
    /// the order of their priority. Returns the number of violated budgets, and the remaining victims.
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
        lower.sort_by_key(importance);
        for other in &lower {
            cache.unplace(&other.uid);
        }
        let possible = self.fits(cache, slot);
        let (protected, others) = match &possible {
            Ok(()) => budgets.part(&lower),
            Err(_) => (Vec::new(), lower.clone()),
        };
        let mut victims = Vec::new();
        let mut n_exceeded = 0;
        for (idx, other) in protected.iter().chain(&others).enumerate() {
            cache.place(other.clone(), &name);
            if possible.is_ok() && self.fits(cache, slot).is_err() {
                cache.unplace(&other.uid);
                victims.push(other.clone());
                n_exceeded += usize::from(idx < protected.len());
            }
        }
        for victim in &victims {
            cache.place(victim.clone(), &name);
        }
        possible.map_err(|(_, why)| why)?;
        victims.sort_by_key(importance);
        if victims.is_empty() {
            Err(Rejection::unresolvable(NO_VICTIMS))
        } else {
            Ok((n_exceeded, victims))
        }
    }
}

fn start_ms(pod: &PodInfo) -> i64 {
    let status = pod.pod.status.as_ref();
    let start = status.and_then(|status| status.start_time.as_ref());
    start.map_or(i64::MAX, |start| start.0.as_millisecond())
}

/// Sorts the more important pod first.
fn importance(pod: &Arc<PodInfo>) -> (Reverse<i32>, i64, Arc<str>) {
    (Reverse(pod.priority), start_ms(pod), pod.uid.clone())
}

/// Sorts the less harmful choice first.
fn harm(victims: &[Arc<PodInfo>]) -> (i32, i64, usize, Reverse<i64>) {
    let priorities = victims.iter().map(|victim| victim.priority);
    let highest = priorities.max().unwrap_or(i32::MIN);
    let sum = victims
        .iter()
        .map(|victim| i64::from(victim.priority) + i64::from(i32::MAX) + 1);
    let important = victims.iter().filter(|victim| victim.priority == highest);
    let earliest = important.map(|victim| start_ms(victim)).min();
    (
        highest,
        sum.sum(),
        victims.len(),
        Reverse(earliest.unwrap_or(i64::MAX)),
    )
}

/// Whether a pod is on its way out because the scheduler said so.
pub fn is_preempted(pod: &PodInfo) -> bool {
    let status = pod.pod.status.as_ref();
    let mut conditions = status
        .into_iter()
        .flat_map(|it| it.conditions.iter().flatten());
    pod.terminating()
        && conditions.any(|it| {
            (&*it.type_, &*it.status) == ("DisruptionTarget", "True")
                && it.reason.as_deref() == Some("PreemptionByScheduler")
        })
}
