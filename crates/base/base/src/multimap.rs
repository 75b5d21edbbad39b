//! A map from keys to sets of values, for indexes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

/// A key is removed together with its last value, so an index does not grow with its history.
#[derive(Debug, Clone)]
pub struct MultiMap<K, V>(BTreeMap<K, BTreeSet<V>>);

impl<K, V> Default for MultiMap<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V: Ord> MultiMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) {
        self.0.entry(key).or_default().insert(value);
    }

    pub fn remove<Q, R>(&mut self, key: &Q, value: &R)
    where
        K: Borrow<Q>,
        V: Borrow<R>,
        Q: Ord + ?Sized,
        R: Ord + ?Sized,
    {
        if let Some(values) = self.0.get_mut(key) {
            values.remove(value);
            if values.is_empty() {
                self.0.remove(key);
            }
        }
    }

    /// The values of a key, in order.
    pub fn get<'a, Q>(&'a self, key: &Q) -> impl ExactSizeIterator<Item = &'a V> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        self.0.get(key).map(BTreeSet::iter).unwrap_or_default()
    }

    /// The keys that have a value, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_disappears_with_its_last_value() {
        let mut map = MultiMap::default();
        map.insert("a", 2);
        map.insert("a", 1);
        map.insert("b", 1);
        assert!(map.get("a").eq(&[1, 2]));
        map.remove("a", &1);
        map.remove("b", &1);
        map.remove("c", &1);
        assert!(map.keys().eq(&["a"]));
        assert!(map.get("a").eq(&[2]));
        assert_eq!(map.get("b").len(), 0);
    }
}
