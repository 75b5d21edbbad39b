//! Topology domains: the value of one topology label on every node, interned as an integer id.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Domain id of a node that lacks the label.
pub const NO_DOMAIN: u32 = u32::MAX;

/// The topology domain of each node, for one topology key.
#[derive(Debug, Default)]
pub struct TopologyColumn {
    pub key: Arc<str>,
    /// Domain id per slot, or `NO_DOMAIN`.
    pub ids: Vec<u32>,
    /// Number of nodes per domain id. An id with 0 nodes is free for reuse.
    pub sizes: Vec<u32>,
    /// Increases whenever a node with pods changes its domain, which invalidates pod counts per
    /// domain.
    pub version: u64,
    values: BTreeMap<Arc<str>, u32>,
    names: Vec<Arc<str>>,
    free: Vec<u32>,
    n_labeled: usize,
}

impl TopologyColumn {
    pub fn new(key: Arc<str>) -> Self {
        Self { key, ..Self::default() }
    }

    /// The exclusive upper bound of domain ids.
    pub fn n_domain_ids(&self) -> usize {
        self.sizes.len()
    }

    /// Whether all `n_nodes` nodes have the label.
    pub fn is_complete(&self, n_nodes: usize) -> bool {
        self.n_labeled == n_nodes
    }

    /// Sets the label value of the node in `slot`.
    pub fn set(&mut self, slot: usize, value: Option<&String>, has_pods: bool) {
        if self.ids.len() <= slot {
            self.ids.resize(slot + 1, NO_DOMAIN);
        }
        let old = self.ids[slot];
        let new = value.map_or(NO_DOMAIN, |value| self.id(value));
        if old == new {
            return;
        }
        if new != NO_DOMAIN {
            self.sizes[new as usize] += 1;
            self.n_labeled += 1;
        }
        if old != NO_DOMAIN {
            self.release(old);
        }
        self.ids[slot] = new;
        self.version += u64::from(has_pods);
    }

    fn id(&mut self, value: &str) -> u32 {
        if let Some(id) = self.values.get(value) {
            return *id;
        }
        let value: Arc<str> = value.into();
        let id = self.free.pop().unwrap_or_else(|| {
            self.sizes.push(0);
            self.names.push(value.clone());
            self.sizes.len() as u32 - 1
        });
        self.names[id as usize] = value.clone();
        self.values.insert(value, id);
        id
    }

    fn release(&mut self, id: u32) {
        self.n_labeled -= 1;
        self.sizes[id as usize] -= 1;
        if self.sizes[id as usize] == 0 {
            self.values.remove(&self.names[id as usize]);
            self.free.push(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_reused_and_moving_pods_bumps_the_version() {
        let mut column = TopologyColumn::new("zone".into());
        let a = "a".to_owned();
        let b = "b".to_owned();
        column.set(0, Some(&a), false);
        column.set(1, Some(&a), false);
        assert_eq!((&*column.sizes, column.version), (&[2][..], 0));
        column.set(1, Some(&b), true);
        assert_eq!((&*column.sizes, column.version), (&[1, 1][..], 1));
        column.set(0, None, false);
        assert!(!column.is_complete(2));
        column.set(0, Some(&"c".to_owned()), false);
        assert_eq!((&*column.ids, column.n_domain_ids()), (&[0, 1][..], 2));
        assert!(column.is_complete(2));
    }
}
