//! Finds the label groups that a selector may match, and the selectors that may match a group,
//! without a full scan.
//!
//! A group is listed under its namespace and under each of its labels. A selector is listed under
//! its anchors. These are either the values that the selector allows for one label, or the
//! selector's namespaces, whichever are rarest. Callers must check each candidate that the index
//! returns.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use crate::pod_info::PodSet;
use crate::pod_info::label_group::LabelGroup;

/// The hash of a label or a namespace. A collision only adds candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Anchor(u64);

impl Anchor {
    /// The anchor that all groups have, for selectors that require neither a label nor a namespace.
    const ANY: Self = Self(0);

    fn label(key: &str, value: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        (key, value).hash(&mut hasher);
        Self(hasher.finish())
    }

    fn namespace(name: &str) -> Self {
        Self::label("", name)
    }

    pub fn of_group(group: &LabelGroup) -> impl Iterator<Item = Self> {
        let labels = group.labels.iter();
        labels
            .map(|(key, value)| Self::label(key, value))
            .chain([Self::namespace(&group.namespace), Self::ANY])
    }

    /// A list of anchors such that every pod that is in all `sets` has at least one of them. Of all
    /// such lists, returns the one with the lowest total `cost`.
    pub fn of_sets(sets: &[Arc<PodSet>], cost: impl Fn(Self) -> usize) -> Vec<Self> {
        let mut choices: Vec<Vec<Self>> = Vec::new();
        for set in sets {
            for (key, values) in set.selector.required_labels() {
                choices.push(values.iter().map(|value| Self::label(key, value)).collect());
            }
            if set.namespace_selector.is_none() {
                choices.push(set.namespaces.iter().map(|it| Self::namespace(it)).collect());
            }
        }
        choices
            .into_iter()
            .min_by_key(|anchors| anchors.iter().copied().map(&cost).sum::<usize>())
            .unwrap_or_else(|| vec![Self::ANY])
    }
}

/// The ids of groups or selectors, by anchor.
#[derive(Debug, Default)]
pub struct AnchorIndex(HashMap<Anchor, Vec<u32>>);

impl AnchorIndex {
    pub fn insert(&mut self, id: u32, anchors: impl IntoIterator<Item = Anchor>) {
        for anchor in anchors {
            self.0.entry(anchor).or_default().push(id);
        }
    }

    /// The number of ids under an anchor.
    pub fn count(&self, anchor: Anchor) -> usize {
        self.0.get(&anchor).map_or(0, Vec::len)
    }

    /// The ids under any of the anchors, in ascending order.
    pub fn find(&self, anchors: impl IntoIterator<Item = Anchor>) -> Vec<u32> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let lists = anchors.into_iter().filter_map(|anchor| self.0.get(&anchor));
        let mut ids: Vec<u32> = lists.flatten().copied().collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod_info::selector::{Labels, Selector};

    #[test]
    fn only_the_owners_own_group_and_selector_are_candidates() {
        let labels = |owner: u32| [("a", "common".to_owned()), ("owner", owner.to_string())];
        let group = |owner: u32| LabelGroup {
            namespace: "default".into(),
            labels: labels(owner).map(|(key, value)| (key.into(), value.into())).into(),
        };
        let mut groups = AnchorIndex::default();
        let mut selectors = AnchorIndex::default();
        for owner in 0..1000 {
            groups.insert(owner, Anchor::of_group(&group(owner)));
        }
        for owner in 0..1000 {
            let required = Labels::from(labels(owner).map(|(key, value)| (key.to_owned(), value)));
            let set = Arc::new(PodSet {
                namespaces: ["default".to_owned()].into(),
                namespace_selector: None,
                selector: Selector::from_labels(&required),
            });
            let anchors = Anchor::of_sets(&[set], |anchor| groups.count(anchor));
            assert_eq!(groups.find(anchors.clone()), [owner]);
            selectors.insert(owner, anchors);
        }
        assert_eq!(selectors.find(Anchor::of_group(&group(7))), [7]);
    }
}
