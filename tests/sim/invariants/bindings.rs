//! A pod is bound to a node at most once.

use std::collections::BTreeMap;

use crate::history::History;

pub fn check(history: &History) {
    let mut bound: BTreeMap<&str, String> = BTreeMap::new();
    for (revision, pod, node) in history.placements() {
        if let Some(before) = bound.get(&*pod.uid) {
            assert_eq!(*before, node, "{} is rebound at {revision}", pod.key);
        }
        if !node.is_empty() {
            bound.insert(&pod.uid, node);
        }
    }
}
