//! Counts pods by node and topology, for affinity and spreading.
//!
//! Pods with the same namespace and labels form a group, so a selector matches either all pods of a
//! group or none. A counter is created when a pending pod first needs it, and is then updated as
//! pods are added and removed. Reading it takes time proportional to the nodes that have matching
//! pods, not to the number of pods. The terms of placed pods are counted likewise. Groups, counters
//! and terms find each other through a `selector_index`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::cache::selector_index::{Anchor, AnchorIndex};
use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::TopologyColumn;
use crate::cache::topology_counts::TopologyCounts;
use crate::pod_info::interner::RECENT_GROUPS;
use crate::pod_info::label_group::LabelGroup;
use crate::pod_info::selector::{Labels, Selector};
use crate::pod_info::{AffinityTerm, PodInfo, PodSet};

/// Maximum number of counters. At this limit all are dropped, and rebuilt on demand.
const MAX_COUNTERS: usize = 4096;
/// Unused terms and empty groups are collected once there are twice as many as after the last
/// collection, plus this many.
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
        Self { sets: terms.iter().map(|term| term.pods.clone()).collect(), skip_terminating: false }
    }

    /// The pods that a spread constraint counts.
    pub fn for_spread(pods: &Arc<PodSet>) -> Self {
        Self { sets: vec![pods.clone()], skip_terminating: true }
    }
}

/// The kind of a placed pod's term, which decides how it affects pending pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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

/// The placed pods of a label group, per node.
#[derive(Debug)]
struct GroupCounts {
    group: Arc<LabelGroup>,
    all: SparseCounts,
    non_terminating: SparseCounts,
}

/// All pod counters, and the affinity terms of placed pods.
#[derive(Debug, Default)]
pub struct PodCounters {
    groups: Vec<GroupCounts>,
    group_ids: HashMap<Arc<LabelGroup>, u32>,
    group_index: AnchorIndex,
    counters: Vec<(CounterKey, TopologyCounts)>,
    keys: BTreeMap<CounterKey, u32>,
    counter_index: AnchorIndex,
    terms: Vec<ExistingTerm>,
    term_ids: HashMap<(TermKind, AffinityTerm), u32>,
    term_index: AnchorIndex,
    /// The number of groups and terms after the last collection.
    n_used: usize,
    namespaces: BTreeMap<String, Labels>,
}

fn is_in(namespaces: &BTreeMap<String, Labels>, set: &PodSet, group: &LabelGroup) -> bool {
    let namespace = &*group.namespace;
    let selects = |it: &Selector| it.matches(&namespaces.get(namespace));
    let in_namespace =
        set.namespaces.contains(namespace) || set.namespace_selector.as_ref().is_some_and(selects);
    in_namespace && set.selector.matches(group)
}

fn is_in_all(namespaces: &BTreeMap<String, Labels>, key: &CounterKey, group: &LabelGroup) -> bool {
    key.sets.iter().all(|set| is_in(namespaces, set, group))
}

impl PodCounters {
    /// Sets a namespace's labels, and drops the counters if any may depend on them.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        if self.namespaces.get(name) == Some(&labels) {
            return;
        }
        self.namespaces.insert(name.into(), labels);
        let depends = |set: &Arc<PodSet>| set.namespace_selector.is_some();
        if self.counters.iter().flat_map(|it| &it.0.sets).any(depends) {
            self.clear_counters();
        }
    }

    fn clear_counters(&mut self) {
        self.keys.clear();
        self.counters.clear();
        self.counter_index = AnchorIndex::default();
    }

    pub fn is_in(&self, set: &PodSet, pod: &PodInfo) -> bool {
        is_in(&self.namespaces, set, &pod.group)
    }

    /// Adds (`sign` 1) or subtracts (`sign` -1) a placed pod.
    pub fn account(&mut self, pod: &PodInfo, slot: usize, sign: i64, columns: &[TopologyColumn]) {
        let non_terminating = !pod.is_terminating();
        let group = self.group(&pod.group);
        group.all.add(slot, sign);
        if non_terminating {
            group.non_terminating.add(slot, sign);
        }
        for id in self.counter_index.find(Anchor::of_group(&pod.group)) {
            let (key, pods) = &mut self.counters[id as usize];
            if (non_terminating || !key.skip_terminating)
                && is_in_all(&self.namespaces, key, &pod.group)
            {
                pods.add(columns, slot, sign);
            }
        }
        for (kind, term) in pod.affinity_terms() {
            self.term(kind, term).add(columns, slot, sign);
        }
    }

    fn group(&mut self, group: &Arc<LabelGroup>) -> &mut GroupCounts {
        // During the initial load, a pod's group is usually among the last ones, which saves
        // hashing its labels.
        let mut last = self.groups.iter().enumerate().rev().take(RECENT_GROUPS);
        let recent = last.find(|(_, it)| Arc::ptr_eq(&it.group, group));
        let known = recent.map(|(id, _)| id as u32).or_else(|| self.group_ids.get(group).copied());
        let id = known.unwrap_or_else(|| {
            self.push_group(GroupCounts {
                group: Arc::clone(group),
                all: SparseCounts::default(),
                non_terminating: SparseCounts::default(),
            })
        });
        &mut self.groups[id as usize]
    }

    fn push_group(&mut self, counts: GroupCounts) -> u32 {
        let id = self.groups.len() as u32;
        self.group_ids.insert(Arc::clone(&counts.group), id);
        self.group_index.insert(id, Anchor::of_group(&counts.group));
        self.groups.push(counts);
        id
    }

    fn term(&mut self, kind: TermKind, term: &AffinityTerm) -> &mut TopologyCounts {
        let known = self.term_ids.get(&(kind, term.clone())).copied();
        let id = known.unwrap_or_else(|| {
            let term = term.clone();
            let pods = TopologyCounts::default();
            self.push_term(ExistingTerm { kind, term, pods })
        });
        &mut self.terms[id as usize].pods
    }

    fn push_term(&mut self, existing: ExistingTerm) -> u32 {
        let id = self.terms.len() as u32;
        let anchors = self.anchors(std::slice::from_ref(&existing.term.pods), &self.term_index);
        self.term_index.insert(id, anchors);
        self.term_ids.insert((existing.kind, existing.term.clone()), id);
        self.terms.push(existing);
        id
    }

    /// Chooses the anchors for `sets` that list the fewest groups and the fewest other selectors of
    /// `index`.
    fn anchors(&self, sets: &[Arc<PodSet>], index: &AnchorIndex) -> Vec<Anchor> {
        Anchor::of_sets(sets, |it| self.group_index.count(it) + index.count(it))
    }

    /// Drops unused terms and empty groups once there may be many, and all counters once there are
    /// too many. This invalidates ids, so it must only be called between scheduling cycles.
    pub fn collect_garbage(&mut self) {
        if self.counters.len() >= MAX_COUNTERS {
            self.clear_counters();
        }
        if self.groups.len() + self.terms.len() < 2 * self.n_used + GC_THRESHOLD {
            return;
        }
        // Rebuilding the indexes is only worth it if there is much to drop, which is not so after
        // the initial load.
        let has_pods = |counts: &GroupCounts| !counts.all.is_empty();
        let is_used = |term: &ExistingTerm| !term.pods.per_node.is_empty();
        self.n_used = self.groups.iter().filter(|it| has_pods(it)).count()
            + self.terms.iter().filter(|it| is_used(it)).count();
        if self.groups.len() + self.terms.len() < self.n_used + self.n_used / 2 {
            return;
        }
        self.group_ids.clear();
        self.group_index = AnchorIndex::default();
        for counts in std::mem::take(&mut self.groups).into_iter().filter(has_pods) {
            self.push_group(counts);
        }
        self.term_ids.clear();
        self.term_index = AnchorIndex::default();
        for term in std::mem::take(&mut self.terms).into_iter().filter(is_used) {
            self.push_term(term);
        }
    }

    /// Drops all counts per domain. Must be called when the topology columns are dropped.
    pub fn clear_domain_counts(&mut self) {
        let counters = self.counters.iter_mut().map(|(_, pods)| pods);
        let terms = self.terms.iter_mut().map(|term| &mut term.pods);
        counters.chain(terms).for_each(TopologyCounts::clear_domain_counts);
    }

    /// Returns the index of a counter, and creates the counter if necessary.
    pub fn counter(&mut self, key: CounterKey) -> usize {
        if let Some(id) = self.keys.get(&key) {
            return *id as usize;
        }
        let mut counts = TopologyCounts::default();
        let anchors = self.anchors(&key.sets, &self.counter_index);
        for id in self.group_index.find(anchors.iter().copied()) {
            let group = &self.groups[id as usize];
            if is_in_all(&self.namespaces, &key, &group.group) {
                let pods = if key.skip_terminating { &group.non_terminating } else { &group.all };
                pods.iter().for_each(|(slot, count)| counts.per_node.add(slot, i64::from(count)));
            }
        }
        self.counter_index.insert(self.counters.len() as u32, anchors);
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
    pub fn matching_terms(&self, pod: &PodInfo) -> Vec<u32> {
        let mut ids = self.term_index.find(Anchor::of_group(&pod.group));
        ids.retain(|id| {
            let existing = self.existing_term(*id);
            !existing.pods.per_node.is_empty() && self.is_in(&existing.term.pods, pod)
        });
        ids
    }

    pub fn existing_term(&self, id: u32) -> &ExistingTerm {
        &self.terms[id as usize]
    }

    pub fn existing_term_mut(&mut self, id: u32) -> &mut ExistingTerm {
        &mut self.terms[id as usize]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod_info::interner::PodInterner;

    #[test]
    fn rollouts_leave_no_groups_or_terms_behind() {
        let mut interner = PodInterner::default();
        let mut counters = PodCounters::default();
        let mut pod = |version: usize| {
            let labels = json!({"version": version.to_string()});
            let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": labels}});
            let pod = json!({"metadata": {"namespace": "default", "labels": labels}, "spec": {"containers": [],
                "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}});
            interner.intern_decoded(&Arc::new(serde_json::from_value(pod).unwrap()))
        };
        let kept = pod(0);
        counters.account(&kept, 3, 1, &[]);
        for version in 1..2 * GC_THRESHOLD {
            let replaced = pod(version);
            counters.account(&replaced, 0, 1, &[]);
            counters.account(&replaced, 0, -1, &[]);
            counters.collect_garbage();
        }
        assert!(counters.groups.len() + counters.terms.len() < GC_THRESHOLD + 4);
        assert_eq!(counters.matching_terms(&kept), [0]);
        let counter = counters.counter(CounterKey::for_terms(&kept.anti_affinity));
        let pods = &counters.pod_counts(counter).per_node;
        assert_eq!(Vec::from_iter(pods.iter()), [(3, 1)]);
    }
}
