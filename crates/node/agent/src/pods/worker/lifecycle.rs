//! Starts, stops and restarts containers as Docker does, for pods that ask for this in an
//! annotation (see [`Lifecycle`]). The pod keeps its sandbox and its address throughout.
//!
//! ```text
//!  running ─ `stopped` ─────────────────▶ Stopped ─ next generation ─▶ running
//!          ─ next generation ───────────▶ exits and starts at once
//!          ─ exits; the policy restarts ▶ back-off ──────────────────▶ running
//!          ─ exits for good ────────────▶ Exited ── next generation ─▶ running
//! ```
//!
//! `Stopped` and `Exited` are reported as waiting states, because a terminated state would be final
//! in the pod of a Job. Such a pod still completes when its containers have exited for good.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_base::metrics::METRICS;
use kontiki_pod_options::{EXITED, Lifecycle, STOPPED};
use kontiki_runtime::{Container, ContainerState, Error as RuntimeError, labels};
use serde::{Deserialize, Serialize};

use super::Worker;
use super::history::container_statuses;
use super::plan::{Waiting, WorkerState, desired_resources};
use super::pod_containers::{ContainerExt as _, PodContainers};

/// Docker's first delay before a restart. It doubles with each restart.
const INITIAL_DELAY_MS: u64 = 100;
/// Docker's longest delay before a restart.
const MAX_DELAY_MS: u64 = 60_000;
/// Docker resets the delay of a container that has run for this long.
const RESET_MS: u64 = 10_000;

/// The progress of each container that has a [`Lifecycle`], by name.
pub type Runs = BTreeMap<String, Run>;

/// What has happened to a container since a user last started it. It is part of the checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// The [`Lifecycle::generation`] of that start.
    generation: u64,
    /// How often the restart policy has restarted the container.
    retries: u32,
    /// The delay before the last of those restarts.
    delay_ms: u64,
    /// Whether the container has exited by itself, and its policy does not restart it.
    has_ended: bool,
    /// The restart count in the pod's status. It differs from the number of attempts, because it
    /// also counts restarts of the same container.
    pub restart_count: i32,
}

/// What a container needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    KeepRunning,
    Stop {
        grace_s: Option<u64>,
    },
    Start,
    /// Start the container this long after its exit.
    Restart {
        delay_ms: u64,
    },
    /// Leave the container stopped until a user starts it, and report this waiting reason.
    Hold(&'static str),
    /// The container's result is final.
    Complete,
}

/// What a container needs next; `None` unless it has a [`Lifecycle`].
pub fn action(
    pod: &Pod,
    containers: &PodContainers,
    state: &WorkerState,
    name: &str,
) -> Option<Action> {
    let lifecycle = state.options.lifecycles().get(name)?;
    let run = state.runs.get(name).copied().unwrap_or_default();
    let is_requested = lifecycle.generation != run.generation;
    let may_complete = pod.restart_policy() != "Always";
    let is_replaced = state.is_replaced(containers, name);
    let has_ended = !is_replaced && has_ended(containers, name, lifecycle, run);
    Some(match containers.newest(name).map(|found| &found.state) {
        Some(ContainerState::Running { .. }) if lifecycle.stopped || is_requested => {
            Action::Stop { grace_s: lifecycle.timeout_seconds }
        }
        Some(ContainerState::Running { .. }) => Action::KeepRunning,
        _ if has_ended && may_complete => Action::Complete,
        _ if lifecycle.stopped => Action::Hold(STOPPED),
        None | Some(ContainerState::Created) => Action::Start,
        _ if is_requested || is_replaced => Action::Start,
        _ if has_ended => Action::Hold(EXITED),
        // The container was lost, or has ended together with its sandbox. A long-running service is
        // restarted in that case, but a one-off task is complete.
        Some(ContainerState::Exited { code, .. })
            if may_complete && !lifecycle.restarts(*code, run.retries) =>
        {
            Action::Complete
        }
        Some(exited) => Action::Restart { delay_ms: run.next_delay_ms(exited) },
    })
}

/// Whether a container has exited by itself, and its policy does not restart it. This is false if a
/// user has stopped the container, if the container was lost, or if it has ended together with its
/// sandbox.
fn has_ended(containers: &PodContainers, name: &str, lifecycle: &Lifecycle, run: Run) -> bool {
    let is_left_alone = !lifecycle.stopped && lifecycle.generation == run.generation;
    let code = containers.current(name).filter(|it| !it.is_lost()).and_then(|it| it.exit_code());
    run.has_ended
        || is_left_alone && code.is_some_and(|code| !lifecycle.restarts(code, run.retries))
}

/// The state to report for a container that does not run, but may run again.
pub fn waiting(action: Action) -> Option<Waiting> {
    let reason = match action {
        Action::Hold(reason) => reason,
        Action::Start | Action::Restart { .. } => "ContainerCreating",
        Action::KeepRunning | Action::Stop { .. } | Action::Complete => return None,
    };
    Some(Waiting { reason, message: String::new() })
}

impl Run {
    fn next_delay_ms(self, exited: &ContainerState) -> u64 {
        match *exited {
            ContainerState::Exited { started_ms, finished_ms, .. }
                if started_ms > 0 && finished_ms.saturating_sub(started_ms) >= RESET_MS =>
            {
                INITIAL_DELAY_MS
            }
            _ => self.delay_ms.saturating_mul(2).clamp(INITIAL_DELAY_MS, MAX_DELAY_MS),
        }
    }
}

impl Worker {
    /// Records which containers have exited for good, so that they are not started again in a new
    /// sandbox.
    pub(super) fn note_ended_containers(&mut self) {
        if self.is_halting {
            return;
        }
        for (name, lifecycle) in self.state.options.lifecycles() {
            let is_replaced = self.state.is_replaced(&self.containers, name);
            let run = self.state.runs.entry(name.clone()).or_default();
            run.has_ended = !is_replaced && has_ended(&self.containers, name, lifecycle, *run);
        }
    }

    /// Records that a container is started, if it has a [`Lifecycle`].
    pub(super) fn note_start(&mut self, name: &str) {
        let Some(lifecycle) = self.state.options.lifecycles().get(name) else {
            return;
        };
        let previous = self.containers.last_exited(name, None);
        let sandbox = self.containers.running_sandbox().map(|it| it.id.as_str());
        let run = self.state.runs.entry(name.to_owned()).or_default();
        if previous.is_some() {
            let reported = container_statuses(&self.last).find(|it| it.name == name);
            let count = run.restart_count.max(reported.map_or(0, |it| it.restart_count));
            run.restart_count = count.saturating_add(1);
        }
        if lifecycle.generation != run.generation {
            let generation = lifecycle.generation;
            let restart_count = run.restart_count;
            *run = Run { generation, restart_count, ..Run::default() };
        } else if let Some(previous) = previous.filter(|it| it.sandbox_id() == sandbox) {
            run.retries = run.retries.saturating_add(1);
            run.delay_ms = run.next_delay_ms(&previous.state);
        }
    }

    /// Starts an exited container again, so that it keeps its files and its log. Returns `false` if
    /// a new container is needed instead. If the start fails, it is retried with the same
    /// container, because under Docker only a user can replace a container.
    pub(super) async fn start_again(&mut self, spec: &Spec) -> Result<bool, RuntimeError> {
        let reusable = self.containers.current(&spec.name).filter(|it| self.is_reusable(spec, it));
        let Some(id) = reusable.map(|found| found.id.clone()) else {
            return Ok(false);
        };
        match self.deps.runtime.start(&id).await {
            Ok(()) => {}
            Err(error @ RuntimeError::Unreachable(_)) => return Err(error),
            Err(error) => {
                self.inspect(&id).await?;
                let is_kept = self.engine_has(&id);
                if is_kept {
                    self.failed_start(spec, "RunContainerError", &error.to_string());
                }
                return Ok(is_kept);
            }
        }
        METRICS.agent_container_restarts_total.inc();
        self.note_start(&spec.name);
        self.forget_run(&id);
        self.finish_start(spec, &id).await.map(|()| true)
    }

    fn is_reusable(&self, spec: &Spec, found: &Container) -> bool {
        self.state.runtime.restarts_containers
            && self.state.options.lifecycles().contains_key(&spec.name)
            && matches!(found.state, ContainerState::Exited { started_ms: 1.., .. })
            && self.engine_has(&found.id)
            && found.labels.get(labels::IMAGE) == spec.image.as_ref()
            && desired_resources(&self.pod, found, &self.state).is_none()
    }

    /// Accepts that a container with a [`Lifecycle`] has been started again, unless its result is
    /// final. The engine's description is trusted here, because the checkpoint and the status may
    /// both describe an earlier run.
    pub(super) fn accept_new_run(&mut self, found: &Container) {
        let name = found.container();
        let is_final = self.pod.restart_policy() != "Always"
            && self.state.runs.get(name).is_some_and(|run| run.has_ended);
        if self.state.options.lifecycles().contains_key(name)
            && !is_final
            && self.containers.was_started_again(found)
        {
            self.forget_run(&found.id);
        }
    }

    /// Resets a container's recorded state to `Created`, so that the next description from the
    /// engine replaces that state.
    fn forget_run(&mut self, id: &str) {
        if let Some(recorded) = self.containers.0.iter_mut().find(|it| it.id == id) {
            recorded.state = ContainerState::Created;
        }
        self.forget(id);
        self.termination_messages.remove(id);
    }
}
