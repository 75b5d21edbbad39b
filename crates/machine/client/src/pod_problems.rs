//! Problems of a pod that is already assigned to a node: containers that are waiting, have failed
//! or are not ready, and warnings.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};

use crate::typed::{
    container_statuses, init_container_statuses, is_pod_ready, is_warning, last_seen_ms,
    last_terminated, name_of, namespace_of, pod_condition, running, terminated, waiting,
};

/// Only the newest warnings are shown.
const MAX_WARNINGS: usize = 3;
/// Warnings that are omitted, because the states of containers or the table of nodes contain the
/// same information.
const REDUNDANT_REASONS: [&str; 3] = ["BackOff", "Failed", "FailedScheduling"];

/// The end of the line for a container that may only need more time.
pub const NOT_READY: &str = "is running but not ready";

/// Returns a line for each problem, or none if the pod is healthy.
pub fn describe(pod: &Pod, events: &[Event]) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(status) = pod.status.as_ref().filter(|it| it.phase() == PodPhase::Failed) {
        let cause = cause(status.reason.or_empty(), status.message.or_empty());
        lines.push(format!("the pod has failed{cause}"));
    }
    let finalizers = pod.metadata.finalizers.or_empty();
    if pod.metadata.deletion_timestamp.is_some() && !finalizers.is_empty() {
        let finalizers = finalizers.join(", ");
        lines.push(format!("deletion is blocked by finalizers: {finalizers}"));
    }
    if pod.phase() == PodPhase::Succeeded {
        return lines;
    }
    for container in init_container_statuses(pod).iter().chain(container_statuses(pod)) {
        lines.extend(describe_container(pod, container));
    }
    if is_pod_ready(pod) {
        return lines;
    }
    let mut events: Vec<&Event> = events.iter().filter(|it| is_relevant(it)).collect();
    events.sort_by_key(|event| Reverse(last_seen_ms(event)));
    let warnings = events.iter().take(MAX_WARNINGS);
    lines.extend(
        warnings
            .map(|it| format!("{}: {}", it.reason.or_empty(), it.message.or_empty().trim_end())),
    );
    lines
}

/// The scheduler's message, if it has found no node for the pod.
pub fn why_unscheduled(pod: &Pod) -> Option<&str> {
    let scheduled = pod_condition(pod, "PodScheduled")?;
    (scheduled.status == "False").then_some(scheduled.message.or_empty())
}

fn describe_container(pod: &Pod, container: &ContainerStatus) -> Vec<String> {
    let name = &container.name;
    let mut lines = Vec::new();
    if let Some(state) = waiting(container)
        && !matches!(state.reason.or_empty(), "ContainerCreating" | "PodInitializing")
    {
        let cause = cause(state.reason.or_empty(), state.message.or_empty());
        lines.push(format!("{name} is waiting{cause}"));
    }
    if running(container).is_some() {
        // The previous failure is relevant until the container works again.
        if container.ready {
            return lines;
        }
        lines.push(format!("{name} {NOT_READY}"));
    }
    for (exit, previous) in
        [(terminated(container), ""), (last_terminated(container), " --previous")]
    {
        let Some(exit) = exit.filter(|it| it.exit_code != 0) else {
            continue;
        };
        lines.push(format!(
            "{name} exited with code {}{}; see `kubectl logs -n {} {} -c {name}{previous}`",
            exit.exit_code,
            cause(exit.reason.or_empty(), exit.message.or_empty()),
            namespace_of(pod),
            name_of(pod),
        ));
    }
    lines
}

fn is_relevant(event: &Event) -> bool {
    is_warning(event) && !REDUNDANT_REASONS.contains(&event.reason.or_empty())
}

/// The reason and the message of a state, as far as they exist, each after a colon.
fn cause(reason: &str, message: &str) -> String {
    let parts = [reason, message.trim()].into_iter().filter(|part| !part.is_empty());
    parts.flat_map(|part| [": ", part]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::typed::Decode as _;

    fn pod(container: Value) -> Pod {
        let pod = json!({"metadata": {"namespace": "shop", "name": "web-1"},
            "status": {"phase": "Running", "containerStatuses": [container]}});
        Pod::decode(&pod).unwrap()
    }

    #[test]
    fn container_states_are_described() {
        let terminated = json!({"exitCode": 3, "reason": "Error"});
        for (container, expected) in [
            (
                json!({"state": {"running": {}}, "ready": true, "lastState": {"terminated": terminated}}),
                vec![],
            ),
            (
                json!({"state": {"waiting": {"reason": "ImagePullBackOff", "message": "no host"}}}),
                vec!["web is waiting: ImagePullBackOff: no host"],
            ),
            (
                json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": terminated}}),
                vec![
                    "web is waiting: CrashLoopBackOff",
                    "web exited with code 3: Error; see `kubectl logs -n shop web-1 -c web --previous`",
                ],
            ),
        ] {
            let mut container = container;
            container["name"] = json!("web");
            assert_eq!(describe(&pod(container), &[]), expected);
        }
    }

    #[test]
    fn newest_relevant_warnings_are_listed() {
        let event = |reason: &str, second: u32| {
            let event = json!({"type": "Warning", "reason": reason, "message": "m",
                "lastTimestamp": format!("2026-12-22T12:00:0{second}Z")});
            Event::decode(&event).unwrap()
        };
        let events = [event("FailedMount", 1), event("BackOff", 3), event("Unhealthy", 2)];
        let mut pod = pod(json!({"name": "web", "state": {"running": {}}, "ready": false}));
        let expected = ["web is running but not ready", "Unhealthy: m", "FailedMount: m"];
        assert_eq!(describe(&pod, &events), expected);
        pod.status.as_mut().unwrap().phase = Some("Succeeded".to_owned());
        assert!(describe(&pod, &events).is_empty());
    }
}
