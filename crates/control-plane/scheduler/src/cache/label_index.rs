//! An index of objects that are only reachable from nodes with a certain label, such as the volumes
//! of a zone.

use std::collections::BTreeMap;

use crate::pod_info::selector::Labels;

/// A label's key and value. Both are empty for an item that must be checked against every node.
pub type Label = (String, String);

#[derive(Debug)]
pub struct LabelIndex<T> {
    /// Items by label key, label value and name.
    items: BTreeMap<String, BTreeMap<String, BTreeMap<String, T>>>,
    labels: BTreeMap<String, Label>,
}

impl<T> Default for LabelIndex<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), labels: BTreeMap::new() }
    }
}

impl<T> LabelIndex<T> {
    /// Adds, replaces or (with `None`) removes an item.
    pub fn set(&mut self, name: &str, item: Option<(Label, T)>) {
        if let Some((key, value)) = self.labels.remove(name)
            && let Some(values) = self.items.get_mut(&key)
            && let Some(items) = values.get_mut(&value)
        {
            items.remove(name);
            if items.is_empty() {
                values.remove(&value);
            }
        }
        if let Some(((key, value), item)) = item {
            let values = self.items.entry(key.clone()).or_default();
            values.entry(value.clone()).or_default().insert(name.to_owned(), item);
            self.labels.insert(name.to_owned(), (key, value));
        }
    }

    /// The items that a node with these labels may be able to reach. The caller must still check
    /// each one.
    pub fn candidates<'a>(&'a self, labels: &Labels) -> impl Iterator<Item = &'a T> {
        let items = self.items.iter().filter_map(move |(key, values)| match key.as_str() {
            "" => values.get(""),
            _ => values.get(labels.get(key)?),
        });
        items.flat_map(BTreeMap::values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_include_matching_and_unlabeled_items() {
        let mut items = LabelIndex::default();
        let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let found = |items: &LabelIndex<u32>| {
            let labels = Labels::from([label("host", "a"), label("zone", "b")]);
            items.candidates(&labels).copied().collect::<Vec<_>>()
        };
        items.set("everywhere", Some((label("", ""), 1)));
        items.set("here", Some((label("host", "a"), 2)));
        items.set("there", Some((label("host", "b"), 3)));
        items.set("in the zone", Some((label("zone", "b"), 4)));
        assert_eq!(found(&items), [1, 2, 4]);
        items.set("here", Some((label("host", "b"), 2)));
        items.set("everywhere", None);
        assert_eq!(found(&items), [4]);
    }
}
