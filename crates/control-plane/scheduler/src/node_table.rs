//! Nodes as a struct of arrays, so that filters iterate over columns of integers.
//!
//! A node keeps its slot for life; slots of removed nodes are reused. Whoever caches something per slot asks the two
//! logs what changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerImage, Node, Taint};
use kontiki_apimachinery::pod::host_ports::HostPort;
use kontiki_apimachinery::pod::requests::{Resources, units};

use crate::column::Column;
use crate::labels::Labels;
use crate::pod_info::PodInfo;
use crate::sparse::Sparse;

/// The number of remembered slot changes. A cache that is further behind has to be rebuilt.
const LOG: usize = 1 << 16;
/// Topology labels kept; beyond it all are dropped and made again as asked.
const COLUMNS: usize = 256;

/// Slots in the order in which they changed.
#[derive(Debug, Default)]
pub struct Log {
    slots: Vec<u32>,
    base: u64,
}

impl Log {
    /// Notes a change.
    pub fn push(&mut self, slot: usize) {
        if self.slots.len() >= LOG {
            self.base += self.slots.len() as u64;
            self.slots.clear();
        }
        self.slots.push(slot as u32);
    }

    /// Where the log ends now.
    pub fn cursor(&self) -> u64 {
        self.base + self.slots.len() as u64
    }

    /// Slots changed since a cursor; none when that is too long ago.
    pub fn since(&self, cursor: u64) -> Option<&[u32]> {
        let start = cursor.checked_sub(self.base)?;
        self.slots.get(start as usize..)
    }
}

/// All nodes.
#[derive(Debug, Default)]
pub struct NodeTable {
    slots: BTreeMap<Arc<str>, u32>,
    free: Vec<u32>,
    /// The object per slot; `None` for a free slot or a node that pods name but nobody has seen.
    pub nodes: Vec<Option<Arc<Node>>>,
    /// What the node offers.
    pub allocatable: Vec<Resources>,
    /// How many pods it takes.
    pub allocatable_pods: Vec<i64>,
    /// What its pods ask for.
    pub requested: Vec<Resources>,
    /// The same with scoring defaults.
    pub assumed: Vec<Resources>,
    /// Pods on it.
    pub n_pods: Vec<i64>,
    /// Claims that its pods name, counted for each pod.
    pub n_claims: Vec<i64>,
    /// Host ports in use.
    pub ports: Vec<Vec<HostPort>>,
    /// Sizes of images in bytes, by the names that nodes have for them.
    pub images: BTreeMap<String, Sparse<i64>>,
    /// Nodes that became others, in their labels, taints or capacity.
    pub changed: Log,
    /// Nodes whose pods have changed.
    pub used: Log,
    /// Topology labels that some rule has asked for.
    pub columns: Vec<Column>,
    column_ids: BTreeMap<Arc<str>, usize>,
    n_present: usize,
}

impl NodeTable {
    /// Slots, free ones included.
    pub fn n_slots(&self) -> usize {
        self.nodes.len()
    }

    /// Nodes that exist.
    pub fn n_present(&self) -> usize {
        self.n_present
    }

    /// The slot of a node, made when missing: pods may be seen before their node.
    pub fn slot(&mut self, name: &str) -> usize {
        if let Some(slot) = self.slots.get(name) {
            return *slot as usize;
        }
        let slot = self
            .free
            .pop()
            .map_or(self.nodes.len(), |slot| slot as usize);
        if slot == self.nodes.len() {
            self.nodes.push(None);
            self.allocatable.push(Resources::default());
            self.allocatable_pods.push(0);
            self.requested.push(Resources::default());
            self.assumed.push(Resources::default());
            self.n_pods.push(0);
            self.n_claims.push(0);
            self.ports.push(Vec::new());
            let columns = self.columns.iter_mut();
            columns.for_each(|column| column.set(slot, None, false));
        }
        self.slots.insert(name.into(), slot as u32);
        slot
    }

    /// The slot of a known node.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.slots.get(name).map(|slot| *slot as usize)
    }

    /// Name of the node in a slot.
    pub fn name(&self, slot: usize) -> &str {
        let node = self.nodes[slot].as_ref();
        node.and_then(|node| node.metadata.name.as_deref())
            .unwrap_or_default()
    }

    /// Labels of the node in a slot.
    pub fn labels(&self, slot: usize) -> Option<&Labels> {
        self.nodes[slot].as_ref()?.metadata.labels.as_ref()
    }

    /// Taints of the node in a slot.
    pub fn taints(&self, slot: usize) -> &[Taint] {
        let spec = self.nodes[slot]
            .as_ref()
            .and_then(|node| node.spec.as_ref());
        spec.and_then(|spec| spec.taints.as_deref())
            .unwrap_or_default()
    }

    /// Whether the node is cordoned.
    pub fn unschedulable(&self, slot: usize) -> bool {
        let spec = self.nodes[slot]
            .as_ref()
            .and_then(|node| node.spec.as_ref());
        spec.and_then(|spec| spec.unschedulable) == Some(true)
    }

    /// Adds or replaces a node; tells whether anything that scheduling reads has changed.
    pub fn upsert(&mut self, node: Arc<Node>) -> bool {
        let name: Arc<str> = node.metadata.name.as_deref().unwrap_or_default().into();
        let slot = self.slot(&name);
        let changed = match &self.nodes[slot] {
            Some(old) => relevant(old) != relevant(&node),
            None => {
                self.n_present += 1;
                true
            }
        };
        if changed {
            let status = node.status.as_ref();
            let allocatable =
                status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
            self.allocatable[slot] = Resources::from_quantities(allocatable);
            self.allocatable_pods[slot] = allocatable
                .and_then(|list| list.get("pods"))
                .map_or(0, units);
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
        for (name, _) in names_of_images(old) {
            if let Some(nodes) = self.images.get_mut(name) {
                nodes.set(slot, None);
                if nodes.len() == 0 {
                    self.images.remove(name);
                }
            }
        }
        for (name, size) in names_of_images(new.as_deref()) {
            let nodes = self.images.entry(name.clone()).or_default();
            nodes.set(slot, Some(size));
        }
    }

    /// Forgets a node; its slot stays while pods are on it.
    pub fn remove(&mut self, name: &str) {
        let Some(slot) = self.find(name) else { return };
        if let Some(old) = self.nodes[slot].take() {
            self.n_present -= 1;
            self.index_images(slot, Some(&old));
        }
        self.allocatable[slot] = Resources::default();
        self.allocatable_pods[slot] = 0;
        let has_pods = self.n_pods[slot] > 0;
        let columns = self.columns.iter_mut();
        columns.for_each(|column| column.set(slot, None, has_pods));
        self.changed.push(slot);
        self.free_if_unused(name, slot);
    }

    /// Gives the slot of a node that is gone and has no pods any more to another.
    pub fn free_if_unused(&mut self, name: &str, slot: usize) {
        if self.nodes[slot].is_none() && self.n_pods[slot] == 0 {
            self.slots.remove(name);
            self.free.push(slot as u32);
        }
    }

    /// Counts a pod in (`sign` 1) or out (-1).
    pub fn account(&mut self, slot: usize, pod: &PodInfo, sign: i64) {
        self.requested[slot].add(&pod.requests, sign);
        self.assumed[slot].add(&pod.assumed, sign);
        self.n_pods[slot] += sign;
        assert!(self.n_pods[slot] >= 0, "a pod was counted out twice");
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

    /// The place of a topology label's column, which is made when missing.
    pub fn column(&mut self, key: &Arc<str>) -> usize {
        if let Some(idx) = self.column_ids.get(key) {
            return *idx;
        }
        let mut column = Column::new(key.clone());
        for slot in 0..self.nodes.len() {
            let value = self.labels(slot).and_then(|labels| labels.get(&**key));
            column.set(slot, value, false);
        }
        self.columns.push(column);
        self.column_ids.insert(key.clone(), self.columns.len() - 1);
        self.columns.len() - 1
    }

    /// Drops all columns once there are too many; tells whether it did.
    pub fn tidy(&mut self) -> bool {
        let is_full = self.columns.len() >= COLUMNS;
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

type Relevant<'a> = (
    Option<&'a Labels>,
    Option<&'a [Taint]>,
    Option<bool>,
    Option<&'a BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>>,
);

/// The parts of a node that decide placement: heartbeats and conditions do not wake pending pods.
fn relevant(node: &Node) -> Relevant<'_> {
    let spec = node.spec.as_ref();
    let status = node.status.as_ref();
    (
        node.metadata.labels.as_ref(),
        spec.and_then(|spec| spec.taints.as_deref()),
        spec.and_then(|spec| spec.unschedulable),
        status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref())),
    )
}

fn images(node: Option<&Node>) -> &[ContainerImage] {
    let status = node.and_then(|node| node.status.as_ref());
    status
        .and_then(|status| status.images.as_deref())
        .unwrap_or_default()
}

fn names_of_images(node: Option<&Node>) -> impl Iterator<Item = (&String, i64)> {
    images(node).iter().flat_map(|image| {
        let size = image.size_bytes.unwrap_or(0);
        image.names.iter().flatten().map(move |name| (name, size))
    })
}
