//! Problems of a pod that is already assigned to a node: containers that are waiting, have failed or are not ready, and
//! warnings.

use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use serde_json::Value;

use crate::json::{items, text, true_condition};

/// Only the newest warnings are shown.
const MAX_WARNINGS: usize = 3;
/// Warnings that are omitted, because the states of containers or the table of nodes contain the same information.
const REDUNDANT_REASONS: [&str; 3] = ["BackOff", "Failed", "FailedScheduling"];

/// The end of the line for a container that may only need more time.
pub const NOT_READY: &str = "is running but not ready";

/// Returns a line for each problem, or none if the pod is healthy.
pub fn describe(pod: &Value, events: &[Value]) -> Vec<String> {
    let (metadata, status) = (&pod["metadata"], &pod["status"]);
    let mut lines = Vec::new();
    if pod.phase() == PodPhase::Failed {
        let reason = reason_and_message(status);
        lines.push(format!("the pod has failed{}", after_colon(&reason)));
    }
    let finalizers: Vec<&str> = items(&metadata["finalizers"]).iter().map(text).collect();
    if metadata["deletionTimestamp"].is_string() && !finalizers.is_empty() {
        let finalizers = finalizers.join(", ");
        lines.push(format!("deletion is blocked by finalizers: {finalizers}"));
    }
    if pod.phase() != PodPhase::Succeeded {
        for all in ["initContainerStatuses", "containerStatuses"] {
            for container in items(&status[all]) {
                lines.extend(describe_container(pod, container));
            }
        }
    }
    if is_ready(pod) || pod.phase() == PodPhase::Succeeded {
        return lines;
    }
    let mut events: Vec<&Value> = events.iter().filter(|it| is_relevant(it)).collect();
    events.sort_by_key(|event| std::cmp::Reverse(timestamp(event)));
    let warnings = events.iter().take(MAX_WARNINGS);
    lines.extend(warnings.map(|it| format!("{}: {}", text(&it["reason"]), text(&it["message"]))));
    lines
}

fn describe_container(pod: &Value, container: &Value) -> Vec<String> {
    let name = text(&container["name"]);
    let state = &container["state"];
    let mut lines = Vec::new();
    let waiting = &state["waiting"];
    let is_starting = ["ContainerCreating", "PodInitializing"].contains(&text(&waiting["reason"]));
    if waiting.is_object() && !is_starting {
        let reason = after_colon(&reason_and_message(waiting));
        lines.push(format!("{name} is waiting{reason}"));
    }
    if state["running"].is_object() && container["ready"] == false {
        lines.push(format!("{name} {NOT_READY}"));
    }
    // The previous failure is relevant until the container works again.
    let is_healthy = state["running"].is_object() && container["ready"] == true;
    let terminated =
        [(&state["terminated"], ""), (&container["lastState"]["terminated"], " --previous")];
    for (terminated, previous) in terminated {
        if is_healthy || terminated["exitCode"].as_i64().is_none_or(|code| code == 0) {
            continue;
        }
        let metadata = &pod["metadata"];
        lines.push(format!(
            "{name} exited with code {}{}; see `kubectl logs -n {} {} -c {name}{previous}`",
            terminated["exitCode"],
            after_colon(&reason_and_message(terminated)),
            text(&metadata["namespace"]),
            text(&metadata["name"]),
        ));
    }
    lines
}

/// Whether the pod's condition `Ready` is true.
pub fn is_ready(pod: &Value) -> bool {
    true_condition(pod, "Ready").is_some()
}

fn is_relevant(event: &Value) -> bool {
    event["type"] == "Warning" && !REDUNDANT_REASONS.contains(&text(&event["reason"]))
}

/// Times in the same format can be compared as strings.
fn timestamp(event: &Value) -> &str {
    let times = [&event["lastTimestamp"], &event["eventTime"]];
    times.into_iter().find_map(Value::as_str).unwrap_or("")
}

/// Reason and message of a state, as far as they exist.
fn reason_and_message(state: &Value) -> String {
    let parts = [text(&state["reason"]), text(&state["message"]).trim()]
        .into_iter()
        .filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join(": ")
}

fn after_colon(text: &str) -> String {
    match text {
        "" => String::new(),
        text => format!(": {text}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(container: Value) -> Value {
        json!({"metadata": {"namespace": "shop", "name": "web-1"},
            "status": {"phase": "Running", "containerStatuses": [container]}})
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
            json!({"type": "Warning", "reason": reason, "message": "m",
                "lastTimestamp": format!("2026-12-22T12:00:0{second}Z")})
        };
        let events = [event("FailedMount", 1), event("BackOff", 3), event("Unhealthy", 2)];
        let mut pod = pod(json!({"name": "web", "state": {"running": {}}, "ready": false}));
        let expected = ["web is running but not ready", "Unhealthy: m", "FailedMount: m"];
        assert_eq!(describe(&pod, &events), expected);
        pod["status"]["phase"] = json!("Succeeded");
        assert!(describe(&pod, &events).is_empty());
    }
}
