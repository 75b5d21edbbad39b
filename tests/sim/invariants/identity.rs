//! At most one container of a StatefulSet's pod runs at any time, whatever happens to nodes and
//! replicas.

use std::collections::BTreeMap;

use crate::history::{Container, History};

pub fn check(history: &History) {
    let mut by_name: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
    for container in &history.containers {
        if container.pod.name.starts_with("db-") {
            let name = &container.pod.name;
            by_name.entry(name).or_default().push(container);
        }
    }
    for containers in by_name.values_mut() {
        containers.sort_by_key(|container| container.started_at);
        for pair in containers.windows(2) {
            let ended_at = pair[0].ended_at;
            let next_start = pair[1].started_at;
            let is_sequential = ended_at.is_some_and(|time| time < next_start);
            assert!(is_sequential, "containers overlap: {pair:#?}");
        }
    }
}
