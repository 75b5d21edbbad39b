//! Why a pod does not run: it has no node, its node is down, its volumes or its sandbox fail, or one of its containers does.

use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_apimachinery::time;
use kontiki_client::json::{items, text};
use kontiki_client::pod_problems::is_ready;
use serde_json::Value;

use super::reader::{Lookup, Reader, condition, core, namespace_of, newest};
use super::{Cause, claim, container, node};

/// The most likely cause comes first. Empty if the pod is healthy or has succeeded.
pub async fn causes(reader: &Reader<'_>, pod: &Value) -> Vec<Cause> {
    let is_deleted = pod["metadata"]["deletionTimestamp"].is_string();
    if !is_deleted && (is_healthy(pod, reader.now_ms) || pod.phase() == PodPhase::Succeeded) {
        return Vec::new();
    }
    let node_name = text(&pod["spec"]["nodeName"]);
    if !node_name.is_empty()
        && pod.phase() != PodPhase::Failed
        && let Some(cause) = node_failure(reader, node_name).await
    {
        return vec![cause];
    }
    if is_deleted {
        return vec![terminating(pod)];
    }
    if node_name.is_empty() {
        return unscheduled(reader, pod).await;
    }

    let events = reader.events(pod).await;
    let mut causes = Vec::from_iter(ended_by_node(pod));
    if causes.is_empty() {
        causes = container::causes(reader, pod, &events).await;
    }
    if causes.is_empty() {
        causes.extend(closed_readiness_gates(pod));
    }
    if causes.is_empty() {
        causes.push(not_started(pod, &events, reader.now_ms));
    }
    causes
}

pub fn is_healthy(pod: &Value, now_ms: u64) -> bool {
    is_ready(pod) && !container::is_restarting(pod, now_ms)
}

/// Users who may not read nodes are common, and need no note about it for every pod.
async fn node_failure(reader: &Reader<'_>, name: &str) -> Option<Cause> {
    match reader.get_quietly("/api/v1/nodes", name).await {
        Lookup::Found(node) => node::not_ready(&node, reader.now_ms),
        Lookup::Missing => Some(Cause::new(format!("Its node {name} does not exist."))),
        Lookup::Unknown => None,
    }
}

fn terminating(pod: &Value) -> Cause {
    let finalizers = Vec::from_iter(items(&pod["metadata"]["finalizers"]).iter().map(text));
    if finalizers.is_empty() {
        return Cause::new("The pod is being deleted, and waits for its containers to stop.");
    }
    let finalizers = finalizers.join(", ");
    Cause::new(format!("The pod's deletion is blocked by finalizers: {finalizers}"))
        .remedy("Check the controllers that own these finalizers.")
}

async fn unscheduled(reader: &Reader<'_>, pod: &Value) -> Vec<Cause> {
    let spec = &pod["spec"];
    let gates = items(&spec["schedulingGates"]).iter();
    let gates = Vec::from_iter(gates.map(|gate| text(&gate["name"]))).join(", ");
    if !gates.is_empty() {
        let summary = format!("The pod is blocked by scheduling gates: {gates}");
        return vec![Cause::new(summary)];
    }
    let mut causes = Vec::new();
    let claims = core(namespace_of(pod), "persistentvolumeclaims");
    for volume in items(&spec["volumes"]) {
        let Some(name) = volume["persistentVolumeClaim"]["claimName"].as_str() else {
            continue;
        };
        causes.extend(match reader.get(&claims, name).await {
            Lookup::Found(claim) => claim::cause(reader, &claim).await,
            Lookup::Missing => Some(
                Cause::new(format!("The PersistentVolumeClaim {name} does not exist."))
                    .remedy("Create it in the pod's namespace, or correct `claimName`."),
            ),
            Lookup::Unknown => None,
        });
    }
    if !causes.is_empty() {
        return causes;
    }
    let verdict = condition(pod, "PodScheduled").map_or("", |it| text(&it["message"]));
    vec![match (verdict, text(&spec["schedulerName"])) {
        ("", "" | "default-scheduler") => Cause::new("The scheduler has not seen the pod yet."),
        ("", scheduler) => {
            Cause::new(format!("The pod waits for the scheduler or profile {scheduler:?}."))
                .remedy("Start that scheduler, or remove `schedulerName`.")
        }
        // What follows "preemption:" repeats the count of nodes, and is rarely the point.
        (verdict, _) => {
            let (filters, _) = verdict.split_once(" preemption:").unwrap_or((verdict, ""));
            Cause::new(format!("No node can take the pod: {filters}"))
        }
    }]
}

/// An eviction, a rejection or a deadline. The containers of such a pod were killed, and are not at fault.
fn ended_by_node(pod: &Value) -> Option<Cause> {
    let reason = text(&pod["status"]["reason"]);
    let has_failed = pod.phase() == PodPhase::Failed && !reason.is_empty();
    let cause = Cause::new(format!("The pod was ended by its node: {reason}"));
    has_failed.then(|| cause.detail(text(&pod["status"]["message"])))
}

fn closed_readiness_gates(pod: &Value) -> impl Iterator<Item = Cause> {
    let has_containers = condition(pod, "ContainersReady").is_some_and(|it| it["status"] == "True");
    let gates = items(&pod["spec"]["readinessGates"]).iter();
    gates
        .map(|gate| text(&gate["conditionType"]))
        .filter(move |gate| {
            has_containers && condition(pod, gate).is_none_or(|it| it["status"] != "True")
        })
        .map(|gate| Cause::new(format!("The pod waits for its readiness gate {gate}.")))
}

/// A pod whose containers have nothing to say is held up by a volume or its sandbox, or has only just arrived.
fn not_started(pod: &Value, events: &[Value], now_ms: u64) -> Cause {
    let is_relevant = |it: &Value| it["type"] == "Warning" && it["reason"] != "FailedScheduling";
    let Some(warning) = newest(events, is_relevant) else {
        let age = time::age(pod["metadata"].get("creationTimestamp"), now_ms);
        return Cause::new(format!("The pod is still starting, after {age}."));
    };
    let summary = match text(&warning["reason"]) {
        "FailedMount" | "FailedAttachVolume" | "FailedMapVolume" => "A volume cannot be mounted",
        "FailedCreatePodSandBox" => "The pod's sandbox cannot be created",
        _ => "The pod cannot start",
    };
    Cause::new(format!("{summary}: {}", text(&warning["message"])))
}
