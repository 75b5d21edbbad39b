//! Numbers of pods per node or per value of a label: a sorted list while there are few, and a table for many. So rules that
//! affect few nodes need little memory, and rules that affect most nodes have fast access.

/// Entries up to which a list is walked as fast as a table.
const FEW: usize = 32;
/// Places that a table may have for each entry.
const ROOM: usize = 16;

/// Sparse counters; missing ones are 0.
#[derive(Debug, Clone, Default)]
pub struct Counts {
    /// Empty once there is a table.
    list: Vec<(u32, u32)>,
    /// Empty as long as there is a list.
    table: Vec<u32>,
    /// Entries that are not 0.
    len: usize,
}

impl Counts {
    /// The count at a place.
    pub fn get(&self, at: usize) -> u32 {
        if self.table.is_empty() {
            let found = self.list.binary_search_by_key(&(at as u32), |(at, _)| *at);
            return found.map_or(0, |idx| self.list[idx].1);
        }
        self.table.get(at).copied().unwrap_or(0)
    }

    /// Whether all counts are 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The counters that are not 0, in ascending order of their index.
    pub fn iter(&self) -> impl Iterator<Item = (usize, u32)> + '_ {
        let list = self.list.iter().map(|(at, count)| (*at as usize, *count));
        let table = self.table.iter().copied().enumerate();
        list.chain(table.filter(|(_, count)| *count > 0))
    }

    /// The counters of all indexes below `n_places` as an array, for callers that need most of them.
    pub fn spread_out(&self, n_places: usize) -> Vec<u32> {
        let mut counts = self.table.clone();
        counts.resize(n_places, 0);
        for (at, count) in &self.list {
            counts[*at as usize] = *count;
        }
        counts
    }

    /// Adds to the count at a place.
    pub fn add(&mut self, at: usize, change: i64) {
        if self.table.is_empty() {
            self.add_to_list(at, change);
            let last = self.list.last().map_or(0, |(at, _)| *at as usize);
            if self.len > FEW && last < self.len * ROOM {
                self.table = vec![0; last + 1];
                for (at, count) in std::mem::take(&mut self.list) {
                    self.table[at as usize] = count;
                }
            }
        } else {
            self.add_to_table(at, change);
            // Half of what makes a table, so that one pod more or less does not turn it over and over.
            if self.len < FEW / 2 || self.table.len() > 2 * self.len * ROOM {
                let list = self.iter().map(|(at, count)| (at as u32, count)).collect();
                (self.list, self.table) = (list, Vec::new());
            }
        }
    }

    fn add_to_list(&mut self, at: usize, change: i64) {
        match self.list.binary_search_by_key(&(at as u32), |(at, _)| *at) {
            Ok(idx) => {
                let count = &mut self.list[idx].1;
                *count = count.saturating_add_signed(change as i32);
                if *count == 0 {
                    self.list.remove(idx);
                }
            }
            Err(idx) if change > 0 => self.list.insert(idx, (at as u32, change as u32)),
            Err(_) => {}
        }
        self.len = self.list.len();
    }

    fn add_to_table(&mut self, at: usize, change: i64) {
        if self.table.len() <= at {
            self.table.resize(at + 1, 0);
        }
        let count = &mut self.table[at];
        let before = *count;
        *count = before.saturating_add_signed(change as i32);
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
    fn a_list_and_a_table_say_the_same() {
        let (mut counts, mut plain) = (Counts::default(), BTreeMap::<usize, i64>::new());
        let mut was_table = false;
        for step in 0..4_000_usize {
            // Up to 199 places fill, then they empty again; now and then one far away.
            let at = if step % 500 == 499 {
                9_000
            } else {
                step * 7 % 199
            };
            let change = if step < 2_000 { 1 } else { -1 };
            counts.add(at, change);
            let count = plain.entry(at).or_default();
            *count = (*count + change).max(0);
            was_table |= !counts.table.is_empty();
            assert_eq!(i64::from(counts.get(at)), plain[&at]);
            if step % 100 == 0 {
                assert_eq!(counts.spread_out(9_001)[at], counts.get(at));
            }
        }
        assert!(was_table);
        plain.retain(|_, count| *count > 0);
        let left: Vec<_> = counts.iter().map(|(at, n)| (at, i64::from(n))).collect();
        assert_eq!(left, plain.into_iter().collect::<Vec<_>>());
    }
}
