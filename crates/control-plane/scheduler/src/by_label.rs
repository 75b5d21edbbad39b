//! Things that only nodes with a certain label can reach. They are indexed by that label, so that those of a node are found
//! quickly.

use std::collections::BTreeMap;

use crate::labels::Labels;

/// Key and value of a label; both are empty for what has to be asked of every node.
pub type Label = (String, String);

/// Things by name.
#[derive(Debug)]
pub struct ByLabel<T> {
    /// By key, value and name.
    things: BTreeMap<String, BTreeMap<String, BTreeMap<String, T>>>,
    labels: BTreeMap<String, Label>,
}

impl<T> Default for ByLabel<T> {
    fn default() -> Self {
        Self {
            things: BTreeMap::new(),
            labels: BTreeMap::new(),
        }
    }
}

impl<T> ByLabel<T> {
    /// Adds, replaces or removes a thing.
    pub fn set(&mut self, name: &str, thing: Option<(Label, T)>) {
        if let Some((key, value)) = self.labels.remove(name)
            && let Some(values) = self.things.get_mut(&key)
            && let Some(things) = values.get_mut(&value)
        {
            things.remove(name);
            if things.is_empty() {
                values.remove(&value);
            }
        }
        if let Some(((key, value), thing)) = thing {
            let values = self.things.entry(key.clone()).or_default();
            let things = values.entry(value.clone()).or_default();
            things.insert(name.to_owned(), thing);
            self.labels.insert(name.to_owned(), (key, value));
        }
    }

    /// All that a node with these labels may reach; each has yet to be asked.
    pub fn near<'a>(&'a self, labels: &Labels) -> impl Iterator<Item = &'a T> {
        let things = self.things.iter().filter_map(move |(key, values)| {
            let value = if key.is_empty() {
                ""
            } else {
                labels.get(key)?.as_str()
            };
            values.get(value)
        });
        things.flat_map(BTreeMap::values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_finds_its_own_and_what_is_everywhere() {
        let mut things = ByLabel::default();
        let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let found = |things: &ByLabel<u32>| {
            let labels = Labels::from([label("host", "a"), label("zone", "b")]);
            things.near(&labels).copied().collect::<Vec<_>>()
        };
        things.set("everywhere", Some((label("", ""), 1)));
        things.set("here", Some((label("host", "a"), 2)));
        things.set("there", Some((label("host", "b"), 3)));
        things.set("in the zone", Some((label("zone", "b"), 4)));
        assert_eq!(found(&things), [1, 2, 4]);
        things.set("here", Some((label("host", "b"), 2)));
        things.set("everywhere", None);
        assert_eq!(found(&things), [4]);
    }
}
