//! The equivalence cache: keeps the results of node-local plugins for pods with the same signature,
//! so that only nodes that have changed are evaluated again.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use crate::framework::score_groups::INFEASIBLE;
use crate::framework::{
    CycleState, MATCHES_NODE_AFFINITY, MAX_SCORE, Rejection, Scope, TOLERATES_TAINTS,
};
use crate::plugins::node_affinity::NodeAffinity;
use crate::plugins::registry::{PLUGINS, plugin_index};
use crate::plugins::{node_affinity, taint_toleration};

/// Maximum number of cached results (classes times nodes). The cache is cleared when it is
/// exceeded.
const MAX_CACHED_RESULTS: usize = 4 << 20;

/// Filter code of a slot without a node.
pub const ABSENT: u16 = 0;
/// Filter code of a node that passes.
pub const FITS: u16 = 1;
/// Filter codes from this one on are indexes into a `RejectionTable`.
const FIRST_REJECTION: u16 = 2;

/// Interns (plugin index, rejection) pairs, so that each node only needs a 16-bit code.
#[derive(Debug, Clone, Default)]
pub struct RejectionTable(Vec<(usize, Rejection)>);

impl RejectionTable {
    /// Returns the code of a plugin's rejection, and adds the rejection if it is new.
    pub fn code(&mut self, plugin: usize, rejection: Rejection) -> u16 {
        let entry = (plugin, rejection);
        let existing = self.0.iter().position(|it| *it == entry);
        let idx = existing.unwrap_or_else(|| {
            self.0.push(entry);
            self.0.len() - 1
        });
        u16::try_from(idx + usize::from(FIRST_REJECTION)).unwrap_or(u16::MAX)
    }

    /// The rejection behind a code. `None` for `ABSENT` and `FITS`.
    pub fn get(&self, code: u16) -> Option<&(usize, Rejection)> {
        self.0.get(usize::from(code.checked_sub(FIRST_REJECTION)?))
    }
}

/// Cached plugin results for pods with one signature.
#[derive(Debug, Default)]
pub struct EquivalenceClass {
    /// Per slot: `ABSENT`, `FITS`, or the code of a rejection in `reasons`.
    pub codes: Vec<u16>,
    pub reasons: RejectionTable,
    /// Per slot: the bits `MATCHES_NODE_AFFINITY` and `TOLERATES_TAINTS`.
    pub eligible: Vec<u8>,
    /// Per slot: the weighted sum of the scores of `Scope::Usage` plugins.
    pub scores: Vec<i32>,
    /// Raw scores per slot, for each of `node_scorers`. A vector stays empty while all of its
    /// scores are 0.
    pub raw: [Vec<i32>; 2],
    /// Like `codes`, but only for `Scope::Node` plugins.
    node_codes: Vec<u16>,
    /// Positions in the node table's change logs up to which the results are current.
    changed: Option<u64>,
    used: Option<u64>,
}

/// Indexes of the `Scope::Node` plugins that score.
pub fn node_scorers() -> impl Iterator<Item = usize> {
    (0..PLUGINS.len())
        .filter(|&idx| PLUGINS[idx].scope() == Scope::Node && PLUGINS[idx].weight() > 0)
}

impl EquivalenceClass {
    /// Evaluates the nodes that have changed since the last refresh, or all nodes if that is
    /// cheaper.
    pub fn refresh(&mut self, cycle: &CycleState<'_>) {
        let table = &cycle.cache.table;
        let n_slots = table.n_slots();
        let changed = self.changed.and_then(|cursor| table.changed.since(cursor));
        let used = self.used.and_then(|cursor| table.used.since(cursor));
        match (changed, used) {
            (Some(changed), Some(used)) if changed.len() + used.len() < n_slots => {
                self.resize(n_slots);
                for slot in changed {
                    self.evaluate_node(cycle, *slot as usize);
                    self.evaluate_usage(cycle, *slot as usize);
                }
                for slot in used {
                    self.evaluate_usage(cycle, *slot as usize);
                }
            }
            _ => {
                *self = Self::default();
                self.resize(n_slots);
                let named = self.reject_unnamed(cycle);
                for slot in named.unwrap_or_else(|| (0..n_slots).collect()) {
                    self.evaluate_node(cycle, slot);
                    self.evaluate_usage(cycle, slot);
                }
            }
        }
        self.changed = Some(table.changed.cursor());
        self.used = Some(table.used.cursor());
    }

    fn resize(&mut self, n_slots: usize) {
        self.codes.resize(n_slots, ABSENT);
        self.node_codes.resize(n_slots, ABSENT);
        self.eligible.resize(n_slots, 0);
        self.scores.resize(n_slots, INFEASIBLE);
        for raw in self.raw.iter_mut().filter(|raw| !raw.is_empty()) {
            raw.resize(n_slots, 0);
        }
    }

    /// Rejects all nodes, and returns the slots of those that the pod names, which the caller
    /// evaluates. `None` if the pod names none, or has constraints that may depend on other nodes.
    fn reject_unnamed(&mut self, cycle: &CycleState<'_>) -> Option<Vec<usize>> {
        let pod = cycle.pod;
        let table = &cycle.cache.table;
        let names = pod.node_names.as_ref()?;
        if !(pod.hard_spread.is_empty() && pod.soft_spread.is_empty()) {
            return None;
        }
        let (plugin, rejection) = not_named();
        let code = self.reasons.code(plugin, rejection);
        for slot in table.present() {
            (self.node_codes[slot], self.codes[slot]) = (code, code);
        }
        let named = names.iter().filter_map(|name| table.find(name));
        Some(named.collect())
    }

    fn evaluate_node(&mut self, cycle: &CycleState<'_>, slot: usize) {
        let table = &cycle.cache.table;
        if table.nodes[slot].is_none() {
            (self.node_codes[slot], self.eligible[slot]) = (ABSENT, 0);
            return;
        }
        let matches_affinity = node_affinity::admits(table, cycle.pod, slot);
        let tolerated = taint_toleration::tolerates(table, cycle.pod, slot);
        self.eligible[slot] = u8::from(matches_affinity) * MATCHES_NODE_AFFINITY
            + u8::from(tolerated) * TOLERATES_TAINTS;
        let result = if node_affinity::is_named(table, cycle.pod, slot) {
            cycle.run_local_filters(Scope::Node, slot)
        } else {
            Err(not_named())
        };
        self.node_codes[slot] = match result {
            Ok(()) => FITS,
            Err((plugin, rejection)) => self.reasons.code(plugin, rejection),
        };
        for (raw, idx) in self.raw.iter_mut().zip(node_scorers()) {
            let score = PLUGINS[idx].score(cycle, slot) as i32;
            if score != 0 && raw.is_empty() {
                raw.resize(self.codes.len(), 0);
            }
            if !raw.is_empty() {
                raw[slot] = score;
            }
        }
    }

    fn evaluate_usage(&mut self, cycle: &CycleState<'_>, slot: usize) {
        (self.codes[slot], self.scores[slot]) = (self.node_codes[slot], INFEASIBLE);
        if self.node_codes[slot] != FITS {
            return;
        }
        match cycle.run_local_filters(Scope::Usage, slot) {
            Err((plugin, rejection)) => self.codes[slot] = self.reasons.code(plugin, rejection),
            Ok(()) => self.scores[slot] = usage_score(cycle, slot),
        }
    }

    /// Whether a node passes all node-local filters.
    pub fn fits(&self, slot: usize) -> bool {
        self.codes.get(slot) == Some(&FITS)
    }

    /// The slot with the best `Scope::Usage` score. Ties go to the first slot at or after `start`.
    pub fn best(&self, start: usize) -> Option<usize> {
        let best = self.scores.iter().copied().max()?;
        if best == INFEASIBLE {
            return None;
        }
        let is_best = |score: &i32| *score == best;
        let start = start.min(self.scores.len());
        let later = self.scores[start..].iter().position(is_best);
        later.map(|idx| idx + start).or_else(|| self.scores.iter().position(is_best))
    }
}

/// The rejection of a node that is not among those that the pod names.
fn not_named() -> (usize, Rejection) {
    let plugin = plugin_index(NodeAffinity::NAME).expect("NodeAffinity is a registered plugin");
    (plugin, Rejection::unresolvable(node_affinity::NOT_NAMED))
}

fn usage_score(cycle: &CycleState<'_>, slot: usize) -> i32 {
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

#[derive(Debug, Default)]
pub struct EquivalenceCache {
    // Never iterated, so the hash order cannot affect decisions.
    by_signature: HashMap<Arc<str>, EquivalenceClass, BuildHasherDefault<DefaultHasher>>,
}

impl EquivalenceCache {
    /// Removes a class from the cache, or creates an empty one. Return it with `put`.
    pub fn take(&mut self, signature: &Arc<str>) -> EquivalenceClass {
        self.by_signature.remove(signature).unwrap_or_default()
    }

    pub fn put(&mut self, signature: Arc<str>, class: EquivalenceClass) {
        if (self.by_signature.len() + 1) * class.codes.len() > MAX_CACHED_RESULTS {
            self.by_signature.clear();
        }
        self.by_signature.insert(signature, class);
    }
}
