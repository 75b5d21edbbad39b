//! Completion indexes as text: `0-3,5,7-9`. Two adjacent indexes are written as `0,1`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::meta::annotation;

/// Annotation and label that carry a pod's index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";

pub fn index_of(pod: &Pod) -> Option<i32> {
    annotation(&pod.metadata, INDEX)?.parse().ok()
}

/// A set of indexes. It is kept as ranges, because a few bytes of a Job can name two billion
/// indexes.
#[derive(Debug, Clone, Default)]
pub struct Indexes {
    /// The last index of each range by its first one. Ranges neither overlap nor touch.
    ranges: BTreeMap<i32, i32>,
}

impl Indexes {
    pub fn insert(&mut self, index: i32) {
        self.insert_range(index, index);
    }

    pub fn add_all(&mut self, other: Self) {
        for (first, last) in other.ranges {
            self.insert_range(first, last);
        }
    }

    fn insert_range(&mut self, mut first: i32, mut last: i32) {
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

    /// The indexes from 0 to below `limit` that are not in the set, in order.
    pub fn absent_below(&self, limit: i32) -> impl Iterator<Item = i32> {
        let absent_from = |index: i32| match self.end_of_range(index) {
            Some(last) => last.checked_add(1),
            None => Some(index),
        };
        std::iter::successors(absent_from(0), move |index| absent_from(index.checked_add(1)?))
            .take_while(move |index| *index < limit)
    }
}

impl FromIterator<i32> for Indexes {
    fn from_iter<I: IntoIterator<Item = i32>>(indexes: I) -> Self {
        let mut set = Self::default();
        set.extend(indexes);
        set
    }
}

impl Extend<i32> for Indexes {
    fn extend<I: IntoIterator<Item = i32>>(&mut self, indexes: I) {
        for index in indexes {
            self.insert(index);
        }
    }
}

fn length(first: i32, last: i32) -> usize {
    last.abs_diff(first) as usize + 1
}

pub fn parse(text: &str) -> Indexes {
    let mut indexes = Indexes::default();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        if let (Ok(first), Ok(last)) = (first.parse::<i32>(), last.parse::<i32>())
            && first <= last
        {
            indexes.insert_range(first, last);
        }
    }
    indexes
}

pub fn render(indexes: &Indexes) -> String {
    let text = |(&first, &last): (&i32, &i32)| match length(first, last) {
        1 => first.to_string(),
        2 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    };
    let ranges: Vec<String> = indexes.ranges.iter().map(text).collect();
    ranges.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        for text in ["", "0", "0,1", "0-2", "0,2,4-9", "1,3"] {
            assert_eq!(render(&parse(text)), text);
        }
        assert_eq!(parse("0-2,5").count(), 4);
        assert_eq!(render(&parse("7,0-2,3,5-9,9-4")), "0-3,5-9");
    }

    #[test]
    fn huge_ranges_are_never_enumerated() {
        let mut all = parse("1-1999999999,2000000001-2147483647");
        assert_eq!(all.count(), 2_147_483_646);
        assert_eq!(all.count_common(&parse("0-4,1999999999-2000000002")), 7);
        let absent: Vec<i32> = all.absent_below(i32::MAX).collect();
        assert_eq!(absent, [0, 2_000_000_000]);
        all.truncate(10);
        assert_eq!(render(&all), "1-9");
        assert!(all.contains(9) && !all.contains(10));
    }
}
