//! Affinity and anti-affinity between pods, including the rules of pods that are already running
//! (symmetry).

use std::borrow::Cow;

use crate::cache::pod_counters::TermKind;
use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::{NO_DOMAIN, TopologyColumn};
use crate::framework::score_groups::ScoreGroups;
use crate::framework::{
    ClusterEvent, CycleState, MAX_SCORE, Plugin, Rejection, Scope, normalize_with,
};

/// The weight of a placed pod's required affinity term that matches the pending pod (upstream's
/// `hardPodAffinityWeight`).
const HARD_WEIGHT: i64 = 1;

const AFFINITY_MISMATCH: &str = "node(s) didn't match pod affinity rules";
const ANTI_AFFINITY_MISMATCH: &str = "node(s) didn't match pod anti-affinity rules";
const EXISTING_ANTI_AFFINITY_MISMATCH: &str =
    "node(s) didn't satisfy existing pods anti-affinity rules";

pub struct InterPodAffinity;

/// The number of matching pods in each domain of one topology key.
struct DomainCounts<'a> {
    column: &'a TopologyColumn,
    pods: Cow<'a, SparseCounts>,
}

impl DomainCounts<'_> {
    fn has_pods(&self, slot: usize) -> bool {
        self.count(slot).is_some_and(|count| count > 0)
    }

    /// The number of matching pods in the node's domain. `None` if the node lacks the label.
    fn count(&self, slot: usize) -> Option<u32> {
        let id = self.column.ids[slot];
        (id != NO_DOMAIN).then(|| self.pods.get(id as usize))
    }

    /// Keeps the slots whose domain satisfies `keep`, whose argument is whether the domain has
    /// matching pods.
    fn retain(&self, slots: &mut Vec<u32>, keep: impl Fn(bool) -> bool, keep_unlabeled: bool) {
        // A lookup table avoids searching the sparse counts once per node.
        let mut keep_domain = vec![keep(false); self.column.n_domain_ids()];
        for (id, _) in self.pods.iter() {
            keep_domain[id] = keep(true);
        }
        slots.retain(|slot| {
            let id = self.column.ids[*slot as usize] as usize;
            keep_domain.get(id).copied().unwrap_or(keep_unlabeled)
        });
    }
}

/// The counts of several terms, merged per topology key.
#[derive(Default)]
struct ByTopology<'a>(Vec<DomainCounts<'a>>);

impl<'a> ByTopology<'a> {
    fn add(&mut self, (column, pods): (&'a TopologyColumn, &'a SparseCounts)) {
        match self.0.iter_mut().find(|it| std::ptr::eq(it.column, column)) {
            // Required affinity has one counter for all of its terms.
            Some(existing) if std::ptr::eq(&*existing.pods, pods) => {}
            Some(existing) => {
                let sums = existing.pods.to_mut();
                pods.iter().for_each(|(id, count)| sums.add(id, i64::from(count)));
            }
            None => self.0.push(DomainCounts { column, pods: Cow::Borrowed(pods) }),
        }
    }

    fn any(&self, slot: usize) -> bool {
        self.0.iter().any(|domains| domains.has_pods(slot))
    }
}

/// The sum of term weights in each domain of one topology key.
struct Weights<'a> {
    column: &'a TopologyColumn,
    sums: Vec<i64>,
}

impl Weights<'_> {
    /// Whether all of the cluster's `n_nodes` nodes have the same sum.
    fn is_uniform(&self, n_nodes: usize) -> bool {
        let domains = self.column.sizes.iter().zip(&self.sums);
        let mut in_use = domains.filter(|(size, _)| **size > 0).map(|(_, sum)| *sum);
        let first = in_use.next().unwrap_or(0);
        in_use.all(|sum| sum == first) && (first == 0 || self.column.is_complete(n_nodes))
    }

    fn sum(&self, slot: usize) -> i64 {
        let id = self.column.ids[slot] as usize;
        self.sums.get(id).copied().unwrap_or(0) // none for `NO_DOMAIN`
    }
}

fn add_weight<'a>(
    all: &mut Vec<Weights<'a>>,
    (column, pods): (&'a TopologyColumn, &SparseCounts),
    weight: i64,
) {
    let existing = all.iter().position(|it| std::ptr::eq(it.column, column));
    let idx = existing.unwrap_or_else(|| {
        let sums = vec![0; column.n_domain_ids()];
        all.push(Weights { column, sums });
        all.len() - 1
    });
    let sums = &mut all[idx].sums;
    for (id, count) in pods.iter() {
        sums[id] += weight * i64::from(count);
    }
}

/// The results of PreFilter and PreScore.
#[derive(Default)]
pub struct State<'a> {
    existing_anti_affinity: ByTopology<'a>,
    anti_affinity: ByTopology<'a>,
    affinity: ByTopology<'a>,
    /// No placed pod matches the required affinity, but the pod matches it itself, so it may be the
    /// first of its group.
    is_first_of_group: bool,
    weights: Vec<Weights<'a>>,
}

impl Plugin for InterPodAffinity {
    fn name(&self) -> &'static str {
        "InterPodAffinity"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        let cache = cycle.cache;
        let pod = cycle.pod;
        let mut state = State::default();
        let lookups = cycle.lookups;
        for term in &lookups.existing_terms {
            if cache.counters.existing_term(term.0).kind == TermKind::RequiredAntiAffinity {
                let counts = cache.existing_term_counts(*term);
                state.existing_anti_affinity.add(counts);
            }
        }
        for counter in &lookups.anti_affinity {
            state.anti_affinity.add(cache.domain_counts(*counter));
        }
        for counter in &lookups.affinity {
            state.affinity.add(cache.domain_counts(*counter));
        }
        if !pod.affinity.is_empty() {
            let mut terms = pod.affinity.iter();
            state.is_first_of_group = state.affinity.0.iter().all(|it| it.pods.is_empty())
                && terms.all(|term| cache.counters.is_in(&term.pods, pod));
        }
        let applies = !(state.existing_anti_affinity.0.is_empty()
            && state.anti_affinity.0.is_empty()
            && state.affinity.0.is_empty());
        cycle.affinity = state;
        Ok(applies)
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let state = &cycle.affinity;
        let is_satisfied = state.affinity.0.iter().all(|domains| {
            let count = domains.count(slot);
            count.is_some_and(|count| count > 0 || state.is_first_of_group)
        });
        if !is_satisfied {
            return Err(Rejection::unresolvable(AFFINITY_MISMATCH));
        }
        if state.anti_affinity.any(slot) {
            return Err(Rejection::resolvable(ANTI_AFFINITY_MISMATCH));
        }
        if state.existing_anti_affinity.any(slot) {
            return Err(Rejection::resolvable(EXISTING_ANTI_AFFINITY_MISMATCH));
        }
        Ok(())
    }

    fn filter_many(&self, cycle: &CycleState<'_>, slots: &mut Vec<u32>) {
        let state = &cycle.affinity;
        for domains in &state.affinity.0 {
            domains.retain(slots, |has_pods| has_pods || state.is_first_of_group, false);
        }
        let own = &state.anti_affinity.0;
        let existing = &state.existing_anti_affinity.0;
        for domains in own.iter().chain(existing) {
            domains.retain(slots, |has_pods| !has_pods, true);
        }
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        !matches!(event, ClusterEvent::Volume | ClusterEvent::Device)
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let state = &cycle.affinity;
        let keys = |counts: &ByTopology<'_>, needs_pods: bool| {
            let failed = counts.0.iter().filter(|it| it.has_pods(slot) != needs_pods);
            let keys: Vec<_> = failed.map(|it| &*it.column.key).collect();
            keys.join(", ")
        };
        match self.filter(cycle, slot) {
            Err(rejection) if rejection.unresolvable => {
                let keys = keys(&state.affinity, true);
                format!("a pod that matches its affinity in the same {keys}")
            }
            Err(_) if state.anti_affinity.any(slot) => {
                let keys = keys(&state.anti_affinity, false);
                format!("no pod that matches its anti-affinity in the same {keys}")
            }
            Err(_) => {
                let keys = keys(&state.existing_anti_affinity, false);
                format!("no pod with anti-affinity against it in the same {keys}")
            }
            Ok(()) => String::new(),
        }
    }

    fn weight(&self) -> i64 {
        2
    }

    /// Also computes the weights, because they do not depend on which nodes are feasible.
    fn scores_vary(&self, cycle: &mut CycleState<'_>) -> bool {
        let cache = cycle.cache;
        let lookups = cycle.lookups;
        let mut weights = Vec::new();
        for (counter, (weight, _)) in lookups.preferred.iter().zip(&cycle.pod.preferred) {
            add_weight(&mut weights, cache.domain_counts(*counter), *weight);
        }
        for term in &lookups.existing_terms {
            let weight = match cache.counters.existing_term(term.0).kind {
                TermKind::RequiredAntiAffinity => continue,
                TermKind::RequiredAffinity => HARD_WEIGHT,
                TermKind::Preferred(weight) => weight,
            };
            add_weight(&mut weights, cache.existing_term_counts(*term), weight);
        }
        cycle.affinity.weights = weights;
        let n_nodes = cache.table.n_present();
        cycle.affinity.weights.iter().any(|it| !it.is_uniform(n_nodes))
    }

    fn split_groups(&self, cycle: &CycleState<'_>, groups: &mut ScoreGroups) -> bool {
        cycle.affinity.weights.iter().all(|it| groups.split_by_domain(it.column))
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        cycle.affinity.weights.iter().map(|it| it.sum(slot)).sum()
    }

    fn normalize_score(&self, _: &CycleState<'_>, scores: &mut [i64]) {
        normalize_with(scores, |score, min, max| match max - min {
            0 => 0,
            // Floating point and this order of operations reproduce upstream's rounding.
            range => (MAX_SCORE as f64 * ((score - min) as f64 / range as f64)) as i64,
        });
    }
}
