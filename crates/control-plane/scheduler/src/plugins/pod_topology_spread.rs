//! Spreads pods evenly over zones, hosts or other topologies: hard constraints filter nodes, soft
//! ones score them. A pod without constraints is spread softly over hosts and zones, together with
//! the pods of its Services and its controller.

use std::borrow::Cow;

use crate::cache::TopologyCounter;
use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::{NO_DOMAIN, TopologyColumn};
use crate::framework::score_groups::ScoreGroups;
use crate::framework::{
    ClusterEvent, CycleState, MATCHES_NODE_AFFINITY, MAX_SCORE, Plugin, Rejection, Scope,
    TOLERATES_TAINTS, normalize_with,
};
use crate::pod_info::terms::{HOSTNAME, SpreadConstraint};

const MISSING_LABEL: &str =
    "node(s) didn't match pod topology spread constraints (missing required label)";
const MAX_SKEW_EXCEEDED: &str = "node(s) didn't match pod topology spread constraints";

pub struct PodTopologySpread;

struct HardConstraint<'a> {
    spread: &'a SpreadConstraint,
    column: &'a TopologyColumn,
    /// The number of matching pods per domain.
    pods: Cow<'a, SparseCounts>,
    /// The highest count at which a domain can still take the pod.
    max_count: i64,
}

struct SoftConstraint<'a> {
    column: &'a TopologyColumn,
    /// The number of matching pods per domain, or per slot if `is_by_slot`.
    pods: Vec<u32>,
    is_by_slot: bool,
    weight: f64,
    max_skew: i64,
}

/// The results of PreFilter and PreScore.
#[derive(Default)]
pub struct State<'a> {
    hard: Vec<HardConstraint<'a>>,
    soft: Vec<SoftConstraint<'a>>,
    /// Whether nodes that lack any of the topology labels are ignored. True unless the default
    /// constraints apply.
    require_all_labels: bool,
}

/// The eligibility bits that a node needs in order to be counted, from `nodeAffinityPolicy` and
/// `nodeTaintsPolicy`.
fn required_bits(spread: &SpreadConstraint) -> u8 {
    u8::from(spread.honor_affinity) * MATCHES_NODE_AFFINITY
        + u8::from(spread.honor_taints) * TOLERATES_TAINTS
}

/// Whether every node has these eligibility bits.
fn all_eligible(cycle: &CycleState<'_>, required_bits: u8) -> bool {
    let is_eligible = |bits: &&u8| **bits & required_bits == required_bits;
    required_bits == 0
        || cycle.eligible.iter().filter(is_eligible).count() == cycle.cache.table.n_present()
}

fn columns<'a>(cycle: &CycleState<'a>, counters: &[TopologyCounter]) -> Vec<&'a TopologyColumn> {
    let columns = &cycle.cache.table.columns;
    counters.iter().map(|it| &columns[it.column]).collect()
}

fn has_all_labels(columns: &[&TopologyColumn], slot: usize) -> bool {
    columns.iter().all(|column| column.ids[slot] != NO_DOMAIN)
}

/// Counts the matching pods per domain, only on the nodes that satisfy `is_counted`.
fn count_pods<'a>(
    cycle: &CycleState<'a>,
    counter: TopologyCounter,
    column: &TopologyColumn,
    is_counted: impl Fn(usize) -> bool,
) -> Cow<'a, SparseCounts> {
    let mut counts = SparseCounts::default();
    let pods = cycle.cache.counters.pod_counts(counter.index);
    for (slot, count) in pods.per_node.iter().filter(|(slot, _)| is_counted(*slot)) {
        counts.add(column.ids[slot] as usize, i64::from(count));
    }
    Cow::Owned(counts)
}

impl<'a> HardConstraint<'a> {
    fn new(
        cycle: &CycleState<'a>,
        spread: &'a SpreadConstraint,
        counter: TopologyCounter,
        columns: &[&TopologyColumn],
    ) -> Self {
        let required_bits = required_bits(spread);
        let n_nodes = cycle.cache.table.n_present();
        let (column, pods) = cycle.cache.domain_counts(counter);
        let is_complete = columns.iter().all(|column| column.is_complete(n_nodes));
        let (pods, n_domains, minimum) = if is_complete && all_eligible(cycle, required_bits) {
            let domains = column.sizes.iter().enumerate();
            let domains = || domains.clone().filter(|(_, size)| **size > 0);
            let minimum = domains().map(|(id, _)| pods.get(id)).min();
            (Cow::Borrowed(pods), domains().count(), minimum)
        } else {
            let is_counted = |slot: usize| {
                cycle.eligible[slot] & required_bits == required_bits
                    && has_all_labels(columns, slot)
            };
            let pods = count_pods(cycle, counter, column, is_counted);
            let mut domains = vec![false; column.n_domain_ids()];
            for slot in (0..cycle.eligible.len()).filter(|slot| is_counted(*slot)) {
                domains[column.ids[slot] as usize] = true;
            }
            let domains = || (0..domains.len()).filter(|id| domains[*id]);
            let minimum = domains().map(|id| pods.get(id)).min();
            let n_domains = domains().count();
            (pods, n_domains, minimum)
        };
        let too_few_domains = (n_domains as i64) < spread.min_domains;
        let minimum = if too_few_domains { 0 } else { minimum.map_or(0, i64::from) };
        let self_match = i64::from(cycle.cache.counters.is_in(&spread.pods, cycle.pod));
        Self { spread, column, pods, max_count: spread.max_skew + minimum - self_match }
    }

    fn count(&self, slot: usize) -> Option<i64> {
        let id = self.column.ids[slot];
        (id != NO_DOMAIN).then(|| i64::from(self.pods.get(id as usize)))
    }
}

impl<'a> SoftConstraint<'a> {
    fn new(
        cycle: &CycleState<'a>,
        (spread, counter): (&SpreadConstraint, TopologyCounter),
        columns: &[&TopologyColumn],
        feasible: &[u32],
        require_all_labels: bool,
    ) -> Self {
        let n_nodes = cycle.cache.table.n_present();
        let (column, pods) = cycle.cache.domain_counts(counter);
        let is_complete = columns.iter().all(|column| column.is_complete(n_nodes));
        let scores_all = !require_all_labels || is_complete;
        let is_scored = |slot: usize| scores_all || has_all_labels(columns, slot);
        let scored = || feasible.iter().filter(|slot| is_scored(**slot as usize));
        // For the hostname key, pods are counted per node, regardless of the node inclusion
        // policies.
        let is_by_slot = &*spread.topology_key == HOSTNAME;
        let (pods, size) = if is_by_slot {
            let pods = cycle.cache.counters.pod_counts(counter.index);
            let size = if scores_all { feasible.len() } else { scored().count() };
            (pods.per_node.to_dense(cycle.cache.table.n_slots()), size)
        } else {
            let required_bits = required_bits(spread);
            let is_counted = |slot: usize| {
                column.ids[slot] != NO_DOMAIN
                    && is_scored(slot)
                    && cycle.eligible[slot] & required_bits == required_bits
            };
            let pods = if scores_all && all_eligible(cycle, required_bits) {
                Cow::Borrowed(pods)
            } else {
                count_pods(cycle, counter, column, is_counted)
            };
            let ids = scored().map(|slot| column.ids[*slot as usize]);
            let size = n_domains(column, n_nodes, ids);
            (pods.to_dense(column.n_domain_ids()), size)
        };
        Self {
            column,
            pods,
            is_by_slot,
            weight: (size as f64 + 2.0).ln(),
            max_skew: spread.max_skew,
        }
    }

    /// This constraint's share of a node's raw score. Lower is better.
    fn score(&self, slot: usize) -> Option<f64> {
        let id = self.column.ids[slot];
        if id == NO_DOMAIN {
            return None;
        }
        let count = self.pods[if self.is_by_slot { slot } else { id as usize }];
        Some(f64::from(count) * self.weight + (self.max_skew - 1) as f64)
    }

    /// Splits the groups by domain or, for the hostname key, by the number of matching pods.
    fn split_groups(&self, groups: &mut ScoreGroups) -> bool {
        if !self.is_by_slot {
            return groups.split_by_domain(self.column);
        }
        let max_count = self.pods.iter().copied().max().unwrap_or(0);
        let nodes = self.column.ids.iter().zip(&self.pods);
        let numbers = nodes.map(|(id, count)| if *id == NO_DOMAIN { 0 } else { count + 1 });
        groups.split(max_count as usize + 2, numbers)
    }
}

/// The number of distinct domains among `ids`. Nodes without the label count as one domain.
fn n_domains(column: &TopologyColumn, n_nodes: usize, ids: impl Iterator<Item = u32>) -> usize {
    let n_labeled = column.sizes.iter().filter(|size| **size > 0).count();
    let n_all = n_labeled + usize::from(!column.is_complete(n_nodes));
    let mut seen = vec![false; column.n_domain_ids() + 1];
    let mut n_seen = 0;
    for id in ids {
        let is_seen = &mut seen[(id as usize).min(column.n_domain_ids())];
        n_seen += usize::from(!*is_seen);
        *is_seen = true;
        if n_seen == n_all {
            break; // usually after a few nodes out of thousands
        }
    }
    n_seen
}

/// Equal to `f64::round` for non-negative values, but many times faster.
fn rounded(score: f64) -> i64 {
    let whole = score as i64;
    whole + i64::from(score - whole as f64 >= 0.5)
}

impl Plugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        let pod = cycle.pod;
        let counters = &cycle.lookups.hard;
        let columns = columns(cycle, counters);
        let constraints = pod.hard_spread.iter().zip(counters);
        cycle.spread.hard = constraints
            .map(|(spread, counter)| HardConstraint::new(cycle, spread, *counter, &columns))
            .collect();
        Ok(!cycle.spread.hard.is_empty())
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        for hard in &cycle.spread.hard {
            match hard.count(slot) {
                None => return Err(Rejection::unresolvable(MISSING_LABEL)),
                Some(count) if count > hard.max_count => {
                    return Err(Rejection::resolvable(MAX_SKEW_EXCEEDED));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        !matches!(event, ClusterEvent::Volume | ClusterEvent::Namespace | ClusterEvent::Device)
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        for hard in &cycle.spread.hard {
            let key = &hard.spread.topology_key;
            match hard.count(slot) {
                None => return format!("the label {key}"),
                Some(count) if count > hard.max_count => {
                    let max_count = hard.max_count.max(0);
                    return format!(
                        "at most {max_count} matching pods in its {key} (has {count}), or more in other domains"
                    );
                }
                Some(_) => {}
            }
        }
        String::new()
    }

    fn weight(&self) -> i64 {
        2
    }

    fn scores_vary(&self, cycle: &mut CycleState<'_>) -> bool {
        !cycle.lookups.soft.is_empty()
    }

    fn pre_score(&self, cycle: &mut CycleState<'_>, feasible: &[u32]) {
        let require_all_labels = cycle.lookups.defaults.is_empty();
        let spreads =
            if require_all_labels { &cycle.pod.soft_spread } else { &cycle.lookups.defaults };
        let counters = &cycle.lookups.soft;
        let columns = columns(cycle, counters);
        let soft: Vec<_> = spreads
            .iter()
            .zip(counters.iter().copied())
            .map(|constraint| {
                SoftConstraint::new(cycle, constraint, &columns, feasible, require_all_labels)
            })
            .collect();
        cycle.spread.soft = soft;
        cycle.spread.require_all_labels = require_all_labels;
    }

    fn split_groups(&self, cycle: &CycleState<'_>, groups: &mut ScoreGroups) -> bool {
        cycle.spread.soft.iter().all(|it| it.split_groups(groups))
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        let mut score = 0.0;
        for soft in &cycle.spread.soft {
            match soft.score(slot) {
                Some(share) => score += share,
                None if cycle.spread.require_all_labels => return IGNORED,
                None => {}
            }
        }
        rounded(score)
    }

    fn normalize_score(&self, _: &CycleState<'_>, scores: &mut [i64]) {
        let scored = || scores.iter().copied().filter(|score| *score != IGNORED);
        let min = scored().min().unwrap_or(0);
        let max = scored().max().unwrap_or(0);
        normalize_with(scores, |score, _, _| match (score, max) {
            (IGNORED, _) => 0,
            (_, 0) => MAX_SCORE,
            (score, max) => MAX_SCORE * (max + min - score) / max,
        });
    }
}

/// The raw score of a node that lacks a topology label of the pod's explicit constraints.
const IGNORED: i64 = -1;
