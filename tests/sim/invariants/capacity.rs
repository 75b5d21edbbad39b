//! The pods on a node never request more than its capacity.

use std::collections::BTreeMap;

use kontiki_state::EventKind;

use crate::control_plane::{NODES, PODS_PER_NODE};
use crate::history::History;

/// All pods have the same requests, so counting them is enough.
pub fn check(history: &History) {
    let mut placed: BTreeMap<&str, String> = BTreeMap::new();
    for (revision, pod, node) in history.placements() {
        if pod.kind == EventKind::Deleted || node.is_empty() || pod.is_terminal() {
            placed.remove(&*pod.uid);
        } else {
            placed.insert(&pod.uid, node);
        }
        for node in NODES {
            let n_pods = placed.values().filter(|on| *on == node).count();
            assert!(n_pods <= PODS_PER_NODE, "{node} is overfull at {revision}");
        }
    }
}
