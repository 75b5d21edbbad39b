//! Spreads pods evenly over zones, hosts or other topologies: hard constraints filter nodes, soft ones score them. A pod
//! without constraints is spread softly over hosts and zones, together with the pods of its Services and its controller.

use std::borrow::Cow;

use crate::cache::Place;
use crate::class::{ADMITTED, TOLERATED};
use crate::column::{Column, NO_DOMAIN};
use crate::counts::Counts;
use crate::framework::{Cycle, Event, MAX_SCORE, Plugin, Rejection, Scope, by_range};
use crate::kinds::Kinds;
use crate::terms::{HOSTNAME, Spread};

const UNLABELED: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't match pod topology spread constraints (missing required label)",
)];
const SKEWED: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't match pod topology spread constraints",
)];

/// The plugin.
pub struct PodTopologySpread;

struct Hard<'a> {
    spread: &'a Spread,
    column: &'a Column,
    /// Pods by value of the label.
    pods: Cow<'a, Counts>,
    /// The most that a domain may hold for one more to go there.
    most: i64,
}

struct Soft<'a> {
    column: &'a Column,
    /// Pods by value of the label, or by slot.
    pods: Vec<u32>,
    is_by_slot: bool,
    weight: f64,
    max_skew: i64,
}

/// What PreFilter and PreScore found.
#[derive(Default)]
pub struct State<'a> {
    hard: Vec<Hard<'a>>,
    soft: Vec<Soft<'a>>,
    /// Nodes that lack one of the labels are not scored: the pod has named them itself.
    needs_all: bool,
}

/// What a constraint wants of the nodes that it counts on.
fn wants(spread: &Spread) -> u8 {
    u8::from(spread.honor_affinity) * ADMITTED + u8::from(spread.honor_taints) * TOLERATED
}

/// Whether all nodes are what a constraint wants.
fn wants_all(cycle: &Cycle<'_>, wants: u8) -> bool {
    let wanted = cycle.eligible.iter().filter(|it| **it & wants == wants);
    wants == 0 || wanted.count() == cycle.cache.table.n_present()
}

fn columns<'a>(cycle: &Cycle<'a>, places: &[Place]) -> Vec<&'a Column> {
    let columns = &cycle.cache.table.columns;
    places.iter().map(|place| &columns[place.column]).collect()
}

fn has_all(columns: &[&Column], slot: usize) -> bool {
    columns.iter().all(|column| column.ids[slot] != NO_DOMAIN)
}

/// Pods by value of a label, of those nodes only that `counted` tells.
fn count_on<'a>(
    cycle: &Cycle<'a>,
    place: Place,
    column: &Column,
    counted: impl Fn(usize) -> bool,
) -> Cow<'a, Counts> {
    let mut counts = Counts::default();
    let pods = cycle.cache.counters.counted(place.counter);
    for (slot, count) in pods.per_node.iter().filter(|(slot, _)| counted(*slot)) {
        counts.add(column.ids[slot] as usize, i64::from(count));
    }
    Cow::Owned(counts)
}

impl<'a> Hard<'a> {
    fn new(cycle: &Cycle<'a>, spread: &'a Spread, place: Place, columns: &[&Column]) -> Self {
        let wants = wants(spread);
        let n_nodes = cycle.cache.table.n_present();
        let (column, pods) = cycle.cache.at(place);
        let is_complete = columns.iter().all(|column| column.is_complete(n_nodes));
        let (pods, n_known, minimum) = if is_complete && wants_all(cycle, wants) {
            let known = column.sizes.iter().enumerate();
            let known = || known.clone().filter(|(_, size)| **size > 0);
            let minimum = known().map(|(id, _)| pods.get(id)).min();
            (Cow::Borrowed(pods), known().count(), minimum)
        } else {
            let counted =
                |slot: usize| cycle.eligible[slot] & wants == wants && has_all(columns, slot);
            let pods = count_on(cycle, place, column, counted);
            let mut known = vec![false; column.n_values()];
            for slot in (0..cycle.eligible.len()).filter(|slot| counted(*slot)) {
                known[column.ids[slot] as usize] = true;
            }
            let known = || (0..known.len()).filter(|id| known[*id]);
            let minimum = known().map(|id| pods.get(id)).min();
            let n_known = known().count();
            (pods, n_known, minimum)
        };
        let is_few = (n_known as i64) < spread.min_domains;
        let minimum = minimum.filter(|_| !is_few).map_or(0, i64::from);
        let itself = i64::from(cycle.cache.counters.is_in(&spread.pods, cycle.pod));
        Self {
            spread,
            column,
            pods,
            most: spread.max_skew + minimum - itself,
        }
    }

    fn at(&self, slot: usize) -> Option<i64> {
        let id = self.column.ids[slot];
        (id != NO_DOMAIN).then(|| i64::from(self.pods.get(id as usize)))
    }
}

impl<'a> Soft<'a> {
    fn new(
        cycle: &Cycle<'a>,
        (spread, place): (&Spread, Place),
        columns: &[&Column],
        feasible: &[u32],
        needs_all: bool,
    ) -> Self {
        let n_nodes = cycle.cache.table.n_present();
        let (column, pods) = cycle.cache.at(place);
        let is_complete = columns.iter().all(|column| column.is_complete(n_nodes));
        let scores_all = !needs_all || is_complete;
        let is_scored = |slot: usize| scores_all || has_all(columns, slot);
        let scored = || feasible.iter().filter(|slot| is_scored(**slot as usize));
        // Hosts are counted one by one, whatever rules say of them.
        let is_by_slot = &*spread.topology_key == HOSTNAME;
        let (pods, size) = if is_by_slot {
            let pods = cycle.cache.counters.counted(place.counter);
            let size = if scores_all {
                feasible.len()
            } else {
                scored().count()
            };
            (pods.per_node.spread_out(cycle.cache.table.n_slots()), size)
        } else {
            let wants = wants(spread);
            let counted = |slot: usize| {
                column.ids[slot] != NO_DOMAIN
                    && is_scored(slot)
                    && cycle.eligible[slot] & wants == wants
            };
            let pods = if scores_all && wants_all(cycle, wants) {
                Cow::Borrowed(pods)
            } else {
                count_on(cycle, place, column, counted)
            };
            let ids = scored().map(|slot| column.ids[*slot as usize]);
            let size = n_domains(column, n_nodes, ids);
            (pods.spread_out(column.n_values()), size)
        };
        Self {
            column,
            pods,
            is_by_slot,
            weight: (size as f64 + 2.0).ln(),
            max_skew: spread.max_skew,
        }
    }

    /// What the node's domain adds to its score: fewer is better.
    fn at(&self, slot: usize) -> Option<f64> {
        let id = self.column.ids[slot];
        if id == NO_DOMAIN {
            return None;
        }
        let count = self.pods[if self.is_by_slot { slot } else { id as usize }];
        Some(f64::from(count) * self.weight + (self.max_skew - 1) as f64)
    }

    /// Tells nodes apart by their domain, or by how many pods they have.
    fn part(&self, kinds: &mut Kinds) -> bool {
        if !self.is_by_slot {
            return kinds.part_by(self.column);
        }
        let most = self.pods.iter().copied().max().unwrap_or(0);
        let nodes = self.column.ids.iter().zip(&self.pods);
        let numbers = nodes.map(|(id, count)| if *id == NO_DOMAIN { 0 } else { count + 1 });
        kinds.part(most as usize + 2, numbers)
    }
}

/// How many domains these nodes are in; those without the label are one.
fn n_domains(column: &Column, n_nodes: usize, ids: impl Iterator<Item = u32>) -> usize {
    let n_known = column.sizes.iter().filter(|size| **size > 0).count();
    let n_all = n_known + usize::from(!column.is_complete(n_nodes));
    let mut seen = vec![false; column.n_values() + 1];
    let mut n_seen = 0;
    for id in ids {
        let is_known = &mut seen[(id as usize).min(column.n_values())];
        n_seen += usize::from(!*is_known);
        *is_known = true;
        if n_seen == n_all {
            break; // as a rule after a few nodes of thousands
        }
    }
    n_seen
}

/// To the nearest, halves up; the same as `f64::round` for what is not negative, and many times faster.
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

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        let (pod, places) = (cycle.pod, &cycle.asked.hard);
        let columns = columns(cycle, places);
        let hard = pod.hard_spread.iter().zip(places);
        let hard: Vec<_> = hard
            .map(|(spread, place)| Hard::new(cycle, spread, *place, &columns))
            .collect();
        cycle.spread.hard = hard;
        Ok(!cycle.spread.hard.is_empty())
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        for hard in &cycle.spread.hard {
            match hard.at(slot) {
                None => return Err(Rejection::unresolvable(UNLABELED)),
                Some(count) if count > hard.most => return Err(Rejection::resolvable(SKEWED)),
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn woken_by(&self, event: Event) -> bool {
        !matches!(event, Event::Volume | Event::Namespace | Event::Device)
    }

    fn remedy(&self, cycle: &Cycle<'_>, slot: usize) -> String {
        for hard in &cycle.spread.hard {
            let key = &hard.spread.topology_key;
            match hard.at(slot) {
                None => return format!("a label {key}"),
                Some(count) if count > hard.most => {
                    let most = hard.most.max(0);
                    return format!(
                        "at most {most} such pods in its {key}, has {count}; or more elsewhere"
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

    fn scores(&self, cycle: &mut Cycle<'_>) -> bool {
        !cycle.asked.soft.is_empty()
    }

    fn pre_score(&self, cycle: &mut Cycle<'_>, feasible: &[u32]) {
        let needs_all = cycle.asked.defaults.is_empty();
        let spreads = if needs_all {
            &cycle.pod.soft_spread
        } else {
            &cycle.asked.defaults
        };
        let places = &cycle.asked.soft;
        let columns = columns(cycle, places);
        let soft = spreads.iter().zip(places.iter().copied());
        let soft: Vec<_> = soft
            .map(|rule| Soft::new(cycle, rule, &columns, feasible, needs_all))
            .collect();
        cycle.spread.soft = soft;
        cycle.spread.needs_all = needs_all;
    }

    fn part(&self, cycle: &Cycle<'_>, kinds: &mut Kinds) -> bool {
        let mut soft = cycle.spread.soft.iter();
        soft.all(|soft| soft.part(kinds))
    }

    fn score(&self, cycle: &Cycle<'_>, slot: usize) -> i64 {
        let mut score = 0.0;
        for soft in &cycle.spread.soft {
            match soft.at(slot) {
                Some(more) => score += more,
                None if cycle.spread.needs_all => return IGNORED,
                None => {}
            }
        }
        rounded(score)
    }

    fn normalize_score(&self, _: &Cycle<'_>, scores: &mut [i64]) {
        let counted = || scores.iter().copied().filter(|score| *score != IGNORED);
        let (min, max) = (counted().min().unwrap_or(0), counted().max().unwrap_or(0));
        by_range(scores, |score, _, _| match (score, max) {
            (IGNORED, _) => 0,
            (_, 0) => MAX_SCORE,
            (score, max) => MAX_SCORE * (max + min - score) / max,
        });
    }
}

/// Raw score of a node that lacks a label that the pod's own constraints name.
const IGNORED: i64 = -1;
