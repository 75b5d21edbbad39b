//! Affinity and anti-affinity between pods, including the rules of pods that are already running (symmetry).

use std::borrow::Cow;

use crate::column::{Column, NO_DOMAIN};
use crate::counters::Carry;
use crate::counts::Counts;
use crate::framework::{Cycle, Event, MAX_SCORE, Plugin, Rejection, Scope, by_range};
use crate::kinds::Kinds;

/// Weight of a placed pod's required affinity towards this one (upstream's `hardPodAffinityWeight`).
const HARD_WEIGHT: i64 = 1;

const LONELY: &[Cow<'static, str>] = &[Cow::Borrowed("node(s) didn't match pod affinity rules")];
const CROWDED: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't match pod anti-affinity rules",
)];
const UNWELCOME: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't satisfy existing pods anti-affinity rules",
)];

/// The plugin.
pub struct InterPodAffinity;

/// Pods by value of one topology label.
struct Domains<'a> {
    column: &'a Column,
    pods: Cow<'a, Counts>,
}

impl Domains<'_> {
    /// The pods in the node's domain; none when it lacks the label.
    fn at(&self, slot: usize) -> Option<u32> {
        let id = self.column.ids[slot];
        (id != NO_DOMAIN).then(|| self.pods.get(id as usize))
    }

    /// Keeps the slots whose domains satisfy `wanted`, which gets whether a domain contains matching pods. `others` applies to
    /// nodes without the label.
    fn retain(&self, slots: &mut Vec<u32>, wanted: impl Fn(bool) -> bool, others: bool) {
        // A table: a list of pods would be searched once for each of many nodes.
        let mut is_wanted = vec![wanted(false); self.column.n_values()];
        for (id, _) in self.pods.iter() {
            is_wanted[id] = wanted(true);
        }
        slots.retain(|slot| {
            let id = self.column.ids[*slot as usize] as usize;
            is_wanted.get(id).copied().unwrap_or(others)
        });
    }
}

/// One `Domains` for each topology label.
#[derive(Default)]
struct ByTopology<'a>(Vec<Domains<'a>>);

impl<'a> ByTopology<'a> {
    fn add(&mut self, (column, pods): (&'a Column, &'a Counts)) {
        let mut known = self.0.iter_mut();
        match known.find(|it| std::ptr::eq(it.column, column)) {
            // Required affinity has one counter for all of its terms.
            Some(known) if std::ptr::eq(&*known.pods, pods) => {}
            Some(known) => {
                let sums = known.pods.to_mut();
                pods.iter()
                    .for_each(|(id, count)| sums.add(id, i64::from(count)));
            }
            None => self.0.push(Domains {
                column,
                pods: Cow::Borrowed(pods),
            }),
        }
    }

    fn any(&self, slot: usize) -> bool {
        let mut domains = self.0.iter();
        domains.any(|domains| domains.at(slot).is_some_and(|count| count > 0))
    }
}

/// Sums of weights by value of one topology label.
struct Weights<'a> {
    column: &'a Column,
    sums: Vec<i64>,
}

impl Weights<'_> {
    /// Whether all of `n_nodes` nodes, which are all, have the same sum.
    fn is_even(&self, n_nodes: usize) -> bool {
        let in_use = self.column.sizes.iter().zip(&self.sums);
        let mut in_use = in_use.filter(|(size, _)| **size > 0).map(|(_, sum)| *sum);
        let first = in_use.next().unwrap_or(0);
        in_use.all(|sum| sum == first) && (first == 0 || self.column.is_complete(n_nodes))
    }

    fn at(&self, slot: usize) -> i64 {
        let id = self.column.ids[slot] as usize;
        self.sums.get(id).copied().unwrap_or(0) // none for `NO_DOMAIN`
    }
}

fn add_weight<'a>(all: &mut Vec<Weights<'a>>, (column, pods): (&'a Column, &Counts), weight: i64) {
    let known = all.iter().position(|it| std::ptr::eq(it.column, column));
    let idx = known.unwrap_or_else(|| {
        let sums = vec![0; column.n_values()];
        all.push(Weights { column, sums });
        all.len() - 1
    });
    let sums = &mut all[idx].sums;
    for (id, count) in pods.iter() {
        sums[id] += weight * i64::from(count);
    }
}

/// What PreFilter and PreScore found.
#[derive(Default)]
pub struct State<'a> {
    forbidden: ByTopology<'a>,
    apart: ByTopology<'a>,
    together: ByTopology<'a>,
    /// Nobody matches the required affinity yet and the pod matches itself: it may be the first.
    first_of_its_kind: bool,
    weights: Vec<Weights<'a>>,
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        let (cache, pod) = (cycle.cache, cycle.pod);
        let mut state = State::default();
        let asked = cycle.asked;
        for term in &asked.about {
            if cache.counters.carried(term.0).carry == Carry::Apart {
                state.forbidden.add(cache.carried_at(*term));
            }
        }
        for place in &asked.apart {
            state.apart.add(cache.at(*place));
        }
        for place in &asked.together {
            state.together.add(cache.at(*place));
        }
        if !pod.affinity.is_empty() {
            let mut terms = pod.affinity.iter();
            state.first_of_its_kind = state.together.0.iter().all(|it| it.pods.is_empty())
                && terms.all(|term| cache.counters.is_in(&term.pods, pod));
        }
        let filters = !(state.forbidden.0.is_empty()
            && state.apart.0.is_empty()
            && state.together.0.is_empty());
        cycle.affinity = state;
        Ok(filters)
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let state = &cycle.affinity;
        let met = state.together.0.iter().all(|domains| {
            let count = domains.at(slot);
            count.is_some_and(|count| count > 0 || state.first_of_its_kind)
        });
        if !met {
            return Err(Rejection::unresolvable(LONELY));
        }
        if state.apart.any(slot) {
            return Err(Rejection::resolvable(CROWDED));
        }
        if state.forbidden.any(slot) {
            return Err(Rejection::resolvable(UNWELCOME));
        }
        Ok(())
    }

    fn retain(&self, cycle: &Cycle<'_>, slots: &mut Vec<u32>) {
        let state = &cycle.affinity;
        for domains in &state.together.0 {
            domains.retain(slots, |has_pods| has_pods || state.first_of_its_kind, false);
        }
        for domains in state.apart.0.iter().chain(&state.forbidden.0) {
            domains.retain(slots, |has_pods| !has_pods, true);
        }
    }

    fn woken_by(&self, event: Event) -> bool {
        !matches!(event, Event::Volume | Event::Device)
    }

    fn remedy(&self, cycle: &Cycle<'_>, slot: usize) -> String {
        let state = &cycle.affinity;
        let keys = |of: &ByTopology<'_>, wanted: bool| {
            let at = |domains: &Domains<'_>| domains.at(slot).is_some_and(|count| count > 0);
            let keys = of.0.iter().filter(|domains| at(domains) != wanted);
            let keys = keys.map(|domains| &*domains.column.key);
            keys.collect::<Vec<_>>().join(", ")
        };
        match self.filter(cycle, slot) {
            Err(why) if why.unresolvable => {
                let keys = keys(&state.together, true);
                format!("a pod that it wants to be with, in the same {keys}")
            }
            Err(_) if state.apart.any(slot) => {
                let keys = keys(&state.apart, false);
                format!("no pod that it avoids in the same {keys}")
            }
            Err(_) => {
                let keys = keys(&state.forbidden, false);
                format!("no pod that avoids it in the same {keys}")
            }
            Ok(()) => String::new(),
        }
    }

    fn weight(&self) -> i64 {
        2
    }

    /// All scores are made here, for they do not depend on which nodes are feasible.
    fn scores(&self, cycle: &mut Cycle<'_>) -> bool {
        let (cache, asked) = (cycle.cache, cycle.asked);
        let mut weights = Vec::new();
        for (place, (weight, _)) in asked.preferred.iter().zip(&cycle.pod.preferred) {
            add_weight(&mut weights, cache.at(*place), *weight);
        }
        for term in &asked.about {
            let weight = match cache.counters.carried(term.0).carry {
                Carry::Apart => continue,
                Carry::Together => HARD_WEIGHT,
                Carry::Preferred(weight) => weight,
            };
            add_weight(&mut weights, cache.carried_at(*term), weight);
        }
        cycle.affinity.weights = weights;
        let n_nodes = cache.table.n_present();
        let mut weights = cycle.affinity.weights.iter();
        weights.any(|it| !it.is_even(n_nodes))
    }

    fn part(&self, cycle: &Cycle<'_>, kinds: &mut Kinds) -> bool {
        let mut weights = cycle.affinity.weights.iter();
        weights.all(|it| kinds.part_by(it.column))
    }

    fn score(&self, cycle: &Cycle<'_>, slot: usize) -> i64 {
        let weights = cycle.affinity.weights.iter();
        weights.map(|it| it.at(slot)).sum()
    }

    fn normalize_score(&self, _: &Cycle<'_>, scores: &mut [i64]) {
        by_range(scores, |score, min, max| match max - min {
            0 => 0,
            // In this order and in floating point, for upstream's rounding.
            range => (MAX_SCORE as f64 * ((score - min) as f64 / range as f64)) as i64,
        });
    }
}
