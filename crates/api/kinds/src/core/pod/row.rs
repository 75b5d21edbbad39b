//! The table cells of a pod (upstream's `printPod`).

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStatus, Pod, PodCondition, PodReadinessGate, PodStatus,
};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::json::{decode, text};
use kontiki_apimachinery::pod::HasPhase;
use kontiki_apimachinery::pod::sidecars::is_sidecar;
use kontiki_apimachinery::time;
use serde_json::Value;

use crate::validation::invalid_row;

/// The fields that [`cells`] reads.
pub const FIELDS: &[&str] = &[
    "metadata.deletionTimestamp",
    "spec.containers.name",
    "spec.initContainers.name",
    "spec.initContainers.restartPolicy",
    "spec.nodeName",
    "spec.readinessGates",
    "status.conditions.reason",
    "status.conditions.status",
    "status.conditions.type",
    "status.containerStatuses.lastState",
    "status.containerStatuses.ready",
    "status.containerStatuses.restartCount",
    "status.containerStatuses.state",
    "status.initContainerStatuses.lastState",
    "status.initContainerStatuses.name",
    "status.initContainerStatuses.ready",
    "status.initContainerStatuses.restartCount",
    "status.initContainerStatuses.started",
    "status.initContainerStatuses.state",
    "status.nominatedNodeName",
    "status.phase",
    "status.podIPs",
    "status.reason",
];

/// The aggregated container statuses of a pod.
#[derive(Default)]
struct Summary {
    reason: String,
    ready_count: usize,
    restart_count: i32,
    last_restart_unix_ms: Option<u64>,
}

pub fn cells(object: &Value, now_unix_ms: u64) -> Vec<Value> {
    let Ok(pod) = decode::<Pod>(Some(object)) else {
        return invalid_row(&super::KIND);
    };
    let is_terminal = pod.phase().is_terminal();
    let spec = pod.spec.unwrap_or_default();
    let status = pod.status.unwrap_or_default();
    let init = spec.init_containers.or_empty();
    let container_count = spec.containers.len() + init.iter().filter(|c| is_sidecar(c)).count();
    let mut summary = summarize(&status, init);
    if pod.metadata.deletion_timestamp.is_some() {
        if status.reason.or_empty() == "NodeLost" {
            summary.reason = "Unknown".to_owned();
        } else if !is_terminal {
            summary.reason = "Terminating".to_owned();
        }
    }
    let restarts = match summary.last_restart_unix_ms {
        Some(then) if summary.restart_count != 0 => {
            format!("{} ({} ago)", summary.restart_count, time::human_since(then, now_unix_ms))
        }
        _ => summary.restart_count.to_string(),
    };
    let or_none = |word: &str| Value::from(if word.is_empty() { "<none>" } else { word });
    vec![
        format!("{}/{container_count}", summary.ready_count).into(),
        summary.reason.into(),
        restarts.into(),
        or_none(text(object, "/status/podIPs/0/ip")),
        or_none(spec.node_name.or_empty()),
        or_none(status.nominated_node_name.or_empty()),
        readiness_gates(&status, spec.readiness_gates.or_empty()),
    ]
}

fn readiness_gates(status: &PodStatus, gates: &[PodReadinessGate]) -> Value {
    if gates.is_empty() {
        return "<none>".into();
    }
    let satisfied = gates.iter().filter(|gate| is_true(status, &gate.condition_type)).count();
    format!("{satisfied}/{}", gates.len()).into()
}

fn is_true(status: &PodStatus, condition: &str) -> bool {
    status
        .conditions
        .or_empty()
        .iter()
        .find(|candidate| candidate.type_ == condition)
        .is_some_and(|candidate| candidate.status == "True")
}

fn summarize(status: &PodStatus, init: &[Container]) -> Summary {
    let reason = match status.reason.or_empty() {
        "" => status.phase.or_empty(),
        reason => reason,
    };
    let mut summary = Summary { reason: reason.to_owned(), ..Summary::default() };
    let gated = |condition: &PodCondition| {
        condition.type_ == "PodScheduled" && condition.reason.or_empty() == "SchedulingGated"
    };
    if status.conditions.or_empty().iter().any(gated) {
        summary.reason = "SchedulingGated".to_owned();
    }
    let mut sidecars = Summary::default();
    let initializing = summarize_init_containers(status, init, &mut summary, &mut sidecars);
    if !initializing || is_true(status, "Initialized") {
        summary.restart_count = sidecars.restart_count;
        summary.last_restart_unix_ms = sidecars.last_restart_unix_ms;
        summarize_containers(status, &mut summary);
    }
    summary
}

/// Summarizes the init containers up to the first unfinished one, and returns whether there is one.
fn summarize_init_containers(
    status: &PodStatus,
    init: &[Container],
    summary: &mut Summary,
    sidecars: &mut Summary,
) -> bool {
    let sidecar_names: BTreeSet<&str> = init
        .iter()
        .filter(|container| is_sidecar(container))
        .map(|container| container.name.as_str())
        .collect();
    for (i, container) in status.init_container_statuses.or_empty().iter().enumerate() {
        let sidecar = sidecar_names.contains(container.name.as_str());
        count_restarts(summary, container);
        if sidecar {
            count_restarts(sidecars, container);
        }
        let empty = ContainerState::default();
        let state = container.state.as_ref().unwrap_or(&empty);
        if let Some(terminated) = &state.terminated
            && terminated.exit_code == 0
        {
            continue;
        }
        if sidecar && container.started == Some(true) {
            summary.ready_count += usize::from(container.ready);
            continue;
        }
        let waiting = waiting_reason(state);
        summary.reason = if state.terminated.is_some() {
            format!("Init:{}", termination_reason(state))
        } else if !matches!(waiting, "" | "PodInitializing") {
            format!("Init:{waiting}")
        } else {
            format!("Init:{i}/{}", init.len())
        };
        return true;
    }
    false
}

fn summarize_containers(status: &PodStatus, summary: &mut Summary) {
    let mut has_running = false;
    for container in status.container_statuses.or_empty().iter().rev() {
        count_restarts(summary, container);
        let empty = ContainerState::default();
        let state = container.state.as_ref().unwrap_or(&empty);
        let waiting = waiting_reason(state);
        if !waiting.is_empty() {
            summary.reason = waiting.to_owned();
        } else if state.terminated.is_some() {
            summary.reason = termination_reason(state);
        } else if container.ready && state.running.is_some() {
            has_running = true;
            summary.ready_count += 1;
        }
    }
    if summary.reason == "Completed" && has_running {
        let ready = is_true(status, "Ready");
        summary.reason = if ready { "Running" } else { "NotReady" }.to_owned();
    }
}

fn waiting_reason(state: &ContainerState) -> &str {
    state.waiting.as_ref().map_or("", |waiting| waiting.reason.or_empty())
}

fn termination_reason(state: &ContainerState) -> String {
    let Some(terminated) = &state.terminated else {
        return String::new();
    };
    match (terminated.reason.or_empty(), terminated.signal.unwrap_or_default()) {
        ("", 0) => format!("ExitCode:{}", terminated.exit_code),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

fn count_restarts(summary: &mut Summary, container: &ContainerStatus) {
    summary.restart_count += container.restart_count;
    let terminated = container.last_state.as_ref().and_then(|state| state.terminated.as_ref());
    let then = terminated.and_then(|terminated| terminated.finished_at.as_ref().map(time::unix_ms));
    summary.last_restart_unix_ms = summary.last_restart_unix_ms.max(then);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summary_cells(mut pod: Value) -> String {
        pod["metadata"]["name"] = json!("p");
        let now = time::parse("2026-01-01T00:10:00Z").unwrap();
        let cells = crate::core::pod::KIND.row(&pod, now);
        let texts: Vec<&str> = cells[1..4].iter().filter_map(Value::as_str).collect();
        texts.join("|")
    }

    #[test]
    #[rustfmt::skip]
    fn status_column_matches_upstream() {
        let spec = json!({"containers": [{"name": "a"}, {"name": "b"}]});
        let with_init = json!({
            "containers": [{"name": "a"}],
            "initContainers": [{"name": "i"}, {"name": "j"}, {"name": "s", "restartPolicy": "Always"}],
        });
        let up = json!({"name": "a", "ready": true, "state": {"running": {}}});
        let done =
            json!({"name": "b", "state": {"terminated": {"exitCode": 0, "reason": "Completed"}}});
        for (pod, expected) in [
            (json!({"spec": spec, "status": {"phase": "Pending"}}), "0/2|Pending|0"),
            (json!({"spec": spec, "status": {"phase": "Running", "containerStatuses": [up, {
                 "name": "b", "restartCount": 3,
                 "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                 "lastState": {"terminated": {"exitCode": 1, "finishedAt": "2026-01-01T00:08:55Z"}},
             }]}}),
             "1/2|CrashLoopBackOff|3 (65s ago)"),
            (json!({"spec": spec, "status": {"phase": "Running", "containerStatuses": [done, up],
                 "conditions": [{"type": "Ready", "status": "True"}]}}),
             "1/2|Running|0"),
            (json!({"spec": spec, "status": {"phase": "Running", "containerStatuses": [done, up]}}), "1/2|NotReady|0"),
            (json!({"spec": spec, "status": {"phase": "Failed", "reason": "Evicted"}}), "0/2|Evicted|0"),
            (json!({"spec": spec, "status": {"phase": "Failed", "containerStatuses": [
                 {"name": "a", "state": {"terminated": {"exitCode": 3}}}]}}),
             "0/2|ExitCode:3|0"),
            (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec,
                 "status": {"phase": "Running", "containerStatuses": [up]}}),
             "1/2|Terminating|0"),
            (json!({"spec": with_init, "status": {"phase": "Pending", "initContainerStatuses": [
                 {"name": "i", "state": {"terminated": {"exitCode": 0}}},
                 {"name": "j", "state": {"running": {}}}]}}),
             "0/2|Init:1/3|0"),
            (json!({"spec": with_init, "status": {"phase": "Pending", "initContainerStatuses": [
                 {"name": "i", "restartCount": 2,
                  "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}}),
             "0/2|Init:CrashLoopBackOff|2"),
            (json!({"spec": with_init, "status": {"phase": "Running", "initContainerStatuses": [
                 {"name": "s", "ready": true, "started": true, "state": {"running": {}}}],
                 "containerStatuses": [up]}}),
             "2/2|Running|0"),
        ] {
            assert_eq!(summary_cells(pod.clone()), expected, "{pod}");
        }
    }
}
