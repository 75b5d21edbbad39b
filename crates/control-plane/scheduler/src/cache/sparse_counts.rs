//! Pod counts per node or per topology domain, stored as a sorted list while sparse and as an array
//! once dense. Constraints that affect few nodes therefore need little memory, and those that
//! affect most nodes get constant-time access.

/// Up to this many entries, the list is as fast as the array.
const MAX_SPARSE_LEN: usize = 32;
/// The array is only used if it has at most this many cells per non-zero entry.
const MAX_CELLS_PER_ENTRY: usize = 16;

/// Counts by index. Missing entries are 0.
#[derive(Debug, Clone, Default)]
pub struct SparseCounts {
    /// The sparse form: sorted (index, count) pairs. Empty while `table` is in use.
    list: Vec<(u32, u32)>,
    /// The dense form. Empty while `list` is in use.
    table: Vec<u32>,
    /// Number of non-zero counts.
    len: usize,
}

impl SparseCounts {
    fn find(&self, index: usize) -> Result<usize, usize> {
        self.list.binary_search_by_key(&(index as u32), |it| it.0)
    }

    pub fn get(&self, index: usize) -> u32 {
        if self.table.is_empty() {
            return self.find(index).map_or(0, |idx| self.list[idx].1);
        }
        self.table.get(index).copied().unwrap_or(0)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The non-zero counts, by ascending index.
    pub fn iter(&self) -> impl Iterator<Item = (usize, u32)> + '_ {
        let list = self.list.iter().map(|&(index, n)| (index as usize, n));
        let table = self.table.iter().copied().enumerate();
        list.chain(table.filter(|(_, count)| *count > 0))
    }

    /// The counts of all indexes below `len`, for callers that need most of them.
    pub fn to_dense(&self, len: usize) -> Vec<u32> {
        let mut counts = self.table.clone();
        counts.resize(len, 0);
        for (index, count) in &self.list {
            counts[*index as usize] = *count;
        }
        counts
    }

    pub fn add(&mut self, index: usize, delta: i64) {
        if self.table.is_empty() {
            self.add_to_list(index, delta);
            let last = self.list.last().map_or(0, |(index, _)| *index as usize);
            if self.len > MAX_SPARSE_LEN && last < self.len * MAX_CELLS_PER_ENTRY {
                self.table = vec![0; last + 1];
                for (index, count) in std::mem::take(&mut self.list) {
                    self.table[index as usize] = count;
                }
            }
        } else {
            self.add_to_table(index, delta);
            // The thresholds are half of those above, so that a single pod cannot flip the form
            // back and forth.
            if self.len < MAX_SPARSE_LEN / 2
                || self.table.len() > 2 * self.len * MAX_CELLS_PER_ENTRY
            {
                self.list = self.iter().map(|(index, n)| (index as u32, n)).collect();
                self.table = Vec::new();
            }
        }
    }

    fn add_to_list(&mut self, index: usize, delta: i64) {
        match self.find(index) {
            Ok(idx) => {
                let count = &mut self.list[idx].1;
                *count = count.saturating_add_signed(delta as i32);
                if *count == 0 {
                    self.list.remove(idx);
                }
            }
            Err(idx) if delta > 0 => self.list.insert(idx, (index as u32, delta as u32)),
            Err(_) => {}
        }
        self.len = self.list.len();
    }

    fn add_to_table(&mut self, index: usize, delta: i64) {
        if self.table.len() <= index {
            self.table.resize(index + 1, 0);
        }
        let count = &mut self.table[index];
        let before = *count;
        *count = before.saturating_add_signed(delta as i32);
        match (before, *count) {
            (0, 1..) => self.len += 1,
            (1.., 0) => self.len -= 1,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn sparse_and_dense_forms_match_a_reference_map() {
        let mut counts = SparseCounts::default();
        let mut reference = BTreeMap::<usize, i64>::new();
        let mut was_table = false;
        for step in 0..4_000_usize {
            // 199 indexes are filled and then emptied again, with an occasional distant one.
            let index = if step % 500 == 499 { 9_000 } else { step * 7 % 199 };
            let delta = if step < 2_000 { 1 } else { -1 };
            counts.add(index, delta);
            let count = reference.entry(index).or_default();
            *count = (*count + delta).max(0);
            was_table |= !counts.table.is_empty();
            assert_eq!(i64::from(counts.get(index)), reference[&index]);
            if step % 100 == 0 {
                assert_eq!(counts.to_dense(9_001)[index], counts.get(index));
            }
        }
        assert!(was_table);
        reference.retain(|_, count| *count > 0);
        let actual = counts.iter().map(|(index, n)| (index, i64::from(n)));
        assert_eq!(Vec::from_iter(actual), Vec::from_iter(reference));
    }
}
