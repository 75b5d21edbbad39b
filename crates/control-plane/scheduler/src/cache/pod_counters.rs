//! Counts pods by node and topology, for affinity and spreading.
//!
//! Pods with the same namespace and labels form a group, so a selector matches either all pods of a group or none. A counter
//! is created when a pending pod first needs it, and is then updated as pods are added and removed. Reading it takes time
//! proportional to the nodes that have matching pods, not to the number of pods. The terms of placed pods are counted likewise.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::TopologyColumn;
use crate::cache::topology_counts::TopologyCounts;
use crate::pod_info::selector::{Labels, Selector};
use crate::pod_info::{AffinityTerm, PodInfo, PodSet};

/// Maximum number of counters. At this limit all are dropped, and rebuilt on demand.
const MAX_COUNTERS: usize = 4096;
/// Unused terms and empty groups are only collected once there are more entries than this.
const GC_THRESHOLD: usize = 1024;

/// Selects the pods that are in all of `sets`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CounterKey {
    pub sets: Vec<Arc<PodSet>>,
    /// Whether to leave out terminating pods, as topology spreading does.
    pub skip_terminating: bool,
}

impl CounterKey {
    /// The pods that match all of these affinity or anti-affinity terms.
    pub fn for_terms(terms: &[AffinityTerm]) -> Self {
        Self {
            sets: terms.iter().map(|term| term.pods.clone()).collect(),
            skip_terminating: false,
        }
    }

    /// The pods that a spread constraint counts.
    pub fn for_spread(pods: &Arc<PodSet>) -> Self {
        Self {
            sets: vec![pods.clone()],
            skip_terminating: true,
        }
    }
}

/// The kind of a placed pod's term, which decides how it affects pending pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TermKind {
    RequiredAntiAffinity,
    RequiredAffinity,
    /// Preferred affinity (positive weight) or anti-affinity (negative weight).
    Preferred(i64),
}

/// An affinity term that placed pods have.
#[derive(Debug)]
pub struct ExistingTerm {
    pub kind: TermKind,
    pub term: AffinityTerm,
    /// The pods that have the term.
    pub pods: TopologyCounts,
}

/// The ids in an append-only list that match a group. Only the first `seen` entries have been checked.
#[derive(Debug, Default)]
struct MatchCache {
    seen: usize,
    ids: Vec<u32>,
}

impl MatchCache {
    fn update(&mut self, n: usize, matches: impl Fn(usize) -> bool) -> &[u32] {
        let new = (self.seen..n).filter(|id| matches(*id));
        self.ids.extend(new.map(|id| id as u32));
        self.seen = n;
        &self.ids
    }
}

#[derive(Debug)]
struct LabelGroup {
    /// Any pod of the group, to match selectors against.
    sample: Arc<PodInfo>,
    all: SparseCounts,
    non_terminating: SparseCounts,
    matching_counters: MatchCache,
    matching_terms: MatchCache,
}

/// All pod counters, and the affinity terms of placed pods.
#[derive(Debug, Default)]
pub struct PodCounters {
    groups: BTreeMap<Arc<str>, LabelGroup>,
    keys: BTreeMap<CounterKey, u32>,
    counters: Vec<(CounterKey, TopologyCounts)>,
    terms: Vec<ExistingTerm>,
    term_ids: BTreeMap<(TermKind, AffinityTerm), u32>,
    namespaces: BTreeMap<String, Labels>,
}

fn is_in(namespaces: &BTreeMap<String, Labels>, set: &PodSet, pod: &PodInfo) -> bool {
    let empty = Labels::new();
    let namespace = pod.namespace();
    let selects = |it: &Selector| it.matches(namespaces.get(namespace).unwrap_or(&empty));
    let in_namespace =
        set.namespaces.contains(namespace) || set.namespace_selector.as_ref().is_some_and(selects);
    in_namespace && set.selector.matches(pod.labels().unwrap_or(&empty))
}

fn is_in_all(namespaces: &BTreeMap<String, Labels>, key: &CounterKey, pod: &PodInfo) -> bool {
    key.sets.iter().all(|set| is_in(namespaces, set, pod))
}

impl PodCounters {
    /// Sets a namespace's labels, and drops cached matches that may depend on them.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        if self.namespaces.get(name) == Some(&labels) {
            return;
        }
        self.namespaces.insert(name.into(), labels);
        let depends = |set: &Arc<PodSet>| set.namespace_selector.is_some();
        if self.counters.iter().flat_map(|it| &it.0.sets).any(depends) {
            self.clear_counters();
        }
        if self.terms.iter().any(|it| depends(&it.term.pods)) {
            self.clear_term_matches();
        }
    }

    fn clear_term_matches(&mut self) {
        for group in self.groups.values_mut() {
            group.matching_terms = MatchCache::default();
        }
    }

    fn clear_counters(&mut self) {
        self.keys.clear();
        self.counters.clear();
        for group in self.groups.values_mut() {
            group.matching_counters = MatchCache::default();
        }
    }

    pub fn is_in(&self, set: &PodSet, pod: &PodInfo) -> bool {
        is_in(&self.namespaces, set, pod)
    }

    fn group(&mut self, pod: &Arc<PodInfo>) -> &mut LabelGroup {
        self.groups
            .entry(pod.group.clone())
            .or_insert_with(|| LabelGroup {
                sample: pod.clone(),
                all: SparseCounts::default(),
                non_terminating: SparseCounts::default(),
                matching_counters: MatchCache::default(),
                matching_terms: MatchCache::default(),
            })
    }

    /// Adds (`sign` 1) or subtracts (`sign` -1) a placed pod.
    pub fn account(
        &mut self,
        pod: &Arc<PodInfo>,
        slot: usize,
        sign: i64,
        columns: &[TopologyColumn],
    ) {
        let non_terminating = !pod.is_terminating();
        let group = self.group(pod);
        group.all.add(slot, sign);
        if non_terminating {
            group.non_terminating.add(slot, sign);
        }
        let mut matching = std::mem::take(&mut group.matching_counters);
        let (counters, namespaces) = (&mut self.counters, &self.namespaces);
        matching.update(counters.len(), |id| {
            is_in_all(namespaces, &counters[id].0, pod)
        });
        for id in &matching.ids {
            let (key, pods) = &mut counters[*id as usize];
            if non_terminating || !key.skip_terminating {
                pods.add(columns, slot, sign);
            }
        }
        self.group(pod).matching_counters = matching;
        for (kind, term) in pod.affinity_terms() {
            self.term(kind, term).add(columns, slot, sign);
        }
    }

    fn term(&mut self, kind: TermKind, term: &AffinityTerm) -> &mut TopologyCounts {
        let id = *self
            .term_ids
            .entry((kind, term.clone()))
            .or_insert_with(|| {
                let (term, pods) = (term.clone(), TopologyCounts::default());
                self.terms.push(ExistingTerm { kind, term, pods });
                self.terms.len() as u32 - 1
            });
        &mut self.terms[id as usize].pods
    }

    /// Drops unused terms and empty groups once there are many, and all counters once there are too many. This invalidates
    /// ids, so it must only be called between scheduling cycles.
    pub fn collect_garbage(&mut self, n_pods: usize) {
        if self.counters.len() >= MAX_COUNTERS {
            self.clear_counters();
        }
        let used = |term: &ExistingTerm| !term.pods.per_node.is_empty();
        if self.terms.len() > GC_THRESHOLD
            && self.terms.len() > 2 * self.terms.iter().filter(|term| used(term)).count()
        {
            self.terms.retain(used);
            let ids = self.terms.iter().zip(0..);
            self.term_ids = ids
                .map(|(term, id)| ((term.kind, term.term.clone()), id))
                .collect();
            self.clear_term_matches();
        }
        if self.groups.len() > GC_THRESHOLD + 2 * n_pods {
            self.groups.retain(|_, group| !group.all.is_empty());
        }
    }

    /// Drops all counts per domain. Must be called when the topology columns are dropped.
    pub fn clear_domain_counts(&mut self) {
        let counters = self.counters.iter_mut().map(|(_, pods)| pods);
        let terms = self.terms.iter_mut().map(|term| &mut term.pods);
        counters
            .chain(terms)
            .for_each(TopologyCounts::clear_domain_counts);
    }

    /// Returns the index of a counter, and creates the counter if necessary.
    pub fn counter(&mut self, key: CounterKey) -> usize {
        if let Some(id) = self.keys.get(&key) {
            return *id as usize;
        }
        let mut counts = TopologyCounts::default();
        for group in self.groups.values() {
            if is_in_all(&self.namespaces, &key, &group.sample) {
                let pods = if key.skip_terminating {
                    &group.non_terminating
                } else {
                    &group.all
                };
                pods.iter()
                    .for_each(|(slot, count)| counts.per_node.add(slot, i64::from(count)));
            }
        }
        self.keys.insert(key.clone(), self.counters.len() as u32);
        self.counters.push((key, counts));
        self.counters.len() - 1
    }

    pub fn pod_counts(&self, counter: usize) -> &TopologyCounts {
        &self.counters[counter].1
    }

    pub fn pod_counts_mut(&mut self, counter: usize) -> &mut TopologyCounts {
        &mut self.counters[counter].1
    }

    /// The ids of placed pods' terms that match `pod`.
    pub fn matching_terms(&mut self, pod: &Arc<PodInfo>) -> Vec<u32> {
        if self.terms.is_empty() {
            return Vec::new();
        }
        let mut matching = std::mem::take(&mut self.group(pod).matching_terms);
        let (terms, namespaces) = (&self.terms, &self.namespaces);
        let found = matching.update(terms.len(), |id| {
            is_in(namespaces, &terms[id].term.pods, pod)
        });
        let is_used = |id: &&u32| !terms[**id as usize].pods.per_node.is_empty();
        let found = found.iter().filter(is_used).copied().collect();
        self.group(pod).matching_terms = matching;
        found
    }

    pub fn existing_term(&self, id: u32) -> &ExistingTerm {
        &self.terms[id as usize]
    }

    pub fn existing_term_mut(&mut self, id: u32) -> &mut ExistingTerm {
        &mut self.terms[id as usize]
    }
}
