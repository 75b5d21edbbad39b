//! Counts pods by node and by the values of the labels that rules use, so that a rule about a zone does not have to iterate
//! over the zone's nodes.

use crate::column::{Column, NO_DOMAIN};
use crate::counts::Counts;

/// The counts.
#[derive(Debug, Default)]
pub struct Tally {
    /// By slot.
    pub per_node: Counts,
    by_value: Vec<ByValue>,
}

/// Sums for one label, right while the column has this version.
#[derive(Debug)]
struct ByValue {
    column: usize,
    version: u64,
    counts: Counts,
}

impl Tally {
    /// Counts a pod in (`sign` 1) or out (-1).
    pub fn add(&mut self, columns: &[Column], slot: usize, sign: i64) {
        self.per_node.add(slot, sign);
        for sums in &mut self.by_value {
            let column = &columns[sums.column];
            let id = column.ids[slot];
            if sums.version == column.version && id != NO_DOMAIN {
                sums.counts.add(id as usize, sign);
            }
        }
    }

    /// Makes sure that the sums of a label are right.
    pub fn sum_up(&mut self, columns: &[Column], column: usize) {
        let version = columns[column].version;
        let known = self.by_value.iter().position(|it| it.column == column);
        if known.is_some_and(|idx| self.by_value[idx].version == version) {
            return;
        }
        let mut counts = Counts::default();
        for (slot, count) in self.per_node.iter() {
            let id = columns[column].ids[slot];
            if id != NO_DOMAIN {
                counts.add(id as usize, i64::from(count));
            }
        }
        let sums = ByValue {
            column,
            version,
            counts,
        };
        match known {
            Some(idx) => self.by_value[idx] = sums,
            None => self.by_value.push(sums),
        }
    }

    /// Drops all sums by labels.
    pub fn forget_sums(&mut self) {
        self.by_value.clear();
    }

    /// Pods by value id of a label that was summed up.
    pub fn by_value(&self, column: usize) -> &Counts {
        let known = self.by_value.iter().find(|it| it.column == column);
        &known
            .expect("whoever reads sums has let them be made")
            .counts
    }
}
