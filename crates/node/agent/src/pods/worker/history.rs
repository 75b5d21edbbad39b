//! Updates the record of a pod's containers from two sources: the container engine, and the pod's
//! status in the API.
//!
//! An attempt is one start of a container. Its state only moves forward, from created to running to
//! exited. An attempt stays in the record when the engine loses the container. It also keeps its
//! result when somebody else starts the container again. Only containers with a Docker lifecycle
//! run several times in one attempt.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kontiki_agent_core::pod::runtime_id;
use kontiki_apimachinery::time::unix_ms;
use kontiki_runtime::{Capabilities, Container, ContainerState, labels};

use super::checkpoint::Attempt;
use super::pod_containers::{ContainerExt as _, LOST_CODE, LOST_MESSAGE, PodContainers};

/// The precision of times in the API.
const API_PRECISION_MS: u64 = 1000;

/// How a container of the engine relates to the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observation {
    /// The record is up to date now.
    Recorded,
    /// The container runs although its attempt is over, so somebody else has started it.
    Stray,
    /// The container is not the recorded one, but has the same labels. This happens if its image
    /// was committed from the recorded container.
    Copy,
}

impl PodContainers {
    /// Records the engine's description of a container. `existing` has the ids of the containers
    /// that the engine is known to have, and `unix_ms` is the current time.
    pub fn observe(
        &mut self,
        mut found: Container,
        existing: &BTreeSet<String>,
        unix_ms: u64,
    ) -> Observation {
        let Some(recorded) = self.0.iter_mut().find(|it| it.id == found.id) else {
            return self.add(found, existing);
        };
        if is_another_run(recorded, &found) {
            mark_lost(recorded, unix_ms);
        }
        let mut observation = Observation::Recorded;
        if recorded.exit_code().is_some() {
            if found.state.is_running() {
                observation = Observation::Stray;
            }
            found.state = recorded.state.clone();
            found.pid = 0;
        }
        if let Some(sandbox) = recorded.labels.remove(labels::SANDBOX) {
            found.labels.entry(labels::SANDBOX.to_owned()).or_insert(sandbox);
        }
        *recorded = found;
        observation
    }

    /// Whether the engine reports a different run of a current container than the record does.
    pub fn was_started_again(&self, found: &Container) -> bool {
        let recorded = self.current(found.container()).filter(|it| it.id == found.id);
        recorded.is_some_and(|recorded| match recorded.state {
            ContainerState::Exited { started_ms, .. } => {
                found.state.is_running() || started_at(&found.state) != started_ms
            }
            _ => is_another_run(recorded, found),
        })
    }

    fn add(&mut self, found: Container, existing: &BTreeSet<String>) -> Observation {
        let is_same =
            |it: &Container| (it.container(), it.attempt()) == (found.container(), found.attempt());
        let mut rivals = self.0.iter().filter(|it| is_same(it));
        if rivals.any(|it| existing.contains(&it.id)) {
            return Observation::Copy;
        }
        // Agents without checkpoints reuse the attempt numbers of removed containers.
        self.0.retain(|it| !is_same(it));
        self.0.push(found);
        Observation::Recorded
    }

    /// Marks an attempt as ended with an unknown result, unless the attempt already has a result.
    pub fn lose(&mut self, id: &str, unix_ms: u64) {
        if let Some(recorded) = self.0.iter_mut().find(|it| it.id == id) {
            mark_lost(recorded, unix_ms);
        }
    }

    /// The ids of running containers for which a later attempt exists.
    pub fn superseded(&self) -> Vec<String> {
        let has_successor = |it: &&Container| it.attempt() + 1 < self.next_attempt(it.container());
        let running = self.0.iter().filter(|it| it.state.is_running());
        running.filter(has_successor).map(|it| it.id.clone()).collect()
    }

    /// Adds the attempts and states that the pod's status has and the record lacks. If the pod has
    /// no checkpoint, the whole record comes from the status.
    pub fn merge_status(&mut self, status: &PodStatus) {
        for reported in container_statuses(status).filter_map(reported_attempt) {
            let is_newer = reported.attempt >= self.next_attempt(&reported.container);
            match self.0.iter_mut().find(|it| it.id == reported.id) {
                Some(recorded) if progress(&recorded.state) < progress(&reported.state) => {
                    recorded.state = reported.state;
                    recorded.pid = 0;
                }
                None if is_newer => self.0.push(reported.to_container()),
                _ => {}
            }
        }
    }

    /// Assigns a sandbox to each container that has no sandbox label. Such a container was created
    /// by an older agent, or is only known from a status.
    pub fn assign_sandboxes(&mut self) {
        let is_unassigned = |it: &Container| !it.is_pause() && it.sandbox_id().is_none();
        if !self.0.iter().any(is_unassigned) {
            return;
        }
        let sandbox = self.sandbox().cloned();
        for container in self.0.iter_mut().filter(|it| is_unassigned(it)) {
            // Every agent stops all containers before it replaces a sandbox, so a running container
            // belongs to the latest sandbox. Creation times are only compared as a last resort: for
            // an exited container of a pod that has had several sandboxes.
            let own = sandbox.as_ref().filter(|sandbox| {
                sandbox.attempt() == 0
                    || container.state.is_running()
                    || container.created_ms >= whole_seconds(sandbox.created_ms)
            });
            let id = own.map(|sandbox| sandbox.id.clone()).unwrap_or_default();
            container.labels.insert(labels::SANDBOX.to_owned(), id);
        }
    }
}

/// The statuses of init, regular and ephemeral containers.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.init_container_statuses,
        &status.container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten()
}

/// Whether the recorded process has ended and the container was started again, as `docker restart`
/// does. Start times are only compared for equality, so a change of the clock does not matter.
fn is_another_run(recorded: &Container, found: &Container) -> bool {
    let ContainerState::Running { started_ms } = recorded.state else {
        return false;
    };
    let found_ms = started_at(&found.state);
    if recorded.pid == 0 {
        // The attempt is only known from a status, whose times have a precision of one second.
        return whole_seconds(found_ms) != whole_seconds(started_ms);
    }
    // A runtime that has just been restarted may report the process id 0, which proves nothing.
    found_ms != started_ms || (found.state.is_running() && ![0, recorded.pid].contains(&found.pid))
}

fn mark_lost(container: &mut Container, unix_ms: u64) {
    if container.exit_code().is_some() {
        return;
    }
    container.pid = 0;
    container.state = ContainerState::Exited {
        code: LOST_CODE,
        oom: false,
        started_ms: started_at(&container.state),
        finished_ms: unix_ms,
        error: LOST_MESSAGE.to_owned(),
    };
}

/// In Unix milliseconds; 0 if the container has not started.
fn started_at(state: &ContainerState) -> u64 {
    match *state {
        ContainerState::Created => 0,
        ContainerState::Running { started_ms } | ContainerState::Exited { started_ms, .. } => {
            started_ms
        }
    }
}

fn whole_seconds(unix_ms: u64) -> u64 {
    unix_ms - unix_ms % API_PRECISION_MS
}

fn progress(state: &ContainerState) -> u8 {
    match state {
        ContainerState::Created => 0,
        ContainerState::Running { .. } => 1,
        ContainerState::Exited { .. } => 2,
    }
}

/// The latest attempt according to a container's status; `None` if the container was never created.
fn reported_attempt(status: &ContainerStatus) -> Option<Attempt> {
    let id = runtime_id(status.container_id.as_deref()?)?;
    let current = status.state.as_ref()?;
    // During a back-off, the latest attempt is shown as the last state.
    let last = status
        .last_state
        .as_ref()
        .and_then(|it| it.terminated.as_ref())
        .filter(|it| it.container_id == status.container_id);
    let (state, started) = match (&current.running, current.terminated.as_ref().or(last)) {
        (Some(running), _) => {
            let started_ms = millis(running.started_at.as_ref());
            (ContainerState::Running { started_ms }, &running.started_at)
        }
        (None, Some(ended)) => (exited(ended), &ended.started_at),
        (None, None) => (ContainerState::Created, &None),
    };
    let mut mounts = status.volume_mounts.iter().flatten();
    Some(Attempt {
        id: id.to_owned(),
        container: status.name.clone(),
        attempt: status.restart_count.max(0).unsigned_abs(),
        sandbox: None,
        image_id: status.image_id.clone(),
        recursive_read_only: mounts.any(|it| it.recursive_read_only.as_deref() == Some("Enabled")),
        created_ms: millis(started.as_ref()),
        pid: 0,
        state,
        termination_message: None,
    })
}

fn exited(ended: &ContainerStateTerminated) -> ContainerState {
    let reason = ended.reason.as_deref();
    let runtimes = [Capabilities::DOCKER, Capabilities::CONTAINERD];
    let has_run = runtimes.iter().all(|runtime| reason != Some(runtime.start_error_reason));
    ContainerState::Exited {
        code: ended.exit_code,
        oom: reason == Some("OOMKilled"),
        started_ms: if has_run { millis(ended.started_at.as_ref()) } else { 0 },
        finished_ms: millis(ended.finished_at.as_ref()),
        error: ended.message.clone().unwrap_or_default(),
    }
}

fn millis(time: Option<&Time>) -> u64 {
    time.map_or(0, unix_ms)
}
