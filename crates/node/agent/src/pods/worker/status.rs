//! Computes a pod's status, as a pure function of its containers, the worker's state and the
//! previous status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, Pod,
    PodCondition, PodIP, PodStatus,
};
use kontiki_agent_core::events::shorten;
use kontiki_agent_core::pod::downward_api::PodAddresses;
use kontiki_agent_core::pod::{PodExt as _, is_sidecar, qos_class, runtime_id};
use kontiki_apimachinery::pod::restart::{CONTAINERS_STOPPED, should_restart};
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_apimachinery::time::time;
use kontiki_runtime::{Container, ContainerState as RuntimeState, labels};

use super::history::container_statuses;
use super::lifecycle::{self, Action};
use super::mailbox::EVICTED;
use super::plan::{Waiting, WorkerState, desired_resources, is_finished, is_started};
use super::pod_containers::{ContainerExt as _, LOST_CODE, LOST_MESSAGE, PodContainers};
use super::resize::is_resize_in_progress;
use crate::containers::options::image_probe;
use crate::containers::recursive_read_only::mount_statuses;

/// The reason of a container whose result is unknown.
const STATUS_UNKNOWN: &str = "ContainerStatusUnknown";
/// The size limit of the message in a container's state. It leaves room for a termination message
/// in which every byte was invalid UTF-8 and has been replaced.
const MESSAGE_BYTES: usize = 12 << 10;

pub struct StatusInputs<'a> {
    pub pod: &'a Pod,
    pub containers: &'a PodContainers,
    pub state: &'a WorkerState,
    /// Waiting reasons by container name.
    pub waiting: &'a BTreeMap<String, Waiting>,
    /// Termination messages by container id.
    pub termination_messages: &'a BTreeMap<String, String>,
    pub last: &'a PodStatus,
    pub addresses: &'a PodAddresses,
    pub connected: bool,
    pub is_terminating: bool,
    pub now_ms: u64,
}

pub fn status(inputs: &StatusInputs<'_>) -> PodStatus {
    let pod = inputs.pod;
    if inputs.state.is_rejected {
        return rejected_status(inputs);
    }
    if inputs.state.keeps_status {
        return inputs.last.clone();
    }
    let done = is_initialized(inputs);
    let statuses = |specs: &[Spec], is_init: bool| -> Vec<_> {
        let status = |spec| container_status(inputs, spec, is_init);
        specs.iter().map(status).collect()
    };
    let inits = statuses(pod.init_containers(), true);
    let mut containers = statuses(&pod.spec().containers, false);
    let mut ephemerals = statuses(&pod.ephemeral_containers(), false);
    for status in &mut ephemerals {
        // Ephemeral containers do not count for readiness.
        status.ready = false;
        status.started = None;
    }
    let phase = phase(inputs, &inits, &containers);
    if phase == PodPhase::Failed && done {
        containers.iter_mut().for_each(mark_terminated);
    }
    let mut status = inputs.last.clone();
    status.start_time.get_or_insert_with(|| time(inputs.now_ms));
    status.qos_class.get_or_insert_with(|| qos_class(pod).to_owned());
    status.host_ip = Some(inputs.addresses.host_ip.to_string());
    let host_ips = inputs.addresses.host_ips();
    status.host_ips = Some(host_ips.map(|ip| HostIP { ip: ip.to_string() }).collect());
    if let Some(ip) = inputs.addresses.pod_ip {
        status.pod_ip = Some(ip.to_string());
        let pod_ips = inputs.addresses.pod_ips();
        status.pod_ips = Some(pod_ips.map(|ip| PodIP { ip: ip.to_string() }).collect());
    }
    if let Some((reason, message)) = &inputs.state.failed {
        status.reason = Some(reason.clone());
        status.message = Some(message.clone());
    }
    status.conditions = Some(conditions(inputs, phase, done, &inits, &containers));
    // The statuses of regular and ephemeral containers are sorted by name. Only init containers
    // keep the order of the spec.
    for statuses in [&mut containers, &mut ephemerals] {
        statuses.sort_by(|left, right| left.name.cmp(&right.name));
    }
    status.phase = Some(phase.to_string());
    status.observed_generation = pod.metadata.generation;
    status.init_container_statuses = (!inits.is_empty()).then_some(inits);
    status.container_statuses = Some(containers);
    status.ephemeral_container_statuses = (!ephemerals.is_empty()).then_some(ephemerals);
    status
}

/// Whether all init containers have succeeded and all sidecars have started.
fn is_initialized(inputs: &StatusInputs<'_>) -> bool {
    let StatusInputs { pod, containers, state, .. } = *inputs;
    let is_created = |spec: &Spec| containers.in_newest_sandbox(&spec.name).is_some();
    if pod.spec().containers.iter().any(is_created) {
        return true;
    }
    pod.init_containers().iter().all(|init| {
        let found = containers.newest(&init.name);
        if is_sidecar(init) {
            found.is_some_and(|found| found.state.is_running() && is_started(init, found, state))
        } else {
            found.and_then(|found| found.exit_code()) == Some(0)
        }
    })
}

/// The status of a rejected pod, which has no container statuses.
fn rejected_status(inputs: &StatusInputs<'_>) -> PodStatus {
    let mut status = inputs.last.clone();
    status.start_time.get_or_insert_with(|| time(inputs.now_ms));
    // After a restart of the agent, the reason is only in the last status.
    if let Some((reason, message)) = &inputs.state.failed {
        status.reason = Some(reason.clone());
        status.message = Some(message.clone());
    }
    PodStatus {
        phase: Some(PodPhase::Failed.to_string()),
        qos_class: Some(qos_class(inputs.pod).to_owned()),
        observed_generation: inputs.pod.metadata.generation,
        conditions: None,
        ..status
    }
}

/// The `containerID` in a container's status, which begins with the name of the runtime. A
/// container that is only known from the record keeps the id that was reported earlier, because it
/// may have run before the node switched to another runtime.
fn status_id(inputs: &StatusInputs<'_>, found: &Container) -> String {
    let of_last_state = |status: &ContainerStatus| {
        status.last_state.as_ref()?.terminated.as_ref()?.container_id.clone()
    };
    let reported = found.name.is_empty().then(|| {
        container_statuses(inputs.last)
            .filter(|status| status.name == found.container())
            .flat_map(|status| [status.container_id.clone(), of_last_state(status)])
            .flatten()
            .find(|id| runtime_id(id) == Some(found.id.as_str()))
    });
    reported.flatten().unwrap_or_else(|| format!("{}://{}", inputs.state.runtime.name, found.id))
}

pub fn is_evicted(status: &PodStatus) -> bool {
    status.reason.as_deref() == Some(EVICTED)
}

/// Whether a status can no longer change. A terminal phase is not enough, because the control plane
/// may mark a pod as failed while its containers still run.
pub fn is_final(status: &PodStatus) -> bool {
    status.phase().is_terminal() && !container_statuses(status).any(is_running)
}

/// Whether the API has the latest status that was reported.
pub fn is_up_to_date(current: Option<&PodStatus>, reported: &PodStatus) -> bool {
    let Some(current) = current else {
        return false;
    };
    let has = |own: &PodCondition| {
        let mut all = current.conditions.iter().flatten();
        all.any(|it| it.type_ == own.type_ && it.status == own.status)
    };
    current.phase == reported.phase
        && current.pod_ips == reported.pod_ips
        && current.init_container_statuses == reported.init_container_statuses
        && current.container_statuses == reported.container_statuses
        && current.ephemeral_container_statuses == reported.ephemeral_container_statuses
        && reported.conditions.iter().flatten().all(has)
}

/// Marks a waiting container of a failed pod as terminated (upstream `TerminatePod`).
fn mark_terminated(container: &mut ContainerStatus) {
    if let Some(state) = &mut container.state
        && state.waiting.take().is_some()
    {
        state.terminated = Some(ContainerStateTerminated {
            exit_code: LOST_CODE,
            reason: Some(STATUS_UNKNOWN.to_owned()),
            message: Some(LOST_MESSAGE.to_owned()),
            ..ContainerStateTerminated::default()
        });
    }
}

/// What the lifecycle of a container asks for, unless the pod is ending.
fn lifecycle_action(inputs: &StatusInputs<'_>, name: &str) -> Option<Action> {
    let StatusInputs { pod, containers, state, is_terminating, .. } = *inputs;
    let is_ending = is_terminating || state.is_terminal || state.failed.is_some();
    if is_ending { None } else { lifecycle::action(pod, containers, state, name) }
}

/// The waiting state of a container that has exited because it is being replaced. The container is
/// not reported as terminated, because the API would treat that as its final result.
fn awaited_replacement(inputs: &StatusInputs<'_>, name: &str) -> Option<Waiting> {
    let StatusInputs { pod, containers, state, is_terminating, .. } = *inputs;
    containers.newest(name)?.exit_code()?;
    let is_awaited = state.is_replaced(containers, name)
        && !is_terminating
        && !is_finished(pod, containers, state);
    is_awaited.then(|| Waiting { reason: "ContainerCreating", message: String::new() })
}

/// The image that the latest attempt of a container has run. After the image in the spec has
/// changed, this is the old image until the new container starts.
fn image(spec: &Spec, newest: Option<&Container>, before: Option<&ContainerStatus>) -> String {
    let of_attempt = newest.and_then(|found| {
        // A container that is only known from the record has no image label, so use its last
        // status.
        let is_same = |it: &&ContainerStatus| {
            it.container_id.as_deref().and_then(runtime_id) == Some(found.id.as_str())
        };
        found.labels.get(labels::IMAGE).or(before.filter(is_same).map(|it| &it.image))
    });
    of_attempt.or(spec.image.as_ref()).cloned().unwrap_or_default()
}

fn container_status(inputs: &StatusInputs<'_>, spec: &Spec, init: bool) -> ContainerStatus {
    let newest = inputs.containers.newest(&spec.name);
    let held = lifecycle_action(inputs, &spec.name)
        .and_then(lifecycle::waiting)
        .or_else(|| awaited_replacement(inputs, &spec.name));
    // A container whose start has failed and will not be retried is not reported as waiting. A
    // container with a Docker lifecycle that has already run is always retried, regardless of the
    // restart policy.
    let has_lifecycle = inputs.state.options.lifecycles().contains_key(&spec.name);
    let is_over = newest.is_some_and(|found| {
        matches!(found.state, RuntimeState::Exited { started_ms, code, .. }
            if (started_ms == 0 || !has_lifecycle)
                && !should_restart(spec, inputs.pod.restart_policy(), code))
    });
    let planned = if is_over { None } else { inputs.waiting.get(&spec.name) };
    let waiting = planned.or(held.as_ref());
    let running = newest.filter(|found| found.state.is_running());
    let ready = match running {
        // An init container is only ready once it has completed.
        Some(_) if init && !is_sidecar(spec) => false,
        Some(found) => {
            let has_probe = spec.readiness_probe.is_some()
                || image_probe(&inputs.state.options, &found.labels).is_some();
            let probed = !has_probe || inputs.state.ready.contains(&found.id);
            is_started(spec, found, inputs.state) && probed
        }
        None => {
            let code = newest.and_then(|found| found.exit_code());
            init && !is_sidecar(spec) && code == Some(0)
        }
    };
    let state = match (newest, waiting) {
        (_, Some(waiting)) => wait(waiting.reason, Some(&waiting.message)),
        (Some(found), None) if found.state != RuntimeState::Created => state_of(inputs, found),
        // Upstream reports this for every waiting container of a pod with init containers.
        _ if !inputs.pod.init_containers().is_empty() => wait("PodInitializing", None),
        _ => wait("ContainerCreating", None),
    };
    // `lastState` is the latest attempt that is not shown as the current state.
    let current = if waiting.is_none() { newest.map(|it| &*it.id) } else { None };
    let last = inputs.containers.last_exited(&spec.name, current);
    let before = container_statuses(inputs.last).find(|it| it.name == spec.name);
    if state.terminated.is_none()
        && let Some(before) = before.filter(|before| has_final_result(inputs.pod, spec, before))
    {
        // An init container runs again in a new sandbox. Keep its old status, because the API
        // rejects a status that reverts a final result.
        return before.clone();
    }
    let last_state = match last {
        Some(found) => Some(state_of(inputs, found)),
        // After a failed start, the current attempt was reported as the last state while the
        // container waited. Drop that entry, so that the attempt does not appear twice.
        None => before.and_then(|before| before.last_state.clone()).filter(|last| {
            let id = last.terminated.as_ref().and_then(|it| it.container_id.as_deref());
            current.is_none() || id.and_then(runtime_id) != current
        }),
    };
    let attempts = newest.map_or(0, |found| found.attempt() as i32);
    let restarts = inputs.state.runs.get(&spec.name).map_or(0, |run| run.restart_count);
    // The status shows the container's actual resources. Until a resize is complete, those are the
    // resources that were reported before.
    let is_resizing_container =
        running.is_some_and(|found| desired_resources(inputs.pod, found, inputs.state).is_some());
    let reported =
        if is_resizing_container { before.and_then(|it| it.resources.clone()) } else { None };
    let allocated = newest.map(|_| spec.resources.clone().unwrap_or_default());
    let container_id = newest.map(|found| status_id(inputs, found));
    // If the runtime no longer has the container, or cannot be asked about it, keep the user that
    // was reported before.
    let reported_user = || before.filter(|it| it.container_id == container_id)?.user.clone();
    ContainerStatus {
        user: newest.and_then(user).or_else(reported_user),
        allocated_resources: allocated.as_ref().and_then(|it| it.requests.clone()),
        resources: reported.or(allocated),
        name: spec.name.clone(),
        image: image(spec, newest, before),
        image_id: newest.map_or_else(String::new, |found| found.reported_image_id().to_owned()),
        container_id,
        ready,
        started: Some(running.is_some_and(|found| is_started(spec, found, inputs.state))),
        restart_count: attempts.max(restarts).max(before.map_or(0, |before| before.restart_count)),
        state: Some(state),
        last_state: Some(last_state.unwrap_or_default()),
        volume_mounts: mount_statuses(
            spec,
            newest.is_some_and(|found| found.labels.contains_key(labels::RECURSIVE_READ_ONLY)),
        ),
        ..ContainerStatus::default()
    }
}

fn user(found: &Container) -> Option<ContainerUser> {
    let user = found.user.as_ref()?;
    let groups = &user.supplemental_groups;
    let supplemental_groups = (!groups.is_empty()).then(|| groups.clone());
    let linux = LinuxContainerUser { uid: user.uid, gid: user.gid, supplemental_groups };
    Some(ContainerUser { linux: Some(linux) })
}

/// Whether a status shows an exit after which the container's restart policy does not restart it.
fn has_final_result(pod: &Pod, spec: &Spec, status: &ContainerStatus) -> bool {
    let ended = status.state.as_ref().and_then(|it| it.terminated.as_ref());
    ended.is_some_and(|ended| !should_restart(spec, pod.restart_policy(), ended.exit_code))
}

fn wait(reason: &str, message: Option<&str>) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: message
                .filter(|text| !text.is_empty())
                .map(|text| shorten(text, MESSAGE_BYTES)),
        }),
        ..ContainerState::default()
    }
}

fn state_of(inputs: &StatusInputs<'_>, found: &Container) -> ContainerState {
    match &found.state {
        RuntimeState::Created => wait("ContainerCreating", None),
        RuntimeState::Running { started_ms } => ContainerState {
            running: Some(ContainerStateRunning { started_at: Some(time(*started_ms)) }),
            ..ContainerState::default()
        },
        RuntimeState::Exited { code, oom, started_ms, finished_ms, error } => {
            let reason = match (oom, code) {
                _ if found.is_lost() => STATUS_UNKNOWN,
                (true, _) => "OOMKilled",
                (false, 0) => "Completed",
                _ if *started_ms == 0 && !error.is_empty() => {
                    inputs.state.runtime.start_error_reason
                }
                _ => "Error",
            };
            let written = inputs.termination_messages.get(&found.id);
            let mut messages = written.into_iter().chain([error]);
            let message =
                messages.find(|text| !text.is_empty()).map(|text| shorten(text, MESSAGE_BYTES));
            // A container that never started gets its creation time as start time.
            let started_ms = if *started_ms == 0 { found.created_ms } else { *started_ms };
            ContainerState {
                terminated: Some(ContainerStateTerminated {
                    container_id: Some(status_id(inputs, found)),
                    exit_code: *code,
                    reason: Some(reason.to_owned()),
                    message,
                    started_at: Some(time(started_ms)),
                    finished_at: Some(time(*finished_ms)),
                    signal: None,
                }),
                ..ContainerState::default()
            }
        }
    }
}

/// Computes the pod's phase, like upstream's `getPhase`. There are two additional rules: a terminal
/// phase never changes, and a pod only reaches a terminal phase after its devices are free.
fn phase(
    inputs: &StatusInputs<'_>,
    inits: &[ContainerStatus],
    containers: &[ContainerStatus],
) -> PodPhase {
    let last = inputs.last.phase();
    if last.is_terminal() || inputs.state.keeps_devices {
        return last;
    }
    let running = inputs.containers.running().count();
    let code = |status: &ContainerStatus| {
        let exit_code =
            |state: &Option<ContainerState>| Some(state.as_ref()?.terminated.as_ref()?.exit_code);
        exit_code(&status.state).or(exit_code(&status.last_state))
    };
    let all_succeeded = containers.iter().all(|status| code(status) == Some(0));
    if inputs.state.failed.is_some() {
        return if running > 0 { last } else { PodPhase::Failed };
    }
    // Sidecars may still be running after the regular containers have exited.
    if running == 0
        && (inputs.is_terminating || is_finished(inputs.pod, inputs.containers, inputs.state))
    {
        // A one-off task with a Docker lifecycle may be a server that exits with 0 on SIGTERM. If
        // that counted as success, the Job would not replace the pod after an eviction.
        let is_interrupted = inputs.is_terminating
            && inputs.pod.restart_policy() != "Always"
            && !inputs.state.options.lifecycles().is_empty();
        // A pod that is terminated before its containers ran has failed too.
        return if all_succeeded && !is_interrupted {
            PodPhase::Succeeded
        } else {
            PodPhase::Failed
        };
    }
    let never_started = |status: &ContainerStatus| !is_running(status) && code(status).is_none();
    let pending_init = !inits.is_empty() && !is_initialized(inputs);
    if pending_init || containers.iter().any(never_started) {
        PodPhase::Pending
    } else {
        PodPhase::Running
    }
}

fn is_running(status: &ContainerStatus) -> bool {
    matches!(&status.state, Some(state) if state.running.is_some())
}

/// The pod conditions that the agent owns. The server keeps the conditions of other writers, which
/// may be newer than the conditions in the cached pod.
fn conditions(
    inputs: &StatusInputs<'_>,
    phase: PodPhase,
    initialized: bool,
    inits: &[ContainerStatus],
    containers: &[ContainerStatus],
) -> Vec<PodCondition> {
    let mut list = Conditions { inputs, ours: Vec::new() };
    list.set("PodReadyToStartContainers", inputs.connected, missing_sandbox(inputs));

    let waiting_inits = incomplete(inits, inputs.pod);
    let over = phase == PodPhase::Succeeded;
    let cause = (!initialized && !over).then(|| {
        let message = format!("containers with incomplete status: [{waiting_inits}]");
        ("ContainersNotInitialized", Some(message))
    });
    list.set("Initialized", cause.is_none(), cause.or(over.then_some(("PodCompleted", None))));

    let is_sidecar_status =
        |status: &&ContainerStatus| inputs.pod.container(&status.name).is_some_and(is_sidecar);
    let unready: Vec<&str> = inits
        .iter()
        .filter(is_sidecar_status)
        .chain(containers)
        .filter(|status| !status.ready)
        .map(|status| status.name.as_str())
        .collect();
    let is_stopped = |status: &ContainerStatus| {
        matches!(lifecycle_action(inputs, &status.name), Some(Action::Hold(_)))
    };
    let cause = match phase {
        PodPhase::Succeeded => Some(("PodCompleted", None)),
        PodPhase::Failed if !is_deleted_while_pending(inputs) => Some(("PodFailed", None)),
        _ if !unready.is_empty() && containers.iter().all(is_stopped) => {
            Some((CONTAINERS_STOPPED, None))
        }
        _ if !unready.is_empty() => {
            let message = format!("containers with unready status: [{}]", unready.join(" "));
            Some(("ContainersNotReady", Some(message)))
        }
        _ => None,
    };
    // A pod that the node evicts has no deletion timestamp, so only the condition `Ready` can take
    // it out of its Services.
    let is_leaving = inputs.state.is_withdrawn || inputs.state.eviction_grace_s.is_some();
    let leaving = is_leaving.then_some(("TerminationByKubelet", None));
    let pod_cause = cause.clone().or(leaving).or_else(|| missing_gates(inputs));
    list.set("Ready", pod_cause.is_none(), pod_cause);
    list.set("ContainersReady", cause.is_none(), cause);
    list.set("PodScheduled", true, None);
    if let Some(resize) = &inputs.state.resize {
        let (kind, reason) = resize.condition;
        list.set(kind, true, Some((reason, Some(resize.message.clone()))));
    } else if !inputs.is_terminating
        && is_resize_in_progress(inputs.pod, inputs.containers, inputs.state)
    {
        list.set("PodResizeInProgress", true, None);
    }
    if let Some((_, message)) = &inputs.state.failed
        && inputs.state.eviction_grace_s.is_some()
    {
        let cause = ("TerminationByKubelet", Some(message.clone()));
        list.set("DisruptionTarget", true, Some(cause));
    }
    list.ours
}

/// Whether a pod has only failed because it was deleted before all of its containers had started.
/// In that case the kubelet changes the phase, but not the conditions.
fn is_deleted_while_pending(inputs: &StatusInputs<'_>) -> bool {
    let mut specs = inputs.pod.spec().containers.iter();
    if !inputs.is_terminating || specs.all(|spec| inputs.containers.has_run(&spec.name)) {
        return false;
    }
    if inputs.last.phase().is_terminal() {
        let mut conditions = inputs.last.conditions.iter().flatten();
        return conditions.any(|it| it.reason.as_deref() == Some("ContainersNotReady"));
    }
    !is_finished(inputs.pod, inputs.containers, inputs.state)
}

/// Why the pod has no usable sandbox, in the kubelet's words.
fn missing_sandbox(inputs: &StatusInputs<'_>) -> Option<(&'static str, Option<String>)> {
    let message = match inputs.containers.sandbox() {
        _ if inputs.connected => return None,
        None => "no pod sandbox exists",
        Some(sandbox) if sandbox.state.is_running() => "pod sandbox has no IP address",
        Some(_) => "pod sandbox is not ready",
    };
    Some(("PodSandboxNotReady", Some(message.to_owned())))
}

/// The names of the init containers that have not completed, and of the sidecars that have not
/// started.
fn incomplete(inits: &[ContainerStatus], pod: &Pod) -> String {
    let sidecar = |name: &str| pod.container(name).is_some_and(is_sidecar);
    inits
        .iter()
        .filter(|status| !(status.ready || sidecar(&status.name) && status.started == Some(true)))
        .map(|status| status.name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

fn missing_gates(inputs: &StatusInputs<'_>) -> Option<(&'static str, Option<String>)> {
    let status = inputs.pod.status.iter();
    let current = status.flat_map(|status| status.conditions.iter().flatten());
    let gates = inputs.pod.spec().readiness_gates.iter().flatten();
    let missing: Vec<String> = gates
        .filter_map(|gate| {
            let gate = &gate.condition_type;
            let found = current.clone().find(|it| it.type_ == *gate);
            match found.map(|found| found.status.as_str()) {
                Some("True") => None,
                Some(status) => Some(format!(
                    "the status of pod readiness gate {gate:?} is not \"True\", but {status}"
                )),
                None => Some(format!(
                    "corresponding condition of pod readiness gate {gate:?} does not exist."
                )),
            }
        })
        .collect();
    (!missing.is_empty()).then(|| ("ReadinessGatesNotReady", Some(missing.join(", "))))
}

/// Builds a pod's conditions. The transition time of a condition only changes when its status
/// changes.
struct Conditions<'a> {
    inputs: &'a StatusInputs<'a>,
    ours: Vec<PodCondition>,
}

impl Conditions<'_> {
    fn set(&mut self, kind: &str, holds: bool, cause: Option<(&'static str, Option<String>)>) {
        let status = if holds { "True" } else { "False" };
        let existing = |from: &PodStatus| {
            let mut all = from.conditions.clone().unwrap_or_default().into_iter();
            all.find(|before| before.type_ == kind)
        };
        let before = existing(self.inputs.last)
            .or_else(|| self.inputs.pod.status.as_ref().and_then(existing))
            .filter(|before| before.status == status);
        let (reason, message) = cause.unzip();
        self.ours.push(PodCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            last_transition_time: before
                .and_then(|before| before.last_transition_time)
                .or_else(|| Some(time(self.inputs.now_ms))),
            observed_generation: self.inputs.pod.metadata.generation,
            reason: reason.map(str::to_owned),
            message: message.flatten(),
            last_probe_time: None,
        });
    }
}
