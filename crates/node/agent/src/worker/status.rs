//! Computes a pod's status, as a pure function of its containers, the worker's memory and the previous status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, HostIP, Pod, PodCondition, PodIP, PodStatus,
};
use kontiki_apimachinery::time::time;
use kontiki_runtime::{Container, Run, labels};

use super::instances::{Instance as _, Instances, initialized};
use super::mailbox::EVICTED;
use super::plan::{Memory, Waiting, is_over, is_started, lacks_share};
use crate::pod::fields::Place;
use crate::pod::recursion::mounts_told;
use crate::pod::{PodExt as _, is_sidecar, qos_class};

/// All that a status is made of.
pub struct View<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// Its containers.
    pub instances: &'a Instances,
    /// What the worker remembers.
    pub memory: &'a Memory,
    /// Why containers wait.
    pub waiting: &'a BTreeMap<String, Waiting>,
    /// Termination messages by container id.
    pub termination_messages: &'a BTreeMap<String, String>,
    /// The last status.
    pub last: &'a PodStatus,
    /// Addresses.
    pub place: &'a Place,
    /// Whether the sandbox is connected.
    pub connected: bool,
    /// Whether the pod is ending.
    pub ending: bool,
    /// Now.
    pub now_ms: u64,
}

/// The status.
pub fn status(view: &View<'_>) -> PodStatus {
    let pod = view.pod;
    if view.memory.refused {
        return refused(view);
    }
    if view.memory.keeps_status {
        return view.last.clone();
    }
    let spec = pod.spec();
    let done = initialized(pod, view.instances);
    let inits: Vec<_> = pod
        .inits()
        .iter()
        .map(|init| one(view, init, true))
        .collect();
    let mut containers: Vec<_> = spec
        .containers
        .iter()
        .map(|container| one(view, container, false))
        .collect();
    let ephemerals: Vec<_> = pod
        .ephemerals()
        .iter()
        .map(|container| ContainerStatus {
            // Nobody waits for them.
            ready: false,
            started: None,
            ..one(view, container, false)
        })
        .collect();
    let phase = phase(view, &inits, &containers);
    if phase == "Failed" && done {
        containers.iter_mut().for_each(give_up);
    }
    let mut status = view.last.clone();
    status.start_time.get_or_insert_with(|| time(view.now_ms));
    status
        .qos_class
        .get_or_insert_with(|| qos_class(pod).to_owned());
    status.host_ip = Some(view.place.host_ip.clone());
    let host_ips = view.place.host_ips();
    status.host_ips = Some(host_ips.map(|ip| HostIP { ip: ip.clone() }).collect());
    if !view.place.pod_ip.is_empty() {
        status.pod_ip = Some(view.place.pod_ip.clone());
        let pod_ips = view.place.pod_ips();
        status.pod_ips = Some(pod_ips.map(|ip| PodIP { ip: ip.clone() }).collect());
    }
    if let Some((reason, message)) = &view.memory.failed {
        status.reason = Some(reason.clone());
        status.message = Some(message.clone());
    }
    status.conditions = Some(conditions(view, &phase, done, &inits, &containers));
    status.phase = Some(phase);
    status.observed_generation = pod.metadata.generation;
    status.init_container_statuses = (!inits.is_empty()).then_some(inits);
    status.container_statuses = Some(containers);
    status.ephemeral_container_statuses = (!ephemerals.is_empty()).then_some(ephemerals);
    status
}

/// Of a pod that the node did not take: nothing ran, so there is nothing to say of containers.
fn refused(view: &View<'_>) -> PodStatus {
    let mut status = view.last.clone();
    status.start_time.get_or_insert_with(|| time(view.now_ms));
    // An agent that has restarted knows why from the last status alone.
    if let Some((reason, message)) = &view.memory.failed {
        status.reason = Some(reason.clone());
        status.message = Some(message.clone());
    }
    PodStatus {
        phase: Some("Failed".to_owned()),
        qos_class: Some(qos_class(view.pod).to_owned()),
        observed_generation: view.pod.metadata.generation,
        conditions: None,
        ..status
    }
}

/// Whether the node has evicted the pod with this status.
pub fn is_evicted(status: &PodStatus) -> bool {
    status.reason.as_deref() == Some(EVICTED)
}

/// Whether the API has the latest status that was reported.
pub fn is_told(shown: Option<&PodStatus>, told: &PodStatus) -> bool {
    let Some(shown) = shown else {
        return false;
    };
    let has = |own: &PodCondition| {
        let mut all = shown.conditions.iter().flatten();
        all.any(|it| it.type_ == own.type_ && it.status == own.status)
    };
    shown.phase == told.phase
        && shown.pod_ips == told.pod_ips
        && shown.init_container_statuses == told.init_container_statuses
        && shown.container_statuses == told.container_statuses
        && told.conditions.iter().flatten().all(has)
}

/// A container that has not run does so no more once its pod has failed (upstream `TerminatePod`).
fn give_up(container: &mut ContainerStatus) {
    if let Some(state) = &mut container.state
        && state.waiting.take().is_some()
    {
        let message = "The container could not be located when the pod was terminated";
        state.terminated = Some(ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some(message.to_owned()),
            ..ContainerStateTerminated::default()
        });
    }
}

fn one(view: &View<'_>, spec: &Spec, init: bool) -> ContainerStatus {
    let newest = view.instances.newest(&spec.name);
    let waiting = view.waiting.get(&spec.name);
    let running = newest.filter(|found| found.run.is_running());
    let ready = match running {
        Some(found) => {
            let probed = spec.readiness_probe.is_none() || view.memory.ready.contains(&found.id);
            is_started(spec, found, view.memory) && probed
        }
        None => {
            let code = newest.and_then(|found| found.exit_code());
            init && !is_sidecar(spec) && code == Some(0)
        }
    };
    let state = match (newest, waiting) {
        (_, Some(waiting)) => wait(waiting.reason, Some(&waiting.message)),
        (Some(found), None) if found.run != Run::Created => state_of(view, found),
        // Whichever container of such a pod waits, as upstream says it.
        _ if !view.pod.inits().is_empty() => wait("PodInitializing", None),
        _ => wait("ContainerCreating", None),
    };
    // What is not shown as the present state is the last one.
    let shown = if waiting.is_some() {
        None
    } else {
        newest.map(|found| found.id.as_str())
    };
    let last = view.instances.last_ended(&spec.name, shown);
    let statuses = if init {
        &view.last.init_container_statuses
    } else {
        &view.last.container_statuses
    };
    let before = statuses
        .iter()
        .flatten()
        .find(|status| status.name == spec.name);
    let last_state = match last {
        Some(found) => Some(state_of(view, found)),
        None => before.and_then(|before| before.last_state.clone()),
    };
    let attempts = newest.map_or(0, |found| found.attempt() as i32);
    // The container's actual resources. Until a resize is complete, these are the previously reported ones.
    let lags = running.is_some_and(|found| lacks_share(view.pod, found).is_some());
    let told = before.filter(|_| lags).and_then(|it| it.resources.clone());
    let given = newest.map(|_| spec.resources.clone().unwrap_or_default());
    ContainerStatus {
        allocated_resources: given.as_ref().and_then(|it| it.requests.clone()),
        resources: told.or(given),
        name: spec.name.clone(),
        image: spec.image.clone().unwrap_or_default(),
        image_id: newest.map(image_id).unwrap_or_default(),
        container_id: newest.map(|found| format!("docker://{}", found.id)),
        ready,
        started: Some(running.is_some_and(|found| is_started(spec, found, view.memory))),
        restart_count: attempts.max(before.map_or(0, |before| before.restart_count)),
        state: Some(state),
        last_state: Some(last_state.unwrap_or_default()),
        volume_mounts: mounts_told(
            spec,
            newest.is_some_and(|found| found.labels.contains_key(labels::RECURSIVE_READ_ONLY)),
        ),
        ..ContainerStatus::default()
    }
}

/// What tells exactly which image runs: its digest in a registry, if it came from one.
fn image_id(found: &Container) -> String {
    let digest = found.labels.get(labels::DIGEST);
    digest.unwrap_or(&found.image_id).clone()
}

fn wait(reason: &str, message: Option<&str>) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: message.map(str::to_owned),
        }),
        ..ContainerState::default()
    }
}

fn state_of(view: &View<'_>, found: &Container) -> ContainerState {
    match &found.run {
        Run::Created => wait("ContainerCreating", None),
        Run::Running { started_ms } => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: Some(time(*started_ms)),
            }),
            ..ContainerState::default()
        },
        Run::Exited {
            code,
            oom,
            started_ms,
            finished_ms,
            error,
        } => {
            let reason = match (oom, code) {
                (true, _) => "OOMKilled",
                (false, 0) => "Completed",
                _ if *started_ms == 0 && !error.is_empty() => "ContainerCannotRun",
                _ => "Error",
            };
            let words = view
                .termination_messages
                .get(&found.id)
                .filter(|words| !words.is_empty());
            let message = words
                .or(Some(error))
                .filter(|text| !text.is_empty())
                .cloned();
            // A container that never started ended when it should have.
            let started_ms = if *started_ms == 0 {
                found.created_ms
            } else {
                *started_ms
            };
            ContainerState {
                terminated: Some(ContainerStateTerminated {
                    container_id: Some(format!("docker://{}", found.id)),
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

/// Upstream's `getPhase`, with the rules that a final phase stays, and that none comes before devices are free.
fn phase(view: &View<'_>, inits: &[ContainerStatus], containers: &[ContainerStatus]) -> String {
    let last = view.last.phase.as_deref().unwrap_or("Pending");
    if matches!(last, "Succeeded" | "Failed") || view.memory.keeps_devices {
        return last.to_owned();
    }
    let running = view.instances.running().count();
    let code = |status: &ContainerStatus| {
        let now = status
            .state
            .as_ref()
            .and_then(|state| state.terminated.as_ref());
        let then = status
            .last_state
            .as_ref()
            .and_then(|state| state.terminated.as_ref());
        now.or(then).map(|ended| ended.exit_code)
    };
    let all_well = containers.iter().all(|status| code(status) == Some(0));
    if view.memory.failed.is_some() {
        return if running > 0 { last } else { "Failed" }.to_owned();
    }
    // Sidecars may still have to finish their work when the others have.
    if running == 0 && (view.ending || is_over(view.pod, view.instances, view.memory)) {
        // A pod that is ended before anything ran has failed as well.
        return if all_well { "Succeeded" } else { "Failed" }.to_owned();
    }
    let never_started = |status: &&ContainerStatus| !is_running(status) && code(status).is_none();
    let pending_init = !inits.is_empty() && !initialized(view.pod, view.instances);
    if pending_init || containers.iter().any(|status| never_started(&status)) {
        "Pending".to_owned()
    } else {
        "Running".to_owned()
    }
}

fn is_running(status: &ContainerStatus) -> bool {
    status
        .state
        .as_ref()
        .is_some_and(|state| state.running.is_some())
}

/// The conditions that are the agent's to say. The server keeps those of others, which may be newer than what is known here.
fn conditions(
    view: &View<'_>,
    phase: &str,
    initialized: bool,
    inits: &[ContainerStatus],
    containers: &[ContainerStatus],
) -> Vec<PodCondition> {
    let mut list = Conditions::new(view);
    list.set("PodReadyToStartContainers", view.connected, None);

    let waiting_inits = unready(inits, view.pod);
    let over = phase == "Succeeded";
    let why = (!initialized && !over).then(|| {
        let message = format!("containers with incomplete status: [{waiting_inits}]");
        ("ContainersNotInitialized", Some(message))
    });
    list.set("Initialized", why.is_none(), why);

    let is_beside = |one: &&ContainerStatus| view.pod.container(&one.name).is_some_and(is_sidecar);
    let unready: Vec<&str> = inits
        .iter()
        .filter(is_beside)
        .chain(containers)
        .filter(|one| !one.ready)
        .map(|one| one.name.as_str())
        .collect();
    let why = match phase {
        "Succeeded" => Some(("PodCompleted", None)),
        "Failed" => Some(("PodFailed", None)),
        _ if !unready.is_empty() => {
            let message = format!("containers with unready status: [{}]", unready.join(" "));
            Some(("ContainersNotReady", Some(message)))
        }
        _ => None,
    };
    list.set("ContainersReady", why.is_none(), why.clone());
    let why = why.or_else(|| missing_gates(view));
    list.set("Ready", why.is_none(), why);
    list.set("PodScheduled", true, None);
    if let Some(resize) = &view.memory.resize {
        let (kind, reason) = resize.told;
        list.set(kind, true, Some((reason, Some(resize.message.clone()))));
    } else if !view.ending && is_resizing(view) {
        list.set("PodResizeInProgress", true, None);
    }
    if let Some((_, message)) = view
        .memory
        .failed
        .as_ref()
        .filter(|_| view.memory.evicted_s.is_some())
    {
        let why = ("TerminationByKubelet", Some(message.clone()));
        list.set("DisruptionTarget", true, Some(why));
    }
    list.ours
}

fn is_resizing(view: &View<'_>) -> bool {
    let mut running = view.instances.running();
    running.any(|found| lacks_share(view.pod, found).is_some())
}

fn unready(inits: &[ContainerStatus], pod: &Pod) -> String {
    let sidecar = |name: &str| pod.container(name).is_some_and(is_sidecar);
    let names = inits.iter().filter(|one| !one.ready && !sidecar(&one.name));
    names
        .map(|one| one.name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

fn missing_gates(view: &View<'_>) -> Option<(&'static str, Option<String>)> {
    let given = view
        .pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    let gates = view.pod.spec().readiness_gates.iter().flatten();
    let missing: Vec<String> = gates
        .filter_map(|gate| {
            let gate = &gate.condition_type;
            let found = given.into_iter().flatten().find(|have| have.type_ == *gate);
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

/// Conditions whose transition time moves only when their status does.
struct Conditions<'a> {
    view: &'a View<'a>,
    ours: Vec<PodCondition>,
}

impl<'a> Conditions<'a> {
    fn new(view: &'a View<'a>) -> Self {
        Self {
            view,
            ours: Vec::new(),
        }
    }

    fn set(&mut self, kind: &str, holds: bool, why: Option<(&'static str, Option<String>)>) {
        let status = if holds { "True" } else { "False" };
        let known = |from: &PodStatus| {
            let mut all = from.conditions.clone().unwrap_or_default().into_iter();
            all.find(|before| before.type_ == kind)
        };
        let before = known(self.view.last)
            .or_else(|| self.view.pod.status.as_ref().and_then(known))
            .filter(|before| before.status == status);
        let (reason, message) = match why {
            Some((reason, message)) => (Some(reason.to_owned()), message),
            None => (None, None),
        };
        self.ours.push(PodCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            last_transition_time: before
                .and_then(|before| before.last_transition_time)
                .or_else(|| Some(time(self.view.now_ms))),
            observed_generation: self.view.pod.metadata.generation,
            reason,
            message,
            last_probe_time: None,
        });
    }
}
