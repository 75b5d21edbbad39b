//! A sorted set that counts how often it contains each value.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::RangeBounds;

#[derive(Debug)]
pub struct Multiset<T> {
    counts: BTreeMap<T, usize>,
}

impl<T> Default for Multiset<T> {
    fn default() -> Self {
        Self { counts: BTreeMap::new() }
    }
}

impl<T: Ord> Multiset<T> {
    pub fn insert(&mut self, value: T) {
        *self.counts.entry(value).or_default() += 1;
    }

    /// Removes one occurrence of a value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, value: &Q)
    where
        T: Borrow<Q>,
    {
        match self.counts.get_mut(value) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.counts.remove(value),
        }
    }

    pub fn count<Q: Ord + ?Sized>(&self, value: &Q) -> usize
    where
        T: Borrow<Q>,
    {
        self.counts.get(value).copied().unwrap_or(0)
    }

    /// The stored value that equals this one.
    pub fn get(&self, value: &T) -> Option<&T> {
        self.counts.get_key_value(value).map(|(stored, _)| stored)
    }

    pub fn n_distinct(&self) -> usize {
        self.counts.len()
    }

    pub fn first(&self) -> Option<&T> {
        self.counts.keys().next()
    }

    pub fn last(&self) -> Option<&T> {
        self.counts.keys().next_back()
    }

    /// The values within a range in ascending order, each with its count.
    pub fn range(&self, range: impl RangeBounds<T>) -> impl Iterator<Item = (&T, usize)> {
        self.counts.range(range).map(|(value, count)| (value, *count))
    }
}
