//! Why a pod does not run: it has no node, its node is down, its volumes or its sandbox fail, or
//! one of its containers does.

use k8s_openapi::api::core::v1::{Event, Node, PersistentVolumeClaim, Pod};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::PREEMPTION;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase, node_name};
use kontiki_client::typed::{
    age, has_pod_condition, is_pod_ready, is_warning, namespace_of, pod_condition,
};

use super::reader::{Lookup, Reader, core, newest};
use super::{Cause, claim, container, node};

/// The most likely cause comes first. Empty if the pod is healthy or has succeeded.
pub async fn causes(reader: &Reader<'_>, pod: &Pod) -> Vec<Cause> {
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    if !is_deleted && (is_healthy(pod, reader.now_ms) || pod.phase() == PodPhase::Succeeded) {
        return Vec::new();
    }
    let node_name = node_name(pod).unwrap_or_default();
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

    let events = reader.events(&pod.metadata).await;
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

pub fn is_healthy(pod: &Pod, now_ms: u64) -> bool {
    is_pod_ready(pod) && !container::is_restarting(pod, now_ms)
}

/// Why a pod's node is down. A failed read leaves no note, because many users may not read nodes.
async fn node_failure(reader: &Reader<'_>, name: &str) -> Option<Cause> {
    match reader.get_quietly::<Node>("/api/v1/nodes", name).await {
        Lookup::Found(node) => node::not_ready(&node, reader.now_ms),
        Lookup::Missing => Some(Cause::new(format!("Its node {name} does not exist."))),
        Lookup::Unknown => None,
    }
}

fn terminating(pod: &Pod) -> Cause {
    let finalizers = pod.metadata.finalizers.or_empty();
    if finalizers.is_empty() {
        return Cause::new("The pod is being deleted, and waits for its containers to stop.");
    }
    let finalizers = finalizers.join(", ");
    Cause::new(format!("The pod's deletion is blocked by finalizers: {finalizers}"))
        .remedy("Check the controllers that own these finalizers.")
}

async fn unscheduled(reader: &Reader<'_>, pod: &Pod) -> Vec<Cause> {
    let spec = pod.spec.as_ref();
    let gates = spec.into_iter().flat_map(|it| it.scheduling_gates.or_empty());
    let gates = Vec::from_iter(gates.map(|gate| gate.name.as_str())).join(", ");
    if !gates.is_empty() {
        return vec![Cause::new(format!("The pod is blocked by scheduling gates: {gates}"))];
    }
    let mut causes = Vec::new();
    let claims = core(namespace_of(pod), "persistentvolumeclaims");
    for volume in spec.into_iter().flat_map(|it| it.volumes.or_empty()) {
        let Some(name) = volume.persistent_volume_claim.as_ref().map(|it| it.claim_name.as_str())
        else {
            continue;
        };
        causes.extend(match reader.get::<PersistentVolumeClaim>(&claims, name).await {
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
    let verdict = pod_condition(pod, "PodScheduled").map_or("", |it| it.message.or_empty());
    vec![match (verdict, spec.map_or("", |it| it.scheduler_name.or_empty())) {
        ("", "" | "default-scheduler") => Cause::new("The scheduler has not seen the pod yet."),
        ("", scheduler) => {
            Cause::new(format!("The pod waits for the scheduler or profile {scheduler:?}."))
                .remedy("Start that scheduler, or remove `schedulerName`.")
        }
        // What follows "preemption:" repeats the count of nodes, and is rarely the point.
        (verdict, _) => {
            let (filters, _) = verdict.split_once(PREEMPTION).unwrap_or((verdict, ""));
            Cause::new(format!("No node can take the pod: {filters}"))
        }
    }]
}

/// The cause if the node has evicted or rejected the pod, or enforced its deadline. The containers
/// of such a pod were killed, and are not at fault.
fn ended_by_node(pod: &Pod) -> Option<Cause> {
    let status = pod.status.as_ref()?;
    let reason = status.reason.or_empty();
    let has_failed = pod.phase() == PodPhase::Failed && !reason.is_empty();
    let cause = Cause::new(format!("The pod was ended by its node: {reason}"));
    has_failed.then(|| cause.detail(status.message.or_empty()))
}

fn closed_readiness_gates(pod: &Pod) -> impl Iterator<Item = Cause> {
    let has_containers = has_pod_condition(pod, "ContainersReady");
    pod.spec
        .iter()
        .flat_map(|it| it.readiness_gates.or_empty())
        .map(|gate| gate.condition_type.as_str())
        .filter(move |gate| has_containers && !has_pod_condition(pod, gate))
        .map(|gate| Cause::new(format!("The pod waits for its readiness gate {gate}.")))
}

/// The cause if no container shows a problem: the pod is held up by a volume or its sandbox, or has
/// only just been scheduled.
fn not_started(pod: &Pod, events: &[Event], now_ms: u64) -> Cause {
    let is_relevant = |it: &Event| is_warning(it) && it.reason.or_empty() != "FailedScheduling";
    let Some(warning) = newest(events, is_relevant) else {
        let age = age(pod.metadata.creation_timestamp.as_ref(), now_ms);
        return Cause::new(format!("The pod is still starting, after {age}."));
    };
    let summary = match warning.reason.or_empty() {
        "FailedMount" | "FailedAttachVolume" | "FailedMapVolume" => "A volume cannot be mounted",
        "FailedCreatePodSandBox" => "The pod's sandbox cannot be created",
        _ => "The pod cannot start",
    };
    Cause::new(format!("{summary}: {}", warning.message.or_empty()))
}
