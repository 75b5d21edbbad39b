//! Runs the filter and score phases over all nodes for one pod, and selects the best node.

use crate::framework::equivalence::{EquivalenceClass, RejectionTable, node_scorers};
use crate::framework::score_groups::{INFEASIBLE, ScoreGroups};
use crate::framework::{CycleState, Rejection, Scope};
use crate::plugins::registry::PLUGINS;

/// Nodes that only fail a filter when their nominated pods are counted, as (slot, (plugin index,
/// rejection)).
pub type NominatedRejections = Vec<(usize, (usize, Rejection))>;

/// The rejection of every node, for a pod that fits nowhere.
#[derive(Debug, Clone, Default)]
pub struct NodeRejections {
    /// Per slot: the code of a rejection in `reasons`.
    pub codes: Vec<u16>,
    pub reasons: RejectionTable,
}

impl NodeRejections {
    /// The rejected slots, each with the plugin's index and its rejection.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &(usize, Rejection))> {
        let codes = self.codes.iter().enumerate();
        codes.filter_map(|(slot, code)| Some((slot, self.reasons.get(*code)?)))
    }

    fn counted(&self) -> impl Iterator<Item = (&(usize, Rejection), usize)> {
        let mut counts: Vec<usize> = Vec::new();
        for code in self.codes.iter().map(|code| usize::from(*code)) {
            if counts.len() <= code {
                counts.resize(code + 1, 0);
            }
            counts[code] += 1;
        }
        let counts = counts.into_iter().enumerate().filter(|(_, n)| *n > 0);
        counts.filter_map(|(code, n)| Some((self.reasons.get(code as u16)?, n)))
    }

    /// Each distinct rejection, with the number of nodes that it applies to.
    pub fn counts(&self) -> Vec<(&Rejection, usize)> {
        self.counted().map(|((_, rejection), n)| (rejection, n)).collect()
    }

    /// A bit mask of the plugins that rejected any node.
    pub fn plugins(&self) -> u32 {
        self.counted().fold(0, |mask, ((plugin, _), _)| mask | 1 << plugin)
    }
}

/// Finds the best node. Ties go to the first slot at or after `start`, so that equal nodes are used
/// round-robin.
pub fn evaluate(
    cycle: &mut CycleState<'_>,
    class: &EquivalenceClass,
    reserved: &NominatedRejections,
    start: usize,
) -> Result<usize, NodeRejections> {
    let scorers = scorers(cycle, class);
    let best = if scorers.is_empty() && reserved.is_empty() && !cycle.has_cluster_filters() {
        class.best(start)
    } else if scorers.is_empty() {
        best_by_cached_score(cycle, class, reserved, start)
    } else {
        let feasible = feasible(cycle, class, reserved);
        best(cycle, class, &feasible, &scorers, start)
    };
    best.ok_or_else(|| rejections(cycle, class, reserved))
}

/// Finds the best node when only the cached scores differ between nodes. Cluster-wide filters then
/// only have to run for nodes that beat the best one so far.
fn best_by_cached_score(
    cycle: &CycleState<'_>,
    class: &EquivalenceClass,
    reserved: &NominatedRejections,
    start: usize,
) -> Option<usize> {
    let mut best = None;
    let mut score = INFEASIBLE;
    let start = start.min(class.scores.len());
    for slots in [start..class.scores.len(), 0..start] {
        for slot in slots {
            if class.scores[slot] > score
                && reserved.iter().all(|(other, _)| *other != slot)
                && cycle.run_cluster_filters(slot).is_ok()
            {
                (best, score) = (Some(slot), class.scores[slot]);
            }
        }
    }
    best
}

/// The slots that pass all filters, in ascending order.
fn feasible(
    cycle: &CycleState<'_>,
    class: &EquivalenceClass,
    reserved: &NominatedRejections,
) -> Vec<u32> {
    let mut slots: Vec<u32> = Vec::with_capacity(class.codes.len());
    slots.extend((0..class.codes.len() as u32).filter(|slot| class.fits(*slot as usize)));
    if !reserved.is_empty() {
        slots.retain(|slot| reserved.iter().all(|(other, _)| *other != *slot as usize));
    }
    cycle.filter_many(&mut slots);
    slots
}

fn rejections(
    cycle: &CycleState<'_>,
    class: &EquivalenceClass,
    reserved: &NominatedRejections,
) -> NodeRejections {
    let mut rejections =
        NodeRejections { codes: class.codes.clone(), reasons: class.reasons.clone() };
    for slot in (0..class.codes.len()).filter(|slot| class.fits(*slot)) {
        if let Err((plugin, rejection)) = cycle.run_cluster_filters(slot) {
            rejections.codes[slot] = rejections.reasons.code(plugin, rejection);
        }
    }
    for (slot, (plugin, rejection)) in reserved {
        rejections.codes[*slot] = rejections.reasons.code(*plugin, rejection.clone());
    }
    rejections
}

/// Indexes of the plugins whose scores may differ between nodes, except for those whose scores the
/// class has cached.
fn scorers(cycle: &mut CycleState<'_>, class: &EquivalenceClass) -> Vec<usize> {
    let has_weight = |cycle: &CycleState<'_>, idx: usize| cycle.profile.weight(idx) > 0;
    let mut scorers = Vec::new();
    for (idx, raw) in node_scorers().zip(&class.raw) {
        if !raw.is_empty() && has_weight(cycle, idx) {
            scorers.push(idx);
        }
    }
    for (idx, plugin) in PLUGINS.iter().enumerate() {
        if plugin.scope() == Scope::Cluster && has_weight(cycle, idx) && plugin.scores_vary(cycle) {
            scorers.push(idx);
        }
    }
    scorers
}

/// Finds the feasible node with the highest total score.
fn best(
    cycle: &mut CycleState<'_>,
    class: &EquivalenceClass,
    feasible: &[u32],
    scorers: &[usize],
    start: usize,
) -> Option<usize> {
    if feasible.len() < 2 {
        return feasible.first().map(|slot| *slot as usize);
    }
    for idx in scorers {
        PLUGINS[*idx].pre_score(cycle, feasible);
    }
    let groups = groups(cycle, class, scorers);
    let mut leaders = groups.leaders(feasible, &class.scores);
    let totals = totals(cycle, class, &leaders, scorers);
    let max = totals.iter().max()?;
    let mut is_best = totals.iter().map(|total| total == max);
    leaders.retain(|_| is_best.next() == Some(true));
    let n_before = feasible.partition_point(|slot| (*slot as usize) < start);
    let (before, later) = feasible.split_at(n_before);
    let is_best = groups.equals(&leaders, &class.scores);
    let mut slots = later.iter().chain(before).copied();
    slots.find(is_best).map(|slot| slot as usize)
}

/// Groups nodes by everything that these scores depend on, or puts each node in its own group if
/// there would be too many.
fn groups(cycle: &CycleState<'_>, class: &EquivalenceClass, scorers: &[usize]) -> ScoreGroups {
    let n_slots = class.scores.len();
    let mut groups = ScoreGroups::one(n_slots);
    let is_grouped = scorers.iter().all(|idx| {
        let Some(position) = node_scorers().position(|scorer| scorer == *idx) else {
            return PLUGINS[*idx].split_groups(cycle, &mut groups);
        };
        let raw = &class.raw[position];
        let max = raw.iter().copied().max().unwrap_or(0);
        groups.split(max as usize + 1, raw.iter().map(|score| *score as u32))
    });
    if is_grouped { groups } else { ScoreGroups::each(n_slots) }
}

/// The total scores, in the order of `slots`.
fn totals(
    cycle: &CycleState<'_>,
    class: &EquivalenceClass,
    slots: &[u32],
    scorers: &[usize],
) -> Vec<i64> {
    let score = |slot: &u32| i64::from(class.scores[*slot as usize]);
    let mut totals: Vec<i64> = slots.iter().map(score).collect();
    for idx in scorers {
        let plugin = PLUGINS[*idx];
        let cached = node_scorers().position(|scorer| scorer == *idx);
        let raw_score = |&slot: &u32| match cached {
            Some(position) => i64::from(class.raw[position][slot as usize]),
            None => plugin.score(cycle, slot as usize),
        };
        let mut scores: Vec<i64> = slots.iter().map(raw_score).collect();
        plugin.normalize_score(cycle, &mut scores);
        let weight = cycle.profile.weight(*idx);
        for (total, score) in totals.iter_mut().zip(&scores) {
            *total += score * weight;
        }
    }
    totals
}
