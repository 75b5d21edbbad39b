//! The scheduler's cache of the cluster: nodes and their pods, volumes, devices, Services and
//! controllers.

pub(crate) mod devices;
pub(crate) mod label_index;
pub(crate) mod node_table;
pub(crate) mod pod_counters;
pub(crate) mod selector_index;
pub(crate) mod slot_map;
pub(crate) mod sparse_counts;
pub(crate) mod topology_column;
pub(crate) mod topology_counts;
pub(crate) mod volumes;
pub(crate) mod workloads;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::cache::devices::Devices;
use crate::cache::node_table::NodeTable;
use crate::cache::pod_counters::{CounterKey, PodCounters};
use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::TopologyColumn;
use crate::cache::volumes::Volumes;
use crate::cache::workloads::Workloads;
use crate::pod_info::{AffinityTerm, DecodedPod, PodInfo, SpreadConstraint};

#[derive(Debug)]
struct PlacedPod {
    info: Arc<PodInfo>,
    node: Arc<str>,
    slot: usize,
    /// The pod's index in `on_node[slot]`.
    position: usize,
}

/// The cluster state that plugins read. It includes assumed pods, whose bindings are not stored
/// yet.
#[derive(Debug, Default)]
pub struct Cache {
    pub table: NodeTable,
    pub volumes: Volumes,
    pub devices: Devices,
    pub workloads: Workloads,
    pub counters: PodCounters,
    placed: HashMap<Arc<str>, PlacedPod>,
    /// Per slot: the placed pods, in no particular order.
    on_node: Vec<Vec<Arc<PodInfo>>>,
    /// Number of placed pods that use each PersistentVolumeClaim, by namespace and name.
    claimed: BTreeMap<(String, String), u32>,
    /// Number of placed pods of each priority.
    priorities: BTreeMap<i32, u32>,
}

/// Identifies the per-domain pod counts that an affinity term or spread constraint reads.
#[derive(Debug, Clone, Copy)]
pub struct TopologyCounter {
    /// Index into `PodCounters`.
    pub index: usize,
    /// Index of the topology key's column in `NodeTable`.
    pub column: usize,
}

/// The counters that a pending pod's scheduling cycle reads, in the order of the terms and
/// constraints they belong to.
#[derive(Debug, Default)]
pub struct CounterLookups {
    /// Terms of placed pods that match the pending pod, as (term id, column).
    pub existing_terms: Vec<(u32, usize)>,
    /// Required affinity. All terms share one counter, which counts the pods that match every term.
    pub affinity: Vec<TopologyCounter>,
    /// Required anti-affinity.
    pub anti_affinity: Vec<TopologyCounter>,
    /// Preferred affinity and anti-affinity.
    pub preferred: Vec<TopologyCounter>,
    /// `DoNotSchedule` spread constraints.
    pub hard: Vec<TopologyCounter>,
    /// `ScheduleAnyway` spread constraints, or the default ones.
    pub soft: Vec<TopologyCounter>,
    /// The default spread constraints. Empty unless they apply to the pod.
    pub defaults: Vec<SpreadConstraint>,
}

impl Cache {
    /// Makes room for this many more placed pods.
    pub fn reserve(&mut self, n_pods: usize) {
        self.placed.reserve(n_pods);
    }

    /// The name of the node that a pod is placed on.
    pub fn node_of(&self, uid: &str) -> Option<&str> {
        self.placed.get(uid).map(|placed| &*placed.node)
    }

    pub fn pod(&self, uid: &str) -> Option<&Arc<PodInfo>> {
        self.placed.get(uid).map(|placed| &placed.info)
    }

    pub fn pods_on(&self, slot: usize) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.on_node.get(slot).into_iter().flatten()
    }

    /// Whether a placed pod uses a claim.
    pub fn is_claimed(&self, namespace: &str, name: &str) -> bool {
        let key = (namespace.to_owned(), name.to_owned());
        self.claimed.contains_key(&key)
    }

    /// Whether any placed pod has a lower priority.
    pub fn has_lower_priority(&self, priority: i32) -> bool {
        let lowest = self.priorities.first_key_value();
        lowest.is_some_and(|(lowest, _)| *lowest < priority)
    }

    /// Places a pod on a node, or updates it if it is already placed.
    pub fn add_pod(&mut self, info: Arc<PodInfo>, node: &str) {
        if let Some(placed) = self.placed.get_mut(&info.uid)
            && &*placed.node == node
            && placed.info.has_same_usage(&info)
        {
            let slot = placed.slot;
            let old = std::mem::replace(&mut placed.info, info.clone());
            self.on_node[slot][placed.position] = info.clone();
            // Binding copies topology labels from the node to the pod, which changes its label
            // group.
            if old.group != info.group {
                let columns = &self.table.columns;
                self.counters.account(&old, slot, -1, columns);
                self.counters.account(&info, slot, 1, columns);
            }
            return;
        }
        self.remove_pod(&info.uid);
        let slot = self.table.slot(node);
        self.account(&info, slot, 1);
        if self.on_node.len() <= slot {
            self.on_node.resize_with(slot + 1, Vec::new);
        }
        let position = self.on_node[slot].len();
        self.on_node[slot].push(info.clone());
        let placed = PlacedPod { info, node: node.into(), slot, position };
        self.placed.insert(placed.info.uid.clone(), placed);
    }

    /// Removes a placed pod, and returns it with its node's name.
    pub fn remove_pod(&mut self, uid: &str) -> Option<(Arc<PodInfo>, Arc<str>)> {
        let placed = self.placed.remove(uid)?;
        let on_node = &mut self.on_node[placed.slot];
        on_node.swap_remove(placed.position);
        if let Some(moved) = on_node.get(placed.position)
            && let Some(moved) = self.placed.get_mut(&moved.uid)
        {
            moved.position = placed.position;
        }
        self.account(&placed.info, placed.slot, -1);
        self.table.free_if_unused(&placed.node, placed.slot);
        Some((placed.info, placed.node))
    }

    fn account(&mut self, info: &PodInfo, slot: usize, sign: i64) {
        self.table.account(slot, info, sign);
        let columns = &self.table.columns;
        self.counters.account(info, slot, sign, columns);
        count(&mut self.priorities, info.priority, sign);
        for claim in &info.claims {
            let key = (info.namespace().to_owned(), claim.clone());
            count(&mut self.claimed, key, sign);
        }
    }

    /// Creates the counters and columns that a pending pod's constraints read, and finds the
    /// existing terms that match it.
    pub fn prepare(&mut self, pod: &DecodedPod) -> CounterLookups {
        self.counters.collect_garbage();
        if self.table.collect_garbage() {
            self.counters.clear_domain_counts();
        }
        let existing_terms = self
            .counters
            .matching_terms(pod)
            .into_iter()
            .map(|id| (id, self.aggregate_existing_term(id)));
        let mut lookups = CounterLookups {
            existing_terms: existing_terms.collect(),
            defaults: self.default_spread(pod),
            ..CounterLookups::default()
        };
        if !pod.affinity.is_empty() {
            let key = CounterKey::for_terms(&pod.affinity);
            let counter = self.counters.counter(key);
            let lookup = |term: &AffinityTerm| self.topology_counter(counter, &term.topology_key);
            lookups.affinity = pod.affinity.iter().map(lookup).collect();
        }
        let mut lookup = |term: &AffinityTerm| {
            let key = CounterKey::for_terms(std::slice::from_ref(term));
            let counter = self.counters.counter(key);
            self.topology_counter(counter, &term.topology_key)
        };
        lookups.anti_affinity = pod.anti_affinity.iter().map(&mut lookup).collect();
        lookups.preferred = pod.preferred.iter().map(|(_, term)| lookup(term)).collect();
        let mut lookup = |spread: &SpreadConstraint| {
            let counter = self.counters.counter(CounterKey::for_spread(&spread.pods));
            self.topology_counter(counter, &spread.topology_key)
        };
        lookups.hard = pod.hard_spread.iter().map(&mut lookup).collect();
        let soft = pod.soft_spread.iter().chain(&lookups.defaults);
        lookups.soft = soft.map(&mut lookup).collect();
        lookups
    }

    fn topology_counter(&mut self, index: usize, key: &Arc<str>) -> TopologyCounter {
        let column = self.table.column(key);
        let pods = self.counters.pod_counts_mut(index);
        pods.aggregate(&self.table.columns, column);
        TopologyCounter { index, column }
    }

    fn aggregate_existing_term(&mut self, id: u32) -> usize {
        let existing = self.counters.existing_term_mut(id);
        let column = self.table.column(&existing.term.topology_key);
        existing.pods.aggregate(&self.table.columns, column);
        column
    }

    /// The topology column of a counter that `prepare` returned, and its pod counts per domain.
    pub fn domain_counts(&self, id: TopologyCounter) -> (&TopologyColumn, &SparseCounts) {
        let pods = self.counters.pod_counts(id.index);
        (&self.table.columns[id.column], pods.per_domain(id.column))
    }

    /// Like `domain_counts`, but counts the placed pods that have a term.
    pub fn existing_term_counts(
        &self,
        (id, column): (u32, usize),
    ) -> (&TopologyColumn, &SparseCounts) {
        let pods = &self.counters.existing_term(id).pods;
        (&self.table.columns[column], pods.per_domain(column))
    }

    fn default_spread(&self, pod: &DecodedPod) -> Vec<SpreadConstraint> {
        if !pod.hard_spread.is_empty() || !pod.soft_spread.is_empty() {
            return Vec::new();
        }
        let peers = self.workloads.peers(pod);
        peers.map(SpreadConstraint::defaults).unwrap_or_default()
    }
}

pub fn set_or_remove<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

/// Adds `sign` (1 or -1) to a count, and removes counts that reach zero.
fn count<K: Ord + Clone>(counts: &mut BTreeMap<K, u32>, key: K, sign: i64) {
    let count = counts.entry(key.clone()).or_default();
    *count = count.saturating_add_signed(sign as i32);
    if *count == 0 {
        counts.remove(&key);
    }
}
