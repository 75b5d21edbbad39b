//! A set of indexes, such as the completed ones of a Job or the ordinals of a StatefulSet. It is
//! kept as ranges, because a few bytes of a Job can name two billion indexes.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Default)]
pub struct Ranges {
    /// The last index of each range by its first one. Ranges neither overlap nor touch.
    ranges: BTreeMap<i32, i32>,
}

impl Ranges {
    pub fn insert(&mut self, index: i32) {
        self.insert_range(index, index);
    }

    pub fn remove(&mut self, index: i32) {
        let Some((&first, &last)) = self.ranges.range(..=index).next_back() else {
            return;
        };
        if last < index {
            return;
        }
        self.ranges.remove(&first);
        if first < index {
            self.ranges.insert(first, index - 1);
        }
        if index < last {
            self.ranges.insert(index + 1, last);
        }
    }

    pub fn add_all(&mut self, other: &Self) {
        for (first, last) in other.iter() {
            self.insert_range(first, last);
        }
    }

    pub fn insert_range(&mut self, mut first: i32, mut last: i32) {
        while let Some((&start, &end)) = self.ranges.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.ranges.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.ranges.insert(first, last);
    }

    /// Removes `limit` and all larger indexes.
    pub fn truncate(&mut self, limit: i32) {
        self.ranges.split_off(&limit);
        if let Some(mut range) = self.ranges.last_entry() {
            *range.get_mut() = (*range.get()).min(limit - 1);
        }
    }

    pub fn contains(&self, index: i32) -> bool {
        self.end_of_range(index).is_some()
    }

    fn end_of_range(&self, index: i32) -> Option<i32> {
        let (_, &last) = self.ranges.range(..=index).next_back()?;
        (last >= index).then_some(last)
    }

    pub fn count(&self) -> usize {
        self.ranges.iter().map(|(&first, &last)| length(first, last)).sum()
    }

    /// The number of indexes that are in both sets.
    pub fn count_common(&self, other: &Self) -> usize {
        let common = |(&first, &last): (&i32, &i32)| -> usize {
            (other.ranges.range(..=last).rev())
                .take_while(|(_, end)| **end >= first)
                .map(|(&start, &end)| length(first.max(start), last.min(end)))
                .sum()
        };
        self.ranges.iter().map(common).sum()
    }

    /// The first and the last index of each range, in order.
    pub fn iter(&self) -> impl Iterator<Item = (i32, i32)> {
        self.ranges.iter().map(|(&first, &last)| (first, last))
    }

    /// The smallest index in the set that is at least `start`.
    pub fn first_from(&self, start: i32) -> Option<i32> {
        if self.contains(start) {
            return Some(start);
        }
        self.ranges.range(start..).next().map(|(&first, _)| first)
    }

    /// The indexes from `start` on that are not in the set, in order.
    pub fn absent_from(&self, start: i32) -> impl Iterator<Item = i32> {
        let next_absent = |index: i32| match self.end_of_range(index) {
            Some(last) => last.checked_add(1),
            None => Some(index),
        };
        std::iter::successors(next_absent(start), move |index| next_absent(index.checked_add(1)?))
    }
}

impl FromIterator<i32> for Ranges {
    fn from_iter<I: IntoIterator<Item = i32>>(indexes: I) -> Self {
        let mut set = Self::default();
        set.extend(indexes);
        set
    }
}

impl Extend<i32> for Ranges {
    fn extend<I: IntoIterator<Item = i32>>(&mut self, indexes: I) {
        for index in indexes {
            self.insert(index);
        }
    }
}

pub fn length(first: i32, last: i32) -> usize {
    last.abs_diff(first) as usize + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_shortens_or_splits_a_range() {
        let mut set: Ranges = (0..10).chain([i32::MAX]).collect();
        for index in [0, 4, 9, 12, -1, i32::MAX] {
            set.remove(index);
        }
        assert_eq!(Vec::from_iter(set.iter()), [(1, 3), (5, 8)]);
        assert_eq!([0, 2, 4, 9].map(|it| set.first_from(it)), [Some(1), Some(2), Some(5), None]);
        assert_eq!(Vec::from_iter(set.absent_from(2).take(3)), [4, 9, 10]);
    }
}
