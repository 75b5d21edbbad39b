//! A container runs until its pod is deleted or its machine fails. Restarts of agents and replicas
//! do not affect it.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_state::EventKind;

use crate::history::{Container, History};

pub fn check(history: &History) {
    let mut last: BTreeMap<&str, &Container> = BTreeMap::new();
    for container in &history.containers {
        if let Some(before) = last.insert(&container.uid, container) {
            assert!(before.lost_power, "needlessly restarted: {before:?}, {container:?}");
        }
    }
    let deleted: BTreeSet<&str> = history
        .placements()
        .filter(|(_, pod, _)| {
            pod.kind == EventKind::Deleted || pod.content.contains("deletionTimestamp")
        })
        .map(|(_, pod, _)| &*pod.uid)
        .collect();
    for (uid, container) in last {
        let is_kept = container.ended_at.is_none() || container.lost_power || deleted.contains(uid);
        assert!(is_kept, "needlessly stopped: {container:?}");
    }
}
