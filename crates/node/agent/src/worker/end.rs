//! Stops containers and whole pods: preStop hook, stop signal, grace period, SIGKILL, removal.
//!
//! When a pod ends, all hooks run at once; a sidecar gets its signal only when all that started after it has ended, or when
//! the time is over.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container as Spec, LifecycleHandler, Pod};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::Error as RuntimeError;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Worker;
use super::instances::Instance as _;
use super::plan::is_over;
use crate::node::Node;
use crate::pod::{PodExt as _, folder};
use crate::probes::{Kind, check};
use crate::{csi, devices};

/// What a container gets for its signal even when its hook took all the time (upstream's minimum).
const AFTER_HOOK: Duration = Duration::from_secs(2);
/// As good as for ever: the clock cannot count to all that a pod may ask for.
const LONGEST_S: u64 = u32::MAX as u64;
/// A kill that had no effect is repeated.
const AGAIN: Duration = Duration::from_secs(10);

/// A container that is being ended; dropping it stops the effort.
pub struct Ending {
    task: JoinHandle<()>,
    deadline: watch::Sender<Instant>,
    /// Whether nothing needs the container any more.
    turn: watch::Sender<bool>,
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Worker {
    /// Begins to end a container, or shortens its grace when it is ending already.
    pub(super) fn end_container(&mut self, id: &str, grace_s: u64, message: &str) {
        let deadline = Instant::now() + Duration::from_secs(grace_s.min(LONGEST_S));
        if let Some(ending) = self.endings.get(id) {
            ending.deadline.send_if_modified(|at| {
                let earlier = deadline < *at;
                *at = deadline.min(*at);
                earlier
            });
            return;
        }
        let Some(found) = self.instances.0.iter().find(|found| found.id == id) else {
            return;
        };
        let name = found.container().to_owned();
        self.node
            .events
            .normal(&self.pod, Some(&name), "Killing", message);
        let spec = self.pod.container(&name).cloned();
        let (sender, receiver) = watch::channel(deadline);
        let (turn, turns) = watch::channel(self.has_turn(&name));
        let task = spawn(
            TaskKind::PodWorker,
            end(End {
                node: Arc::clone(&self.node),
                pod: Arc::clone(&self.pod),
                id: id.to_owned(),
                stop_signal: found.stop_signal.clone(),
                pod_ip: self.place.pod_ip.clone(),
                spec,
                deadline: receiver,
                turn: turns,
            }),
        );
        // Readiness probes continue, because a terminating endpoint that still serves may be the only one (KEP-1669).
        self.probes
            .retain(|(of, kind), _| of != id || *kind == Kind::Readiness);
        self.endings.insert(
            id.to_owned(),
            Ending {
                task,
                deadline: sender,
                turn,
            },
        );
    }

    /// Whether nothing that started after a container still runs: what sidecars wait for when their pod ends.
    fn has_turn(&self, name: &str) -> bool {
        let place = |name: &str| self.pod.inits().iter().position(|init| init.name == name);
        let Some(idx) = place(name) else {
            return true;
        };
        let ends = self.ending() || is_over(&self.pod, &self.instances, &self.memory);
        let mut others = self.instances.running().map(|found| found.container());
        !ends
            || !others.any(|other| {
                let is_own = self.pod.container(other).is_some();
                is_own && place(other).is_none_or(|at| at > idx)
            })
    }

    /// Continues the termination of the containers that are next in order.
    pub(super) fn give_turns(&mut self) {
        for (id, ending) in &self.endings {
            let found = self.instances.0.iter().find(|found| found.id == *id);
            if found.is_none_or(|found| self.has_turn(found.container())) {
                ending
                    .turn
                    .send_if_modified(|turn| !std::mem::replace(turn, true));
            }
        }
    }

    /// One turn of a pod that is to end; `None` once nothing is left of it.
    pub(super) async fn end_pod(&mut self) -> Result<Option<Duration>, RuntimeError> {
        let grace_s = self.pod.grace_seconds();
        let running: Vec<(String, String)> = self
            .instances
            .running()
            .map(|found| (found.id.clone(), found.container().to_owned()))
            .collect();
        for (id, name) in &running {
            self.end_container(id, grace_s, &format!("Stopping container {name}"));
        }
        self.waiting.clear();
        self.report_state().await?;
        if !running.is_empty() {
            return Ok(Some(super::IDLE));
        }
        self.remove_all().await?;
        self.report(true);
        Ok(None)
    }

    /// Reports the status of the pod. That it has ended is only reported after its devices were released, because others may get them
    /// then. Its volumes may take longer, which the node's status shows.
    pub(super) async fn report_state(&mut self) -> Result<(), RuntimeError> {
        let is_over = || self.ending() || is_over(&self.pod, &self.instances, &self.memory);
        if !self.node.writes_files || self.instances.running().next().is_some() || !is_over() {
            self.report(false);
            return Ok(());
        }
        let freed = devices::take_back(&self.node, self.pod.uid()).await;
        self.memory.keeps_devices = freed.is_err();
        self.report(false);
        freed.map_err(|why| RuntimeError::Refused(format!("devices are not taken back: {why}")))?;
        // One that is to be removed waits for its volumes there.
        if !self.ending()
            && let Err(error) = csi::unpublish(&self.node, self.pod.uid()).await
        {
            tracing::warn!(error, pod = %self.full_name(), "volumes cannot be unmounted; trying again");
        }
        Ok(())
    }

    async fn take_back(&self) -> Result<(), RuntimeError> {
        let uid = self.pod.uid();
        let taken = async {
            devices::take_back(&self.node, uid).await?;
            csi::unpublish(&self.node, uid).await
        };
        let taken = taken.await;
        taken.map_err(|why| RuntimeError::Refused(format!("not everything is taken back: {why}")))
    }

    /// Removes the containers of the pod and all else that it has on the node.
    pub(super) async fn remove_all(&mut self) -> Result<(), RuntimeError> {
        // The list must be current: a container may have been created after the worker was told to stop.
        let uid = self.pod.uid().to_owned();
        let found = self.node.runtime.list(self.node.pod_labels(&uid)).await?;
        for line in &found {
            self.node.runtime.remove(&line.id).await?;
            self.node.log_links.remove(&line.id, &line.labels);
        }
        if self.node.writes_files {
            self.take_back().await?;
        }
        self.connected = None;
        self.probes.clear();
        self.node.network.release(&uid);
        if !super::sandbox::host_ports(&self.pod).is_empty()
            && let Err(error) = self.node.isolate().await
        {
            tracing::warn!(%error, "the host ports of a terminated pod cannot be closed");
        }
        self.node.pulls.forget(&uid);
        self.node.tokens.forget(&uid);
        if self.node.writes_files {
            let folder = self.node.pod_dir(&uid);
            if let Err(error) = folder::remove(&folder) {
                tracing::warn!(%error, folder = %folder.display(), "the directory of a pod cannot be removed");
            }
        }
        Ok(())
    }
}

struct End {
    node: Arc<Node>,
    pod: Arc<Pod>,
    id: String,
    stop_signal: String,
    pod_ip: String,
    spec: Option<Spec>,
    deadline: watch::Receiver<Instant>,
    turn: watch::Receiver<bool>,
}

/// Ends a container; the worker drops this task when the container is gone.
async fn end(mut this: End) {
    // Who lost time to others gets some of its own.
    let mut has_less = !*this.turn.borrow();
    if let Some(hook) = pre_stop(this.spec.as_ref()) {
        has_less = true;
        let spec = this.spec.clone().unwrap_or_default();
        let (node, id) = (Arc::clone(&this.node), this.id.clone());
        let hook = check::hook(&node, &spec, &id, &this.pod_ip, &hook);
        tokio::select! {
            biased;
            result = hook => {
                if let Err(error) = result {
                    let text = format!("PreStopHook failed: {error}");
                    let name = Some(spec.name.as_str());
                    node.events.warning(&this.pod, name, "FailedPreStopHook", &text);
                }
            }
            () = passed(&mut this.deadline) => {}
        }
    }
    tokio::select! {
        biased;
        _ = this.turn.wait_for(|turn| *turn) => {}
        () = passed(&mut this.deadline) => {}
    }
    let lifecycle = this.spec.as_ref().and_then(|spec| spec.lifecycle.as_ref());
    let own = lifecycle.and_then(|lifecycle| lifecycle.stop_signal.as_ref());
    signal(&this.node, &this.id, own.unwrap_or(&this.stop_signal)).await;
    let signalled = Instant::now();
    passed(&mut this.deadline).await;
    if has_less {
        tokio::time::sleep_until(signalled + AFTER_HOOK).await;
    }
    loop {
        signal(&this.node, &this.id, "SIGKILL").await;
        tokio::time::sleep(AGAIN).await;
    }
}

async fn signal(node: &Node, id: &str, signal: &str) {
    if let Err(error) = node.runtime.kill(id, signal).await {
        tracing::warn!(%error, signal, container = id, "a signal cannot be sent");
    }
}

/// Waits for the deadline, which may move closer meanwhile.
async fn passed(deadline: &mut watch::Receiver<Instant>) {
    loop {
        let at = *deadline.borrow_and_update();
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(at) => return,
            changed = deadline.changed() => if changed.is_err() {
                tokio::time::sleep_until(at).await;
                return;
            }
        }
    }
}

fn pre_stop(spec: Option<&Spec>) -> Option<LifecycleHandler> {
    spec?.lifecycle.as_ref()?.pre_stop.clone()
}
