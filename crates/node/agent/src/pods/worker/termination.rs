//! Stops containers and whole pods: preStop hook, stop signal, grace period, SIGKILL, removal.
//!
//! When a pod terminates, all preStop hooks run concurrently. A sidecar is only signalled after all
//! containers that started after it have exited, or when the grace period is over.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container as Spec, LifecycleHandler, Pod};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_probes::ProbeKind;
use kontiki_apimachinery::pod::restart::should_restart;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::Error as RuntimeError;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::hooks::run_hook;
use super::plan::is_finished;
use super::pod_containers::ContainerExt as _;
use super::{RETRY, Worker, teardown};
use crate::pods::worker::WorkerDeps;

/// The minimum time between the stop signal and SIGKILL, even if the hook used up the grace period
/// (as upstream).
const MIN_GRACE: Duration = Duration::from_secs(2);
/// Caps the grace period, because `Instant` would overflow on the largest values that a pod can
/// specify.
const MAX_GRACE_S: u64 = u32::MAX as u64;
/// Interval at which SIGKILL is repeated.
const KILL_RETRY: Duration = Duration::from_secs(10);

/// A container that is being stopped. Dropping this cancels the task.
pub struct Termination {
    task: JoinHandle<()>,
    deadline: watch::Sender<Instant>,
    may_signal: watch::Sender<bool>,
}

impl Drop for Termination {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Worker {
    /// Starts to stop a container, or shortens its grace period if it is already stopping.
    pub(super) fn stop_container(&mut self, id: &str, grace_s: u64, message: &str) {
        let deadline = Instant::now() + Duration::from_secs(grace_s.min(MAX_GRACE_S));
        if let Some(termination) = self.terminations.get(id) {
            termination.deadline.send_if_modified(|current| {
                let earlier = deadline < *current;
                *current = deadline.min(*current);
                earlier
            });
            return;
        }
        let Some(found) = self.containers.0.iter().find(|found| found.id == id) else {
            return;
        };
        let name = found.container().to_owned();
        self.record_normal(Some(&name), "Killing", message);
        let spec = self.pod.container(&name).cloned();
        let (sender, receiver) = watch::channel(deadline);
        let (may_signal, may_signal_rx) = watch::channel(self.may_signal(&name));
        let task = spawn(
            TaskKind::PodWorker,
            stop(StopTask {
                deps: Arc::clone(&self.deps),
                pod: Arc::clone(&self.pod),
                id: id.to_owned(),
                stop_signal: found.stop_signal.clone(),
                pod_ip: self.addresses.pod_ip_text(),
                spec,
                is_replaced: self.state.is_replaced(&self.containers, &name),
                deadline: receiver,
                may_signal: may_signal_rx,
            }),
        );
        // Readiness probes continue, because a terminating endpoint that still serves may be the
        // only one (KEP-1669).
        self.probes
            .retain(|(container_id, kind), _| container_id != id || *kind == ProbeKind::Readiness);
        self.terminations.insert(id.to_owned(), Termination { task, deadline: sender, may_signal });
    }

    /// Whether a container may be signalled. In a terminating pod, a sidecar waits for all
    /// containers that started after it.
    fn may_signal(&self, name: &str) -> bool {
        let inits = self.pod.init_containers();
        let init_idx = |name: &str| inits.iter().position(|init| init.name == name);
        let Some(idx) = init_idx(name) else {
            return true;
        };
        let ends = self.is_terminating()
            || self.is_halting
            || is_finished(&self.pod, &self.containers, &self.state);
        let mut others = self.containers.running().map(|found| found.container());
        !ends
            || !others.any(|other| {
                let is_own = self.pod.container(other).is_some();
                is_own && init_idx(other).is_none_or(|other_idx| other_idx > idx)
            })
    }

    /// Continues the termination of the containers that are next in order.
    pub(super) fn advance_termination_order(&mut self) {
        for (id, termination) in &self.terminations {
            let found = self.containers.0.iter().find(|found| found.id == *id);
            if found.is_none_or(|found| self.may_signal(found.container())) {
                termination
                    .may_signal
                    .send_if_modified(|may_signal| !std::mem::replace(may_signal, true));
            }
        }
    }

    /// Starts to stop all running containers, and returns their ids.
    fn stop_running(&mut self) -> Vec<String> {
        // An eviction or a shutdown also limits the grace period of a deletion, because the node
        // cannot wait longer.
        let grace_s = self.pod.grace_seconds().min(self.state.eviction_grace_s.unwrap_or(u64::MAX));
        let running: Vec<(String, String)> = self
            .containers
            .running()
            .map(|found| (found.id.clone(), found.container().to_owned()))
            .collect();
        for (id, name) in &running {
            self.stop_container(id, grace_s, &format!("Stopping container {name}"));
        }
        running.into_iter().map(|(id, _)| id).collect()
    }

    /// Stops the containers of a pod that the next agent will continue. Returns `None` once no
    /// container runs. The pod's status and checkpoint are left unchanged, and the later cleanup
    /// records the exit codes.
    pub(super) async fn halt_pod(&mut self) -> Result<Option<Duration>, RuntimeError> {
        let running = self.stop_running();
        self.interrupted.extend(running.iter().cloned());
        let policy = self.pod.restart_policy();
        for found in self.interrupted.iter().filter_map(|id| self.containers.get(id)) {
            let spec = self.pod.container(found.container());
            let would_complete = found.exit_code() == Some(0)
                && spec.is_some_and(|spec| !should_restart(spec, policy, 0));
            // An interrupted job has not done its work, even if it exits with 0. Removing the
            // container makes its result unknown instead of successful.
            if would_complete {
                self.deps.runtime.remove(&found.id).await?;
            }
        }
        Ok((!running.is_empty()).then_some(super::RESYNC_PERIOD))
    }

    /// Reconciles a pod that is deleted or no longer assigned. Returns `None` once nothing is left
    /// of it.
    pub(super) async fn terminate_pod(&mut self) -> Result<Option<Duration>, RuntimeError> {
        self.deps.network.pod_network.vacate(self.pod.uid());
        let running = self.stop_running();
        self.log_keeping.stopped.extend(running.iter().cloned());
        self.waiting.clear();
        self.report_state().await?;
        if !running.is_empty() {
            return Ok(Some(super::RESYNC_PERIOD));
        }
        self.remove_all().await?;
        self.report(true);
        // Keep the checkpoint while the pod is still assigned. The final status may get lost, and
        // the next agent then needs the exit codes.
        if self.removed {
            self.deps.checkpoints.remove(self.pod.uid());
        }
        Ok(None)
    }

    /// Reports the status of the pod, and saves its record.
    pub(super) async fn report_state(&mut self) -> Result<(), RuntimeError> {
        self.note_ended_containers();
        // If the pod has failed or ended, save the checkpoint before reporting. A reported failure
        // must not be forgotten, and saving a result must not wait for drivers. In all other cases,
        // report first, so that the status does not wait for the disk.
        if self.state.failed.is_some() || !self.is_busy() {
            self.save().await;
        }
        let reported = self.release_and_report().await;
        self.save().await;
        reported
    }

    /// Whether any container of the pod is running or will run.
    fn is_busy(&self) -> bool {
        let is_over =
            || self.is_terminating() || is_finished(&self.pod, &self.containers, &self.state);
        self.containers.running().next().is_some() || !is_over()
    }

    /// Reports the status of the pod. A terminal phase is only reported after the pod's devices are
    /// unprepared, because other pods may get the devices as soon as it is reported. Unmounting the
    /// pod's volumes may take longer. The node's status shows which volumes are still in use.
    async fn release_and_report(&mut self) -> Result<(), RuntimeError> {
        if self.is_busy() {
            self.report(false);
            return Ok(());
        }
        self.deps.volumes.release_exclusive_volumes(self.pod.uid());
        let freed = self.deps.environment.unprepare_devices(self.pod.uid()).await;
        self.state.keeps_devices = freed.is_err();
        self.report(false);
        freed.map_err(|error| {
            RuntimeError::Refused(format!("failed to unprepare devices: {error}"))
        })?;
        // For a deleted pod, `remove_all` unmounts the volumes.
        if !self.is_terminating()
            && let Err(error) = self.deps.environment.unpublish_volumes(self.pod.uid()).await
        {
            tracing::warn!(%error, pod = %self.full_name(), "failed to unmount volumes; retrying");
        }
        Ok(())
    }

    async fn unprepare(&self) -> Result<(), RuntimeError> {
        let deps = &self.deps;
        let uid = self.pod.uid();
        let refused = |error: &dyn std::error::Error| {
            RuntimeError::Refused(format!("failed to release devices and volumes: {error}"))
        };
        let unprepared = deps.environment.unprepare_devices(uid).await;
        unprepared.map_err(|error| refused(&error))?;
        let unpublished = deps.environment.unpublish_volumes(uid).await;
        unpublished.map_err(|error| refused(&error))?;
        deps.volumes.release_exclusive_volumes(uid);
        Ok(())
    }

    /// Removes the pod's containers, and everything else that the pod has on the node.
    pub(super) async fn remove_all(&mut self) -> Result<(), RuntimeError> {
        self.keep_logs().await;
        // List the containers again, because a container may have been created after the worker was
        // told to stop.
        let uid = self.pod.uid().to_owned();
        let selector = self.deps.node.pod_label_selector(&uid);
        teardown::remove_containers(&self.deps, selector).await?;
        self.unprepare().await?;
        self.connected = None;
        self.probes.clear();
        self.deps.network.pod_network.release(&uid);
        if !super::sandbox::host_ports(&self.pod).is_empty()
            && let Err(error) = self.deps.network.apply_policies().await
        {
            tracing::warn!(%error, "failed to close the host ports of a terminated pod");
        }
        self.deps.cgroups.release(&uid);
        self.deps.images.forget_pod(&uid);
        self.deps.volumes.forget_pod(&uid);
        self.deps.environment.remove_pod(&uid);
        Ok(())
    }
}

struct StopTask {
    deps: Arc<WorkerDeps>,
    pod: Arc<Pod>,
    id: String,
    stop_signal: String,
    pod_ip: String,
    spec: Option<Spec>,
    is_replaced: bool,
    deadline: watch::Receiver<Instant>,
    may_signal: watch::Receiver<bool>,
}

/// Stops a container. The worker aborts this task when the container has exited.
async fn stop(mut task: StopTask) {
    // In three cases, a container gets at least `MIN_GRACE` to handle its stop signal: it is being
    // replaced, it is a sidecar that waits for other containers, or it has a preStop hook.
    let mut needs_min_grace = task.is_replaced || !*task.may_signal.borrow();
    if let Some(hook) = pre_stop(task.spec.as_ref()) {
        needs_min_grace = true;
        let spec = task.spec.clone().unwrap_or_default();
        let deps = Arc::clone(&task.deps);
        let id = task.id.clone();
        let hook = run_hook(&deps, &spec, &id, &task.pod_ip, &hook);
        tokio::select! {
            biased;
            result = hook => {
                if let Err(error) = result {
                    // The event omits the hook's output, which may contain secrets.
                    let pod = format!("{}/{}", task.pod.namespace(), task.pod.name());
                    tracing::warn!(error = ?error.to_string(), %pod, container = spec.name, "a preStop hook failed");
                    let name = Some(spec.name.as_str());
                    deps.events.warning(&task.pod, name, "FailedPreStopHook", "PreStopHook failed");
                }
            }
            () = wait_for_deadline(&mut task.deadline) => {}
        }
    }
    tokio::select! {
        biased;
        _ = task.may_signal.wait_for(|may_signal| *may_signal) => {}
        () = wait_for_deadline(&mut task.deadline) => {}
    }
    let lifecycle = task.spec.as_ref().and_then(|spec| spec.lifecycle.as_ref());
    let own = lifecycle.and_then(|lifecycle| lifecycle.stop_signal.as_ref());
    // Retry the signal while the runtime is unreachable, so that a restart of the runtime does not
    // cost the container its graceful stop.
    while !signal(&task.deps, &task.id, own.unwrap_or(&task.stop_signal)).await {
        tokio::select! {
            biased;
            () = wait_for_deadline(&mut task.deadline) => break,
            () = tokio::time::sleep(RETRY) => {}
        }
    }
    let signalled = Instant::now();
    wait_for_deadline(&mut task.deadline).await;
    if needs_min_grace {
        tokio::time::sleep_until(signalled + MIN_GRACE).await;
    }
    loop {
        signal(&task.deps, &task.id, "SIGKILL").await;
        tokio::time::sleep(KILL_RETRY).await;
    }
}

/// Sends a signal. Returns whether the runtime could be reached.
async fn signal(deps: &WorkerDeps, id: &str, signal: &str) -> bool {
    let sent = deps.runtime.kill(id, signal).await;
    if let Err(error) = &sent {
        tracing::warn!(%error, signal, container = id, "failed to send a signal");
    }
    !matches!(sent, Err(RuntimeError::Unreachable(_)))
}

/// Waits for the deadline, which may move closer meanwhile.
async fn wait_for_deadline(deadline: &mut watch::Receiver<Instant>) {
    loop {
        let current = *deadline.borrow_and_update();
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(current) => return,
            changed = deadline.changed() => if changed.is_err() {
                tokio::time::sleep_until(current).await;
                return;
            }
        }
    }
}

fn pre_stop(spec: Option<&Spec>) -> Option<LifecycleHandler> {
    spec?.lifecycle.as_ref()?.pre_stop.clone()
}
