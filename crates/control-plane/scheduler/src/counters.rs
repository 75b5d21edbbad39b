//! Counts pods by node and topology, for affinity and spreading.
//!
//! Pods of one namespace with equal labels are a group; every selector matches all of a group or nobody. A counter is
//! made when a pending pod first asks and is kept up to date as pods come and go, so a question costs the nodes that
//! have such pods, not the number of pods. Terms that placed pods carry are counted the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::column::Column;
use crate::counts::Counts;
use crate::labels::Labels;
use crate::pod_info::{PodInfo, PodSet, Term};
use crate::tally::Tally;

/// Distinct counters kept; beyond it all are dropped and built again as asked.
const COUNTERS: usize = 4096;
/// Terms and groups that nobody has any more are dropped once there are this many more than of the others.
const SPARE: usize = 1024;

/// What a counter counts: pods that are in all of the sets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CounterKey {
    /// The sets.
    pub sets: Vec<Arc<PodSet>>,
    /// Leave out pods that are being deleted, as spreading does.
    pub living_only: bool,
}

impl CounterKey {
    /// Pods of one (anti-)affinity term.
    pub fn of_term(term: &Term) -> Self {
        Self {
            sets: vec![term.pods.clone()],
            living_only: false,
        }
    }

    /// Pods that meet all required affinity terms at once.
    pub fn of_all(terms: &[Term]) -> Self {
        Self {
            sets: terms.iter().map(|term| term.pods.clone()).collect(),
            living_only: false,
        }
    }

    /// Pods that a spread constraint counts.
    pub fn of_spread(pods: &Arc<PodSet>) -> Self {
        Self {
            sets: vec![pods.clone()],
            living_only: true,
        }
    }
}

/// How a placed pod carries a term, for the rules that act on later pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Carry {
    /// Required anti-affinity.
    Apart,
    /// Required affinity.
    Together,
    /// Preferred, with its weight.
    Preferred(i64),
}

/// A term that placed pods carry.
#[derive(Debug)]
pub struct Carried {
    /// How.
    pub carry: Carry,
    /// The term.
    pub term: Term,
    /// Its carriers.
    pub pods: Tally,
}

/// Which entries of a growing list concern a group, as far as that was looked at.
#[derive(Debug, Default)]
struct Matching {
    seen: usize,
    ids: Vec<u32>,
}

impl Matching {
    fn look(&mut self, n: usize, concerns: impl Fn(usize) -> bool) -> &[u32] {
        let new = (self.seen..n).filter(|id| concerns(*id));
        self.ids.extend(new.map(|id| id as u32));
        self.seen = n;
        &self.ids
    }
}

#[derive(Debug)]
struct Group {
    sample: Arc<PodInfo>,
    all: Counts,
    living: Counts,
    counted: Matching,
    concerned: Matching,
}

/// All counts.
#[derive(Debug, Default)]
pub struct Counters {
    groups: BTreeMap<Arc<str>, Group>,
    keys: BTreeMap<CounterKey, u32>,
    counters: Vec<(CounterKey, Tally)>,
    terms: Vec<Carried>,
    term_ids: BTreeMap<(Carry, Term), u32>,
    namespaces: BTreeMap<String, Labels>,
}

/// Whether a pod is in a set.
fn is_in(namespaces: &BTreeMap<String, Labels>, set: &PodSet, pod: &PodInfo) -> bool {
    let empty = Labels::new();
    let namespace = pod.namespace();
    let in_namespace = set.namespaces.contains(namespace)
        || set
            .namespace_selector
            .as_ref()
            .is_some_and(|selector| selector.matches(namespaces.get(namespace).unwrap_or(&empty)));
    in_namespace && set.selector.matches(pod.labels().unwrap_or(&empty))
}

fn is_in_all(namespaces: &BTreeMap<String, Labels>, key: &CounterKey, pod: &PodInfo) -> bool {
    key.sets.iter().all(|set| is_in(namespaces, set, pod))
}

impl Counters {
    /// Sets a namespace's labels.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        if self.namespaces.get(name) == Some(&labels) {
            return;
        }
        self.namespaces.insert(name.into(), labels);
        let by_label = |set: &Arc<PodSet>| set.namespace_selector.is_some();
        if (self.counters.iter()).any(|(key, _)| key.sets.iter().any(by_label)) {
            self.forget_counters();
        }
        if self.terms.iter().any(|term| by_label(&term.term.pods)) {
            self.forget_concerns();
        }
    }

    fn forget_concerns(&mut self) {
        for group in self.groups.values_mut() {
            group.concerned = Matching::default();
        }
    }

    fn forget_counters(&mut self) {
        self.keys.clear();
        self.counters.clear();
        for group in self.groups.values_mut() {
            group.counted = Matching::default();
        }
    }

    /// Whether a pod is in a set.
    pub fn is_in(&self, set: &PodSet, pod: &PodInfo) -> bool {
        is_in(&self.namespaces, set, pod)
    }

    fn group(&mut self, pod: &Arc<PodInfo>) -> &mut Group {
        self.groups
            .entry(pod.group.clone())
            .or_insert_with(|| Group {
                sample: pod.clone(),
                all: Counts::default(),
                living: Counts::default(),
                counted: Matching::default(),
                concerned: Matching::default(),
            })
    }

    /// Counts a placed pod in (`sign` 1) or out (-1).
    pub fn account(&mut self, pod: &Arc<PodInfo>, slot: usize, sign: i64, columns: &[Column]) {
        let living = !pod.terminating();
        let group = self.group(pod);
        group.all.add(slot, sign);
        if living {
            group.living.add(slot, sign);
        }
        let mut counted = std::mem::take(&mut group.counted);
        let (counters, namespaces) = (&mut self.counters, &self.namespaces);
        counted.look(counters.len(), |id| {
            is_in_all(namespaces, &counters[id].0, pod)
        });
        for id in &counted.ids {
            let (key, pods) = &mut counters[*id as usize];
            if living || !key.living_only {
                pods.add(columns, slot, sign);
            }
        }
        self.group(pod).counted = counted;
        for (carry, term) in pod.carried() {
            self.term(carry, term).add(columns, slot, sign);
        }
    }

    fn term(&mut self, carry: Carry, term: &Term) -> &mut Tally {
        let key = (carry, term.clone());
        let id = match self.term_ids.get(&key) {
            Some(id) => *id as usize,
            None => {
                self.terms.push(Carried {
                    carry,
                    term: term.clone(),
                    pods: Tally::default(),
                });
                self.term_ids.insert(key, self.terms.len() as u32 - 1);
                self.terms.len() - 1
            }
        };
        &mut self.terms[id].pods
    }

    /// Drops terms that nobody carries and groups without pods, once there are many of them, and counters once there
    /// are too many. For between two pods: while one is looked at, its counters stay.
    pub fn tidy(&mut self, n_pods: usize) {
        if self.counters.len() >= COUNTERS {
            self.forget_counters();
        }
        let used = |term: &Carried| !term.pods.per_node.is_empty();
        if self.terms.len() > SPARE
            && self.terms.len() > 2 * self.terms.iter().filter(|term| used(term)).count()
        {
            self.terms.retain(used);
            let ids = self.terms.iter().zip(0..);
            self.term_ids = ids
                .map(|(term, id)| ((term.carry, term.term.clone()), id))
                .collect();
            self.forget_concerns();
        }
        if self.groups.len() > SPARE + 2 * n_pods {
            self.groups.retain(|_, group| !group.all.is_empty());
        }
    }

    /// Drops the sums by label, after the columns of the labels were removed.
    pub fn forget_sums(&mut self) {
        let counters = self.counters.iter_mut().map(|(_, pods)| pods);
        let terms = self.terms.iter_mut().map(|term| &mut term.pods);
        counters.chain(terms).for_each(Tally::forget_sums);
    }

    /// The place of a counter, which is made when missing.
    pub fn counter(&mut self, key: CounterKey) -> usize {
        if let Some(id) = self.keys.get(&key) {
            return *id as usize;
        }
        let mut tally = Tally::default();
        for group in self.groups.values() {
            if is_in_all(&self.namespaces, &key, &group.sample) {
                let pods = if key.living_only {
                    &group.living
                } else {
                    &group.all
                };
                let pods = pods.iter();
                pods.for_each(|(slot, count)| tally.per_node.add(slot, i64::from(count)));
            }
        }
        self.keys.insert(key.clone(), self.counters.len() as u32);
        self.counters.push((key, tally));
        self.counters.len() - 1
    }

    /// The pods of a counter.
    pub fn counted(&self, counter: usize) -> &Tally {
        &self.counters[counter].1
    }

    /// The same, to be summed up by a label.
    pub fn counted_mut(&mut self, counter: usize) -> &mut Tally {
        &mut self.counters[counter].1
    }

    /// Terms of placed pods that are about this pod.
    pub fn about(&mut self, pod: &Arc<PodInfo>) -> Vec<u32> {
        if self.terms.is_empty() {
            return Vec::new();
        }
        let mut concerned = std::mem::take(&mut self.group(pod).concerned);
        let (terms, namespaces) = (&self.terms, &self.namespaces);
        let found = concerned.look(terms.len(), |id| {
            is_in(namespaces, &terms[id].term.pods, pod)
        });
        let is_used = |id: &&u32| !terms[**id as usize].pods.per_node.is_empty();
        let found = found.iter().filter(is_used).copied().collect();
        self.group(pod).concerned = concerned;
        found
    }

    /// One of the terms that `about` found.
    pub fn carried(&self, id: u32) -> &Carried {
        &self.terms[id as usize]
    }

    /// The same, to be summed up by its label.
    pub fn carried_mut(&mut self, id: u32) -> &mut Carried {
        &mut self.terms[id as usize]
    }
}
