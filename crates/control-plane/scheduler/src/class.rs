//! Caches the results of node-local plugins for pods with the same signature, and only evaluates nodes again that have changed.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use crate::framework::{Cycle, MAX_SCORE, PLUGINS, Rejection, Scope};
use crate::plugins::{node_affinity, taint_toleration};

/// Answers kept, over all classes and nodes; beyond it all are dropped.
const ANSWERS: usize = 16 << 20;

/// Codes of `Class::codes` that are no refusal.
pub const ABSENT: u16 = 0;
pub const FITS: u16 = 1;
const REFUSED: u16 = 2;

/// The pod's own rules for a node, as spreading asks them.
pub const ADMITTED: u8 = 1;
/// See `ADMITTED`.
pub const TOLERATED: u8 = 2;

/// Score of a node that is refused.
pub const NEVER: i32 = i32::MIN;

/// Refusals, each once.
#[derive(Debug, Clone, Default)]
pub struct Reasons(Vec<(usize, Rejection)>);

impl Reasons {
    /// The code of a refusal by the plugin at `plugin`.
    pub fn code(&mut self, plugin: usize, why: Rejection) -> u16 {
        let known = self.0.iter().position(|it| it.0 == plugin && it.1 == why);
        let idx = known.unwrap_or_else(|| {
            self.0.push((plugin, why));
            self.0.len() - 1
        });
        u16::try_from(idx + usize::from(REFUSED)).unwrap_or(u16::MAX)
    }

    /// The refusal of a code, unless it is none.
    pub fn get(&self, code: u16) -> Option<&(usize, Rejection)> {
        self.0.get(usize::from(code.checked_sub(REFUSED)?))
    }
}

/// Answers for one signature.
#[derive(Debug, Default)]
pub struct Class {
    /// `ABSENT`, `FITS` or a code of `reasons`, per slot.
    pub codes: Vec<u16>,
    /// Refusals.
    pub reasons: Reasons,
    /// `ADMITTED` and `TOLERATED`, per slot.
    pub eligible: Vec<u8>,
    /// Weighted scores of the plugins of scope `Usage`, per slot.
    pub scores: Vec<i32>,
    /// Raw scores of the plugins of scope `Node`, per slot, in order; empty while all are 0.
    pub raw: [Vec<i32>; 2],
    /// Codes of the plugins of scope `Node`.
    fixed: Vec<u16>,
    changed: Option<u64>,
    used: Option<u64>,
}

/// Places of the plugins of scope `Node` that score.
pub fn fixed_scorers() -> impl Iterator<Item = usize> {
    let scores = |idx: &usize| {
        let plugin = PLUGINS[*idx];
        plugin.scope() == Scope::Node && plugin.weight() > 0
    };
    (0..PLUGINS.len()).filter(scores)
}

impl Class {
    /// Brings the answers up to date.
    pub fn refresh(&mut self, cycle: &Cycle<'_>) {
        let table = &cycle.cache.table;
        let n_slots = table.n_slots();
        let changed = self.changed.and_then(|cursor| table.changed.since(cursor));
        let used = self.used.and_then(|cursor| table.used.since(cursor));
        match (changed, used) {
            (Some(changed), Some(used)) if changed.len() + used.len() < n_slots => {
                self.resize(n_slots);
                for slot in changed {
                    self.judge_node(cycle, *slot as usize);
                    self.judge_usage(cycle, *slot as usize);
                }
                for slot in used {
                    self.judge_usage(cycle, *slot as usize);
                }
            }
            _ => {
                *self = Self::default();
                self.resize(n_slots);
                let named = self.refuse_others(cycle);
                for slot in named.unwrap_or_else(|| (0..n_slots).collect()) {
                    self.judge_node(cycle, slot);
                    self.judge_usage(cycle, slot);
                }
            }
        }
        self.changed = Some(table.changed.cursor());
        self.used = Some(table.used.cursor());
    }

    fn resize(&mut self, n_slots: usize) {
        self.codes.resize(n_slots, ABSENT);
        self.fixed.resize(n_slots, ABSENT);
        self.eligible.resize(n_slots, 0);
        self.scores.resize(n_slots, NEVER);
        for raw in self.raw.iter_mut().filter(|raw| !raw.is_empty()) {
            raw.resize(n_slots, 0);
        }
    }

    /// Rejects all nodes except those that the pod names, and returns these. `None` if the pod names none, or has constraints
    /// that may depend on other nodes.
    fn refuse_others(&mut self, cycle: &Cycle<'_>) -> Option<Vec<usize>> {
        let (pod, table) = (cycle.pod, &cycle.cache.table);
        let names = pod.only_on.as_ref()?;
        if !(pod.hard_spread.is_empty() && pod.soft_spread.is_empty()) {
            return None;
        }
        let (plugin, why) = node_affinity::not_named();
        let code = self.reasons.code(plugin, why);
        for slot in table.present() {
            (self.fixed[slot], self.codes[slot]) = (code, code);
        }
        let named = names.iter().filter_map(|name| table.find(name));
        Some(named.collect())
    }

    fn judge_node(&mut self, cycle: &Cycle<'_>, slot: usize) {
        let table = &cycle.cache.table;
        if table.nodes[slot].is_none() {
            (self.fixed[slot], self.eligible[slot]) = (ABSENT, 0);
            return;
        }
        let admitted = node_affinity::admits(table, cycle.pod, slot);
        let tolerated = taint_toleration::tolerates(table, cycle.pod, slot);
        self.eligible[slot] = u8::from(admitted) * ADMITTED + u8::from(tolerated) * TOLERATED;
        let allowed = node_affinity::is_named(table, cycle.pod, slot)
            .and_then(|()| cycle.filter_local(Scope::Node, slot));
        self.fixed[slot] = match allowed {
            Ok(()) => FITS,
            Err((plugin, why)) => self.reasons.code(plugin, why),
        };
        for (raw, idx) in self.raw.iter_mut().zip(fixed_scorers()) {
            let score = PLUGINS[idx].score(cycle, slot) as i32;
            if score != 0 && raw.is_empty() {
                raw.resize(self.codes.len(), 0);
            }
            if !raw.is_empty() {
                raw[slot] = score;
            }
        }
    }

    fn judge_usage(&mut self, cycle: &Cycle<'_>, slot: usize) {
        (self.codes[slot], self.scores[slot]) = (self.fixed[slot], NEVER);
        if self.fixed[slot] != FITS {
            return;
        }
        match cycle.filter_local(Scope::Usage, slot) {
            Err((plugin, why)) => self.codes[slot] = self.reasons.code(plugin, why),
            Ok(()) => self.scores[slot] = usage_score(cycle, slot),
        }
    }

    /// Whether node-local plugins let the pod go to a slot.
    pub fn fits(&self, slot: usize) -> bool {
        self.codes.get(slot) == Some(&FITS)
    }

    /// The best slot by the scores of scope `Usage` alone; among equals the first at or after `start`.
    pub fn best(&self, start: usize) -> Option<usize> {
        let best = self.scores.iter().copied().max()?;
        if best == NEVER {
            return None;
        }
        let is_best = |score: &i32| *score == best;
        let start = start.min(self.scores.len());
        let later = self.scores[start..].iter().position(is_best);
        later
            .map(|idx| idx + start)
            .or_else(|| self.scores.iter().position(is_best))
    }
}

fn usage_score(cycle: &Cycle<'_>, slot: usize) -> i32 {
    let mut total = 0;
    for (idx, plugin) in PLUGINS.iter().enumerate() {
        let weight = cycle.profile.weight(idx);
        if weight > 0 && plugin.scope() == Scope::Usage {
            let score = plugin.score(cycle, slot);
            debug_assert!((0..=MAX_SCORE).contains(&score), "{}", plugin.name());
            total += weight * score;
        }
    }
    total as i32
}

/// All classes in use.
#[derive(Debug, Default)]
pub struct Classes {
    // Looked up, never walked: the order of hashes shows nowhere.
    by_signature: HashMap<Arc<str>, Class, BuildHasherDefault<DefaultHasher>>,
}

impl Classes {
    /// Takes a class out to work with; give it back with `put`.
    pub fn take(&mut self, signature: &Arc<str>) -> Class {
        self.by_signature.remove(signature).unwrap_or_default()
    }

    /// Gives a class back.
    pub fn put(&mut self, signature: Arc<str>, class: Class) {
        if (self.by_signature.len() + 1) * class.codes.len() > ANSWERS {
            self.by_signature.clear();
        }
        self.by_signature.insert(signature, class);
    }
}
