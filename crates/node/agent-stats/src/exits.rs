//! Counts the exits of containers, for `kubelet_terminated_containers_total`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStatus, PodStatus,
};
use kontiki_base::exposition::Exposition;
use parking_lot::Mutex;

/// The maximum number of label combinations. Exits with any further combination are counted in the
/// single series `OTHERS`.
const MAX_SERIES: usize = 2048;
const OTHERS: &str = r#"{container_type="others",exit_code="others",reason="others"}"#;

/// The number of exits, by their formatted labels.
#[derive(Default)]
pub struct ExitCounts(Mutex<BTreeMap<String, u64>>);

impl ExitCounts {
    /// Counts the container exits that appear in a pod's `new` status but not in its `old` status.
    pub fn observe(&self, old: &PodStatus, new: &PodStatus) {
        for (container_type, old, new) in [
            ("init_container", &old.init_container_statuses, &new.init_container_statuses),
            ("container", &old.container_statuses, &new.container_statuses),
            (
                "ephemeral_container",
                &old.ephemeral_container_statuses,
                &new.ephemeral_container_statuses,
            ),
        ] {
            for status in new.iter().flatten() {
                let Some(exit) = exits(status).next() else {
                    continue;
                };
                let before = old.iter().flatten().filter(|it| it.name == status.name);
                let is_same = |other: &ContainerStateTerminated| {
                    other.container_id == exit.container_id && other.finished_at == exit.finished_at
                };
                if !before.flat_map(exits).any(is_same) {
                    self.add(container_type, exit);
                }
            }
        }
    }

    fn add(&self, container_type: &str, exit: &ContainerStateTerminated) {
        let reason = exit.reason.as_deref().unwrap_or_default();
        let mut labels = format!(
            "{{container_type={container_type:?},exit_code=\"{}\",reason={reason:?}}}",
            exit.exit_code
        );
        let mut counts = self.0.lock();
        if counts.len() >= MAX_SERIES && !counts.contains_key(&labels) {
            OTHERS.clone_into(&mut labels);
        }
        *counts.entry(labels).or_default() += 1;
    }

    /// The metric in Prometheus' text format.
    pub fn render(&self) -> String {
        let mut text = Exposition::default();
        text.add(
            ["kubelet_terminated_containers_total", "counter", "Containers that have exited."],
            self.0.lock().iter(),
        );
        text.0
    }
}

/// The exits in a container's status, latest first. `lastState` is included, because a container
/// that waits for its restart shows its exit only there.
fn exits(status: &ContainerStatus) -> impl Iterator<Item = &ContainerStateTerminated> {
    let states = status.state.iter().chain(&status.last_state);
    states.filter_map(|state: &ContainerState| state.terminated.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_beyond_the_limit_share_one_value() {
        let counts = ExitCounts::default();
        for exit_code in (0..).take(MAX_SERIES + 3) {
            counts.add("container", &ContainerStateTerminated { exit_code, ..Default::default() });
        }
        assert!(counts.render().contains(&format!("{OTHERS} 3\n")));
    }
}
