//! Counts pods per node and per topology domain, so that a constraint on a zone does not have to
//! iterate over the zone's nodes.

use crate::cache::sparse_counts::SparseCounts;
use crate::cache::topology_column::{NO_DOMAIN, TopologyColumn};

#[derive(Debug, Default)]
pub struct TopologyCounts {
    pub per_node: SparseCounts,
    per_domain: Vec<DomainSums>,
}

/// The counts per domain of one topology column. They are valid while the column has this version.
#[derive(Debug)]
struct DomainSums {
    column: usize,
    version: u64,
    counts: SparseCounts,
}

impl TopologyCounts {
    /// Adds (`sign` 1) or subtracts (`sign` -1) a pod.
    pub fn add(&mut self, columns: &[TopologyColumn], slot: usize, sign: i64) {
        self.per_node.add(slot, sign);
        for sums in &mut self.per_domain {
            let column = &columns[sums.column];
            let id = column.ids[slot];
            if sums.version == column.version && id != NO_DOMAIN {
                sums.counts.add(id as usize, sign);
            }
        }
    }

    /// Computes the counts per domain of a column, unless they are up to date.
    pub fn aggregate(&mut self, columns: &[TopologyColumn], column: usize) {
        let version = columns[column].version;
        let existing = self.per_domain.iter().position(|it| it.column == column);
        if existing.is_some_and(|idx| self.per_domain[idx].version == version) {
            return;
        }
        let mut counts = SparseCounts::default();
        for (slot, count) in self.per_node.iter() {
            let id = columns[column].ids[slot];
            if id != NO_DOMAIN {
                counts.add(id as usize, i64::from(count));
            }
        }
        let sums = DomainSums { column, version, counts };
        match existing {
            Some(idx) => self.per_domain[idx] = sums,
            None => self.per_domain.push(sums),
        }
    }

    pub fn clear_domain_counts(&mut self) {
        self.per_domain.clear();
    }

    /// The counts per domain of a column. `aggregate` must have been called for it.
    pub fn per_domain(&self, column: usize) -> &SparseCounts {
        let existing = self.per_domain.iter().find(|it| it.column == column);
        &existing.expect("`aggregate` runs before counts per domain are read").counts
    }
}
