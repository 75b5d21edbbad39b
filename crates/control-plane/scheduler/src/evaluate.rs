//! Filters and scores of all nodes for one pod.

use crate::class::{Class, FITS, NEVER, Reasons, fixed_scorers};
use crate::framework::{Cycle, PLUGINS, Rejection, Scope};
use crate::kinds::Kinds;

/// Nodes that refuse although the filters let them pass, for the sake of pods that are nominated to them.
pub type Reserved = Vec<(usize, (usize, Rejection))>;

/// Why no node takes a pod.
#[derive(Debug, Clone, Default)]
pub struct Refusals {
    /// A code of `reasons` per slot.
    pub codes: Vec<u16>,
    /// What they mean.
    pub reasons: Reasons,
}

impl Refusals {
    /// Slots, each with the plugin that refused and why.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &(usize, Rejection))> {
        let codes = self.codes.iter().enumerate();
        codes.filter_map(|(slot, code)| Some((slot, self.reasons.get(*code)?)))
    }

    /// Each refusal with the number of its nodes.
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

    /// Each refusal with the number of its nodes, for people.
    pub fn counts(&self) -> Vec<(&Rejection, usize)> {
        self.counted().map(|((_, why), n)| (why, n)).collect()
    }

    /// The plugins that refused some node, a bit each.
    pub fn plugins(&self) -> u32 {
        self.counted()
            .fold(0, |mask, ((plugin, _), _)| mask | 1 << plugin)
    }
}

/// Finds the best node; among equals the first at or after `start`, so that equals take turns.
pub fn evaluate(
    cycle: &mut Cycle<'_>,
    class: &Class,
    reserved: &Reserved,
    start: usize,
) -> Result<usize, Refusals> {
    let scorers = scorers(cycle, class);
    let best = if scorers.is_empty() && reserved.is_empty() && !cycle.filters_cluster() {
        class.best(start)
    } else if scorers.is_empty() {
        best_that_passes(cycle, class, reserved, start)
    } else {
        let feasible = feasible(cycle, class, reserved);
        best(cycle, class, &feasible, &scorers, start)
    };
    best.ok_or_else(|| refusals(cycle, class, reserved))
}

/// The best by the scores of the class, where no others differ: filters are asked only of nodes that are better than the
/// best one yet.
fn best_that_passes(
    cycle: &Cycle<'_>,
    class: &Class,
    reserved: &Reserved,
    start: usize,
) -> Option<usize> {
    let mut best = None;
    let mut score = NEVER;
    let start = start.min(class.scores.len());
    for slots in [start..class.scores.len(), 0..start] {
        for slot in slots {
            if class.scores[slot] > score
                && reserved.iter().all(|(other, _)| *other != slot)
                && cycle.filter_cluster(slot).is_ok()
            {
                (best, score) = (Some(slot), class.scores[slot]);
            }
        }
    }
    best
}

/// Slots that take the pod, ascending.
fn feasible(cycle: &Cycle<'_>, class: &Class, reserved: &Reserved) -> Vec<u32> {
    let fits = class
        .codes
        .iter()
        .zip(0..)
        .filter(|(code, _)| **code == FITS);
    let mut slots: Vec<u32> = Vec::with_capacity(class.codes.len());
    slots.extend(fits.map(|(_, slot)| slot));
    if !reserved.is_empty() {
        slots.retain(|slot| reserved.iter().all(|(other, _)| *other != *slot as usize));
    }
    cycle.retain_cluster(&mut slots);
    slots
}

fn refusals(cycle: &Cycle<'_>, class: &Class, reserved: &Reserved) -> Refusals {
    let mut refusals = Refusals {
        codes: class.codes.clone(),
        reasons: class.reasons.clone(),
    };
    for slot in (0..class.codes.len()).filter(|slot| class.codes[*slot] == FITS) {
        if let Err((plugin, why)) = cycle.filter_cluster(slot) {
            refusals.codes[slot] = refusals.reasons.code(plugin, why);
        }
    }
    for (slot, (plugin, why)) in reserved {
        refusals.codes[*slot] = refusals.reasons.code(*plugin, why.clone());
    }
    refusals
}

/// Indexes of the plugins whose scores may differ between nodes, except for those whose scores the class has cached.
fn scorers(cycle: &mut Cycle<'_>, class: &Class) -> Vec<usize> {
    let weighs = |cycle: &Cycle<'_>, idx: usize| cycle.profile.weight(idx) > 0;
    let mut scorers = Vec::new();
    for (idx, raw) in fixed_scorers().zip(&class.raw) {
        if !raw.is_empty() && weighs(cycle, idx) {
            scorers.push(idx);
        }
    }
    for (idx, plugin) in PLUGINS.iter().enumerate() {
        if plugin.scope() == Scope::Cluster && weighs(cycle, idx) && plugin.scores(cycle) {
            scorers.push(idx);
        }
    }
    scorers
}

/// The best by all scores.
fn best(
    cycle: &mut Cycle<'_>,
    class: &Class,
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
    let kinds = kinds(cycle, class, scorers);
    let mut leaders = kinds.leaders(feasible, &class.scores);
    let totals = totals(cycle, class, &leaders, scorers);
    let most = totals.iter().max()?;
    let mut is_best = totals.iter().map(|total| total == most);
    leaders.retain(|_| is_best.next() == Some(true));
    let n_before = feasible.partition_point(|slot| (*slot as usize) < start);
    let (before, later) = feasible.split_at(n_before);
    let is_best = kinds.equals(&leaders, &class.scores);
    let mut slots = later.iter().chain(before).copied();
    slots.find(is_best).map(|slot| slot as usize)
}

/// Groups nodes by everything that these scores depend on, or puts each node in its own group if there would be too many.
fn kinds(cycle: &Cycle<'_>, class: &Class, scorers: &[usize]) -> Kinds {
    let n_slots = class.scores.len();
    let mut kinds = Kinds::one(n_slots);
    let are_few = scorers.iter().all(|idx| {
        let Some(fixed) = fixed_scorers().position(|fixed| fixed == *idx) else {
            return PLUGINS[*idx].part(cycle, &mut kinds);
        };
        let raw = &class.raw[fixed];
        let most = raw.iter().copied().max().unwrap_or(0);
        kinds.part(most as usize + 1, raw.iter().map(|score| *score as u32))
    });
    if are_few { kinds } else { Kinds::each(n_slots) }
}

/// The total scores, in the order of `slots`.
fn totals(cycle: &Cycle<'_>, class: &Class, slots: &[u32], scorers: &[usize]) -> Vec<i64> {
    let score = |slot: &u32| i64::from(class.scores[*slot as usize]);
    let mut totals: Vec<i64> = slots.iter().map(score).collect();
    for idx in scorers {
        let plugin = PLUGINS[*idx];
        let mut scores: Vec<i64> = match fixed_scorers().position(|fixed| fixed == *idx) {
            Some(fixed) => {
                let raw = |slot: &u32| i64::from(class.raw[fixed][*slot as usize]);
                slots.iter().map(raw).collect()
            }
            None => plugin.score_all(cycle, slots),
        };
        plugin.normalize_score(cycle, &mut scores);
        let weight = cycle.profile.weight(*idx);
        for (total, score) in totals.iter_mut().zip(&scores) {
            *total += score * weight;
        }
    }
    totals
}
