//! Finds out why a pod does not run. The pod may have no node, its node may be down, or its
//! volumes, its sandbox or one of its containers may fail.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kontiki_apimachinery::accessors::{
    age, has_pod_condition, is_pod_ready, is_warning, newest, pod_condition,
};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::PREEMPTION;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase, node_name};

use crate::container::CANNOT_START;
use crate::{Cause, Lookup, container, node, reasons};

/// How long to delay a notification about a state that also occurs in many healthy starts, such as
/// a failing readiness probe. The delay is short enough that a real outage is reported within two
/// minutes, including the wait for the next health check.
pub const AMBIGUOUS_HOLD: Duration = Duration::from_secs(90);

reasons! {
    list: REASONS;

    pub VOLUME_UNAVAILABLE {
        name: "VolumeUnavailable",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: AMBIGUOUS_HOLD,
        page: "guides/troubleshooting#pods-and-volumes",
        meaning: "A volume cannot be mounted.",
    }

    pub UNSCHEDULABLE {
        name: "Unschedulable",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: AMBIGUOUS_HOLD,
        hold_note: "15 min for a Job",
        page: "guides/explain",
        meaning: "No node can take a pod.",
    }

    pub STARTING {
        name: "Starting",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(15),
        page: "guides/explain",
        meaning: "A pod is not ready after a minute, but nothing has failed. The pod waits for a \
                  pull, an init container, a startup probe or a gate.",
    }

    pub STUCK_TERMINATING {
        name: "StuckTerminating",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(5),
        hold_note: "90 s for a StatefulSet that is down",
        page: "guides/explain",
        meaning: "A deleted pod still exists after the end of its grace period.",
    }

    pub NODE_MISSING {
        name: "NodeMissing",
        checks: [WORKLOADS, JOBS, PODS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(5),
        hold_note: "counted from the pod's deletion",
        page: "operate/retire",
        meaning: "A pod's Node has been deleted.",
    }

    pub POD_FAILED {
        name: "PodFailed",
        checks: [WORKLOADS],
        severity: Warning,
        severity_note: "error if no pod of a workload serves",
        hold: Duration::from_mins(1),
        page: "guides/troubleshooting#pods-and-volumes",
        meaning: "A workload has too few pods, and its last pod was evicted or rejected by a node.",
    }
}

/// What the caller has read about a pod.
pub struct Related<'a> {
    pub node: Lookup<&'a Node>,
    pub events: &'a [Event],
    /// What is wrong with the claims that [`awaited_claims`] returns for the pod.
    pub claims: Vec<Cause>,
}

/// Whether [`causes`] has anything to report: the pod is being deleted, or it is not healthy and
/// has not succeeded.
pub fn has_causes(pod: &Pod, now_ms: u64) -> bool {
    pod.metadata.deletion_timestamp.is_some()
        || !(is_healthy(pod, now_ms) || pod.phase() == PodPhase::Succeeded)
}

/// Returns what is wrong with a pod, with the most likely cause first.
pub fn causes(pod: &Pod, related: Related<'_>, now_ms: u64) -> Vec<Cause> {
    if !has_causes(pod, now_ms) {
        return Vec::new();
    }
    if let Some(name) = node_name(pod)
        && pod.phase() != PodPhase::Failed
        && let Some(cause) = node_failure(name, &related.node, now_ms)
    {
        return vec![cause];
    }
    if pod.metadata.deletion_timestamp.is_some() {
        return vec![terminating(pod)];
    }
    if node_name(pod).is_none() {
        return unscheduled(pod, related.claims);
    }

    let mut causes = Vec::from_iter(ended_by_node(pod));
    if causes.is_empty() {
        causes = container::causes(pod, related.events, now_ms);
    }
    if causes.is_empty() {
        causes.extend(closed_readiness_gates(pod));
    }
    if causes.is_empty() {
        causes.push(not_started(pod, related.events, now_ms));
    }
    causes
}

pub fn is_healthy(pod: &Pod, now_ms: u64) -> bool {
    is_pod_ready(pod)
        && container::restarting_until_ms(pod).is_none_or(|until_ms| now_ms > until_ms)
}

/// The names of the claims that may keep a pod from being scheduled.
pub fn awaited_claims(pod: &Pod) -> Vec<&str> {
    if node_name(pod).is_some() {
        return Vec::new();
    }
    let volumes = pod.spec.iter().flat_map(|it| it.volumes.or_empty());
    volumes
        .filter_map(|it| Some(it.persistent_volume_claim.as_ref()?.claim_name.as_str()))
        .collect()
}

/// When the pod got its node, or since when it has been waiting for one.
pub fn scheduling_time(pod: &Pod) -> Option<&Time> {
    let scheduled = pod_condition(pod, "PodScheduled");
    let time = scheduled.and_then(|it| it.last_transition_time.as_ref());
    time.or(pod.metadata.creation_timestamp.as_ref())
}

fn node_failure(name: &str, node: &Lookup<&Node>, now_ms: u64) -> Option<Cause> {
    match node {
        Lookup::Found(node) => node::not_ready(node, now_ms),
        Lookup::Missing => {
            Some(Cause::of(NODE_MISSING, format!("The pod's node {name} does not exist.")))
        }
        Lookup::Unknown => None,
    }
}

fn terminating(pod: &Pod) -> Cause {
    let cause = match pod.metadata.finalizers.or_empty().join(", ").as_str() {
        "" => Cause::of(
            STUCK_TERMINATING,
            "The pod is being deleted, and waits for its containers to stop.",
        ),
        finalizers => {
            let summary = format!("The pod's deletion is blocked by finalizers: {finalizers}");
            Cause::of(STUCK_TERMINATING, summary)
                .remedy("Check the controllers that own these finalizers.")
        }
    };
    // This timestamp is the end of the grace period.
    cause.since(pod.metadata.deletion_timestamp.as_ref())
}

fn unscheduled(pod: &Pod, claims: Vec<Cause>) -> Vec<Cause> {
    let spec = pod.spec.as_ref();
    let since = scheduling_time(pod);
    let gates = spec.into_iter().flat_map(|it| it.scheduling_gates.or_empty());
    let gates = Vec::from_iter(gates.map(|gate| gate.name.as_str())).join(", ");
    if !gates.is_empty() {
        let summary = format!("The pod is blocked by scheduling gates: {gates}");
        return vec![Cause::of(STARTING, summary).since(since)];
    }
    if !claims.is_empty() {
        return claims.into_iter().map(|cause| cause.since(since)).collect();
    }
    let verdict = pod_condition(pod, "PodScheduled").map_or("", |it| it.message.or_empty());
    let cause = match (verdict, spec.map_or("", |it| it.scheduler_name.or_empty())) {
        ("", "" | "default-scheduler") => {
            Cause::of(STARTING, "The scheduler has not seen the pod yet.")
        }
        ("", scheduler) => {
            let summary = format!("The pod waits for the scheduler or profile {scheduler:?}.");
            Cause::of(UNSCHEDULABLE, summary)
                .remedy("Start that scheduler, or remove `schedulerName`.")
        }
        // Drop the part after "preemption:". It repeats the number of nodes, and rarely helps.
        (verdict, _) => {
            let (filters, _) = verdict.split_once(PREEMPTION).unwrap_or((verdict, ""));
            Cause::of(UNSCHEDULABLE, format!("No node can take the pod: {filters}"))
        }
    };
    vec![cause.since(since)]
}

/// Returns a cause if the node has evicted or rejected the pod, or enforced its deadline. The
/// containers of such a pod were killed, and are not at fault.
fn ended_by_node(pod: &Pod) -> Option<Cause> {
    let status = pod.status.as_ref()?;
    let reason = status.reason.or_empty();
    let has_failed = pod.phase() == PodPhase::Failed && !reason.is_empty();
    let cause = Cause::of(POD_FAILED, format!("The pod was ended by its node: {reason}"));
    has_failed.then(|| cause.detail(status.message.or_empty()))
}

fn closed_readiness_gates(pod: &Pod) -> impl Iterator<Item = Cause> {
    let has_containers = has_pod_condition(pod, "ContainersReady");
    let since =
        pod_condition(pod, "ContainersReady").and_then(|it| it.last_transition_time.as_ref());
    pod.spec
        .iter()
        .flat_map(|it| it.readiness_gates.or_empty())
        .map(|gate| gate.condition_type.as_str())
        .filter(move |gate| has_containers && !has_pod_condition(pod, gate))
        .map(|gate| format!("The pod waits for its readiness gate {gate}."))
        .map(move |summary| Cause::of(STARTING, summary).since(since))
}

/// Returns the cause for a pod in which no container shows a problem. Such a pod is held up by a
/// volume or its sandbox, or has only just been scheduled.
fn not_started(pod: &Pod, events: &[Event], now_ms: u64) -> Cause {
    let is_relevant = |it: &Event| is_warning(it) && it.reason.or_empty() != "FailedScheduling";
    let Some(warning) = newest(events, is_relevant) else {
        let age = age(pod.metadata.creation_timestamp.as_ref(), now_ms);
        let summary = format!("The pod is still starting, after {age}.");
        return Cause::of(STARTING, summary).since(latest_start(pod));
    };
    let message = warning.message.or_empty();
    let (reason, summary) = match warning.reason.or_empty() {
        "FailedMount" | "FailedMapVolume" => (
            container::missing_configuration(message).unwrap_or(VOLUME_UNAVAILABLE),
            "A volume cannot be mounted",
        ),
        // Attaching fails until the volume has been detached from the previous pod's node.
        "FailedAttachVolume" => (STARTING, "A volume cannot be mounted"),
        "FailedCreatePodSandBox" => (CANNOT_START, "The pod's sandbox cannot be created"),
        // These events may quote the output of a command.
        reason if reason.contains("Hook") || matches!(reason, "Unhealthy" | "ProbeWarning") => {
            let cause = Cause::of(STARTING, format!("The pod cannot start: {reason}"));
            return cause.output(message).since(latest_start(pod));
        }
        _ => (STARTING, "The pod cannot start"),
    };
    let since = warning.first_timestamp.as_ref().max(latest_start(pod));
    Cause::of(reason, format!("{summary}: {message}")).since(since)
}

/// When the pod was scheduled or when its `Ready` condition last changed, whichever is later.
fn latest_start(pod: &Pod) -> Option<&Time> {
    let ready = pod_condition(pod, "Ready");
    ready.and_then(|it| it.last_transition_time.as_ref()).max(scheduling_time(pod))
}
