//! The scheduler's view of the cluster: nodes and their pods, volumes, Services and controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::column::Column;
use crate::counters::{CounterKey, Counters};
use crate::counts::Counts;
use crate::devices::Devices;
use crate::node_table::NodeTable;
use crate::pod_info::{PodInfo, Spread, Term};
use crate::volumes::Volumes;
use crate::workloads::Workloads;

#[derive(Debug)]
struct Placed {
    info: Arc<PodInfo>,
    node: Arc<str>,
    slot: usize,
}

/// Nodes and the pods on them.
#[derive(Debug, Default)]
pub struct Cache {
    /// The nodes.
    pub table: NodeTable,
    /// Claims and volumes.
    pub volumes: Volumes,
    /// Devices and claims on them.
    pub devices: Devices,
    /// Services and controllers.
    pub workloads: Workloads,
    /// Pods by what affinity and spreading ask.
    pub counters: Counters,
    placed: BTreeMap<Arc<str>, Placed>,
    on_node: Vec<BTreeMap<Arc<str>, Arc<PodInfo>>>,
    /// Placed pods by namespace and name of the claims that they use.
    claimed: BTreeMap<(String, String), u32>,
    /// Placed pods by priority.
    priorities: BTreeMap<i32, u32>,
}

/// Where a rule finds its answer: a counter and the column of the rule's topology label.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    /// Of `Counters`.
    pub counter: usize,
    /// Of `NodeTable`.
    pub column: usize,
}

/// Data that was looked up for a pending pod before its scheduling cycle, in the same order as the rules that it belongs to.
#[derive(Debug, Default)]
pub struct Asked {
    /// Terms of placed pods that are about it, with their columns.
    pub about: Vec<(u32, usize)>,
    /// Of required affinity. The counter, one for all, counts pods that meet all terms at once.
    pub together: Vec<Place>,
    /// Of required anti-affinity.
    pub apart: Vec<Place>,
    /// Of preferred terms.
    pub preferred: Vec<Place>,
    /// Of hard spread constraints.
    pub hard: Vec<Place>,
    /// Of soft spread constraints, or of the default ones.
    pub soft: Vec<Place>,
    /// The default spread constraints, where they apply.
    pub defaults: Vec<Spread>,
}

impl Cache {
    /// Where a pod is.
    pub fn node_of(&self, uid: &str) -> Option<&str> {
        self.placed.get(uid).map(|placed| &*placed.node)
    }

    /// The parsed pod, if placed.
    pub fn pod(&self, uid: &str) -> Option<&Arc<PodInfo>> {
        self.placed.get(uid).map(|placed| &placed.info)
    }

    /// Pods in a slot.
    pub fn pods_on(&self, slot: usize) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.on_node
            .get(slot)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// Whether a placed pod uses a claim.
    pub fn is_claimed(&self, namespace: &str, name: &str) -> bool {
        let key = (namespace.to_owned(), name.to_owned());
        self.claimed.contains_key(&key)
    }

    /// Whether some placed pod is less important.
    pub fn has_lower(&self, priority: i32) -> bool {
        let lowest = self.priorities.first_key_value();
        lowest.is_some_and(|(lowest, _)| *lowest < priority)
    }

    /// Puts a pod on a node, or replaces what is known of it there.
    pub fn place(&mut self, info: Arc<PodInfo>, node: &str) {
        if let Some(placed) = self.placed.get_mut(&info.uid)
            && &*placed.node == node
            && placed.info.counts_as(&info)
        {
            let slot = placed.slot;
            let old = std::mem::replace(&mut placed.info, info.clone());
            self.on_node[slot].insert(info.uid.clone(), info.clone());
            // A bound pod gets labels from its node.
            if old.group != info.group {
                let columns = &self.table.columns;
                self.counters.account(&old, slot, -1, columns);
                self.counters.account(&info, slot, 1, columns);
            }
            return;
        }
        self.unplace(&info.uid);
        let slot = self.table.slot(node);
        self.account(&info, slot, 1);
        if self.on_node.len() <= slot {
            self.on_node.resize_with(slot + 1, BTreeMap::new);
        }
        self.on_node[slot].insert(info.uid.clone(), info.clone());
        let uid = info.uid.clone();
        let node = node.into();
        self.placed.insert(uid, Placed { info, node, slot });
    }

    /// Takes a pod off its node; returns it and the node's name.
    pub fn unplace(&mut self, uid: &str) -> Option<(Arc<PodInfo>, Arc<str>)> {
        let placed = self.placed.remove(uid)?;
        self.on_node[placed.slot].remove(uid);
        self.account(&placed.info, placed.slot, -1);
        self.table.free_if_unused(&placed.node, placed.slot);
        Some((placed.info, placed.node))
    }

    fn account(&mut self, info: &Arc<PodInfo>, slot: usize, sign: i64) {
        self.table.account(slot, info, sign);
        let columns = &self.table.columns;
        self.counters.account(info, slot, sign, columns);
        count(&mut self.priorities, info.priority, sign);
        for claim in &info.claims {
            let key = (info.namespace().to_owned(), claim.clone());
            count(&mut self.claimed, key, sign);
        }
    }

    /// Makes the counters and columns that a pending pod's rules read, and finds what others say of it.
    pub fn prepare(&mut self, pod: &Arc<PodInfo>) -> Asked {
        self.counters.tidy(self.placed.len());
        if self.table.tidy() {
            self.counters.forget_sums();
        }
        let about = self.counters.about(pod);
        let about = about.into_iter().map(|id| (id, self.sum_up_carried(id)));
        let mut asked = Asked {
            about: about.collect(),
            defaults: self.default_spread(pod),
            ..Asked::default()
        };
        if !pod.affinity.is_empty() {
            let counter = self.counters.counter(CounterKey::of_all(&pod.affinity));
            let terms = pod.affinity.iter();
            let terms = terms.map(|term| self.place_of(counter, &term.topology_key));
            asked.together = terms.collect();
        }
        let mut place = |term: &Term| {
            let counter = self.counters.counter(CounterKey::of_term(term));
            self.place_of(counter, &term.topology_key)
        };
        asked.apart = pod.anti_affinity.iter().map(&mut place).collect();
        let preferred = pod.preferred.iter().map(|(_, term)| term);
        asked.preferred = preferred.map(&mut place).collect();
        let mut place = |spread: &Spread| {
            let counter = self.counters.counter(CounterKey::of_spread(&spread.pods));
            self.place_of(counter, &spread.topology_key)
        };
        asked.hard = pod.hard_spread.iter().map(&mut place).collect();
        let soft = pod.soft_spread.iter().chain(&asked.defaults);
        asked.soft = soft.map(&mut place).collect();
        asked
    }

    fn place_of(&mut self, counter: usize, key: &Arc<str>) -> Place {
        let column = self.table.column(key);
        let pods = self.counters.counted_mut(counter);
        pods.sum_up(&self.table.columns, column);
        Place { counter, column }
    }

    fn sum_up_carried(&mut self, id: u32) -> usize {
        let carried = self.counters.carried_mut(id);
        let column = self.table.column(&carried.term.topology_key);
        carried.pods.sum_up(&self.table.columns, column);
        column
    }

    /// The column of a place that `prepare` found, and the pods by its values.
    pub fn at(&self, place: Place) -> (&Column, &Counts) {
        let pods = self.counters.counted(place.counter);
        (
            &self.table.columns[place.column],
            pods.by_value(place.column),
        )
    }

    /// The same for a term that placed pods carry.
    pub fn carried_at(&self, (id, column): (u32, usize)) -> (&Column, &Counts) {
        let pods = &self.counters.carried(id).pods;
        (&self.table.columns[column], pods.by_value(column))
    }

    fn default_spread(&self, pod: &PodInfo) -> Vec<Spread> {
        if !pod.hard_spread.is_empty() || !pod.soft_spread.is_empty() {
            return Vec::new();
        }
        let peers = self.workloads.peers(pod);
        peers.map(Spread::defaults).unwrap_or_default()
    }
}

/// Counts one in (`sign` 1) or out (-1).
fn count<K: Ord + Clone>(counts: &mut BTreeMap<K, u32>, key: K, sign: i64) {
    let count = counts.entry(key.clone()).or_default();
    *count = count.saturating_add_signed(sign as i32);
    if *count == 0 {
        counts.remove(&key);
    }
}
