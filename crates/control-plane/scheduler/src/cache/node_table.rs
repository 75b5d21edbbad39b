//! Nodes as a struct of arrays, so that filters iterate over columns of integers.
//!
//! A node's index in the arrays is its slot. It keeps the slot until it is removed, after which the
//! slot is reused. Caches of per-slot results read the two change logs to find out what to
//! recompute.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerImage, Node, NodeSpec, Taint};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::pod::host_ports::HostPort;
use kontiki_apimachinery::pod::requests::{Resources, units};
use kontiki_apimachinery::volumes::NodeRef;
use kontiki_declared_features::declared_by;

use crate::cache::slot_map::SlotMap;
use crate::cache::topology_column::TopologyColumn;
use crate::pod_info::PodInfo;
use crate::pod_info::selector::Labels;

/// The number of remembered slot changes. A cache that is further behind has to be rebuilt.
const MAX_LOG_LEN: usize = 1 << 16;
/// Maximum number of topology columns. At this limit all are dropped, and rebuilt on demand.
const MAX_COLUMNS: usize = 256;

/// Slots in the order in which they changed.
#[derive(Debug, Default)]
pub struct ChangeLog {
    slots: Vec<u32>,
    base: u64,
}

impl ChangeLog {
    pub fn push(&mut self, slot: usize) {
        if self.slots.len() >= MAX_LOG_LEN {
            self.base += self.slots.len() as u64;
            self.slots.clear();
        }
        self.slots.push(slot as u32);
    }

    /// The position of the log's current end.
    pub fn cursor(&self) -> u64 {
        self.base + self.slots.len() as u64
    }

    /// The slots that have changed since `cursor`, or `None` if the log no longer reaches back that
    /// far.
    pub fn since(&self, cursor: u64) -> Option<&[u32]> {
        let start = cursor.checked_sub(self.base)?;
        self.slots.get(start as usize..)
    }
}

#[derive(Debug, Default)]
pub struct NodeTable {
    slots: HashMap<Arc<str>, u32>,
    free: Vec<u32>,
    /// `None` for a free slot, or for a node that pods refer to but that does not exist.
    pub nodes: Vec<Option<Arc<Node>>>,
    pub allocatable: Vec<Resources>,
    pub allocatable_pods: Vec<i64>,
    /// The sum of the requests of the node's pods.
    pub requested: Vec<Resources>,
    /// Like `requested`, but with defaults for missing CPU and memory requests. Used for scoring.
    pub non_zero_requests: Vec<Resources>,
    pub n_pods: Vec<i64>,
    /// The number of PersistentVolumeClaims of the node's pods. A shared claim counts once per pod.
    pub n_claims: Vec<i64>,
    /// Host ports in use.
    pub ports: Vec<Vec<HostPort>>,
    /// For each image name, the image's size in bytes on the nodes that have it.
    pub images: BTreeMap<String, SlotMap<i64>>,
    /// Nodes whose labels, taints or capacity have changed.
    pub changed: ChangeLog,
    /// Nodes whose pods have changed.
    pub used: ChangeLog,
    /// One column for each topology key that a constraint uses.
    pub columns: Vec<TopologyColumn>,
    column_ids: BTreeMap<Arc<str>, usize>,
    n_present: usize,
}

impl NodeTable {
    /// The number of slots, including free ones.
    pub fn n_slots(&self) -> usize {
        self.nodes.len()
    }

    /// The number of nodes that exist.
    pub fn n_present(&self) -> usize {
        self.n_present
    }

    /// Returns a node's slot, and allocates one if necessary, because pods may be observed before
    /// their node.
    pub fn slot(&mut self, name: &str) -> usize {
        if let Some(slot) = self.slots.get(name) {
            return *slot as usize;
        }
        let slot = self.free.pop().unwrap_or(self.nodes.len() as u32) as usize;
        if slot == self.nodes.len() {
            self.nodes.push(None);
            self.allocatable.push(Resources::default());
            self.allocatable_pods.push(0);
            self.requested.push(Resources::default());
            self.non_zero_requests.push(Resources::default());
            self.n_pods.push(0);
            self.n_claims.push(0);
            self.ports.push(Vec::new());
            self.columns.iter_mut().for_each(|column| column.set(slot, None, false));
        }
        self.slots.insert(name.into(), slot as u32);
        slot
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.slots.get(name).map(|slot| *slot as usize)
    }

    pub fn name(&self, slot: usize) -> &str {
        let node = self.nodes[slot].as_ref();
        node.and_then(|node| node.metadata.name.as_deref()).unwrap_or_default()
    }

    pub fn labels(&self, slot: usize) -> Option<&Labels> {
        self.nodes[slot].as_ref()?.metadata.labels.as_ref()
    }

    /// The node's name and labels, for matching node selectors.
    pub fn node_ref(&self, slot: usize) -> NodeRef<'_> {
        static NO_LABELS: Labels = Labels::new();
        NodeRef { name: self.name(slot), labels: self.labels(slot).unwrap_or(&NO_LABELS) }
    }

    fn spec(&self, slot: usize) -> Option<&NodeSpec> {
        self.nodes[slot].as_ref()?.spec.as_ref()
    }

    pub fn taints(&self, slot: usize) -> &[Taint] {
        self.spec(slot).and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
    }

    /// Whether the node is cordoned.
    pub fn unschedulable(&self, slot: usize) -> bool {
        self.spec(slot).and_then(|spec| spec.unschedulable) == Some(true)
    }

    /// Adds or replaces a node. Returns whether any field that affects scheduling has changed.
    pub fn upsert(&mut self, node: Arc<Node>) -> bool {
        let name: Arc<str> = node.metadata.name.as_deref().unwrap_or_default().into();
        let slot = self.slot(&name);
        let changed = match &self.nodes[slot] {
            Some(old) => scheduling_fields(old) != scheduling_fields(&node),
            None => {
                self.n_present += 1;
                true
            }
        };
        if changed {
            let allocatable = allocatable(&node);
            self.allocatable[slot] = Resources::from_quantities(allocatable);
            self.allocatable_pods[slot] =
                allocatable.and_then(|list| list.get("pods")).map_or(0, units);
            let labels = node.metadata.labels.as_ref();
            let has_pods = self.n_pods[slot] > 0;
            for column in &mut self.columns {
                let value = labels.and_then(|labels| labels.get(&*column.key));
                column.set(slot, value, has_pods);
            }
            self.changed.push(slot);
        }
        let old = self.nodes[slot].replace(node);
        self.index_images(slot, old.as_deref());
        changed
    }

    fn index_images(&mut self, slot: usize, old: Option<&Node>) {
        let new = self.nodes[slot].clone();
        if images(old) == images(new.as_deref()) {
            return;
        }
        for (name, _) in image_sizes(old) {
            if let Some(nodes) = self.images.get_mut(name) {
                nodes.set(slot, None);
                if nodes.len() == 0 {
                    self.images.remove(name);
                }
            }
        }
        for (name, size) in image_sizes(new.as_deref()) {
            self.images.entry(name.clone()).or_default().set(slot, Some(size));
        }
    }

    /// Removes a node. Its slot stays allocated while pods are on it.
    pub fn remove(&mut self, name: &str) {
        let Some(slot) = self.find(name) else { return };
        if let Some(old) = self.nodes[slot].take() {
            self.n_present -= 1;
            self.index_images(slot, Some(&old));
        }
        self.allocatable[slot] = Resources::default();
        self.allocatable_pods[slot] = 0;
        let has_pods = self.n_pods[slot] > 0;
        self.columns.iter_mut().for_each(|column| column.set(slot, None, has_pods));
        self.changed.push(slot);
        self.free_if_unused(name, slot);
    }

    /// Frees the slot of a removed node once it has no pods.
    pub fn free_if_unused(&mut self, name: &str, slot: usize) {
        if self.nodes[slot].is_none() && self.n_pods[slot] == 0 {
            self.slots.remove(name);
            self.free.push(slot as u32);
        }
    }

    /// Adds (`sign` 1) or subtracts (`sign` -1) a pod's usage.
    pub fn account(&mut self, slot: usize, pod: &PodInfo, sign: i64) {
        self.requested[slot].add(&pod.requests, sign);
        self.non_zero_requests[slot].add(&pod.non_zero_requests, sign);
        self.n_pods[slot] += sign;
        assert!(self.n_pods[slot] >= 0, "a pod was removed from its node twice");
        self.n_claims[slot] += sign * pod.claims.len() as i64;
        for port in &pod.ports {
            if sign > 0 {
                self.ports[slot].push(port.clone());
            } else if let Some(idx) = self.ports[slot].iter().position(|used| used == port) {
                self.ports[slot].swap_remove(idx);
            }
        }
        self.used.push(slot);
    }

    /// Returns the index of a topology key's column, and creates the column if necessary.
    pub fn column(&mut self, key: &Arc<str>) -> usize {
        if let Some(idx) = self.column_ids.get(key) {
            return *idx;
        }
        let mut column = TopologyColumn::new(key.clone());
        for slot in 0..self.nodes.len() {
            let value = self.labels(slot).and_then(|labels| labels.get(&**key));
            column.set(slot, value, false);
        }
        self.columns.push(column);
        self.column_ids.insert(key.clone(), self.columns.len() - 1);
        self.columns.len() - 1
    }

    /// Drops all columns if there are too many, and returns whether it did.
    pub fn collect_garbage(&mut self) -> bool {
        let is_full = self.columns.len() >= MAX_COLUMNS;
        if is_full {
            self.columns.clear();
            self.column_ids.clear();
        }
        is_full
    }

    /// Slots of nodes that exist.
    pub fn present(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|slot| self.nodes[*slot].is_some())
    }
}

fn allocatable(node: &Node) -> Option<&BTreeMap<String, Quantity>> {
    let status = node.status.as_ref()?;
    status.allocatable.as_ref().or(status.capacity.as_ref())
}

/// The fields of a node that affect scheduling. Heartbeats and conditions must not requeue pending
/// pods.
fn scheduling_fields(node: &Node) -> impl PartialEq + '_ {
    let spec = node.spec.as_ref();
    (
        node.metadata.labels.as_ref(),
        spec.and_then(|spec| spec.taints.as_deref()),
        spec.and_then(|spec| spec.unschedulable),
        allocatable(node),
        declared_by(node),
    )
}

fn images(node: Option<&Node>) -> &[ContainerImage] {
    node.and_then(|node| node.status.as_ref()?.images.as_deref()).unwrap_or_default()
}

fn image_sizes(node: Option<&Node>) -> impl Iterator<Item = (&String, i64)> {
    images(node).iter().flat_map(|image| {
        let size = image.size_bytes.unwrap_or(0);
        image.names.iter().flatten().map(move |name| (name, size))
    })
}
