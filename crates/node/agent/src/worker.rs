//! The worker of a pod: a task that makes the containers match the pod's spec and reports their status.
//!
//! ```text
//!  adopt what runs ─▶ look (inbox, touched containers) ─▶ plan ─▶ act ─▶ report ─▶ wait ─┐
//!                        ▲                                                              │
//!                        └──────────────────────────────────────────────────────────────┘
//!  deleted or removed:  end containers (hooks, SIGTERM, grace, SIGKILL) ─▶ report ─▶ remove all ─▶ done
//! ```
//!
//! Nothing is lost when a worker or the agent dies: all state is in the containers and their labels.

mod act;
mod end;
mod files;
pub mod instances;
pub mod mailbox;
pub mod plan;
mod reclaim;
mod resize;
mod sandbox;
mod start;
pub mod status;
mod termination_message;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use kontiki_proto::node::PodStatusUpdate;
use kontiki_runtime::{Container, Error as RuntimeError};

use self::end::Ending;
use self::instances::{Instance as _, Instances};
use self::mailbox::Mailbox;
use self::plan::{Condemned, Memory, Plan, Waiting};
use crate::admission::Refusal;
use crate::node::Node;
use crate::pod::PodExt as _;
use crate::pod::fields::Place;
use crate::probes::{Kind, Running, Subject};
use crate::static_pods::{is_static, told_uid};

/// Wait after a call to the engine failed.
const RETRY: Duration = Duration::from_secs(2);
/// Longest time between two checks, in case an event of the engine was lost.
const IDLE: Duration = Duration::from_secs(300);

/// The worker of one pod.
pub struct Worker {
    node: Arc<Node>,
    mailbox: Arc<Mailbox>,
    pod: Arc<Pod>,
    /// The requested pod, while the node lacks the resources to resize it.
    wanted: Option<Arc<Pod>>,
    removed: bool,
    instances: Instances,
    memory: Memory,
    probes: BTreeMap<(String, Kind), Running>,
    endings: BTreeMap<String, Ending>,
    termination_messages: BTreeMap<String, String>,
    waiting: BTreeMap<String, Waiting>,
    place: Place,
    /// The sandbox (id) that is connected.
    connected: Option<String>,
    volumes: files::Volumes,
    last: PodStatus,
    published: bool,
    /// The pod is over, and has given back what it no longer needs.
    is_reclaimed: bool,
    /// The uid that the last status was sent for.
    told_uid: String,
}

impl Worker {
    /// A worker that has not looked at anything yet.
    pub fn new(node: Arc<Node>, mailbox: Arc<Mailbox>, pod: Arc<Pod>) -> Self {
        let last = pod.status.clone().unwrap_or_default();
        let phase = last.phase.as_deref();
        let was_final = matches!(phase, Some("Succeeded" | "Failed"));
        let second = node.second_ip().map(|ip| ip.to_string());
        let mut place = Place {
            host_ip: node.ip.to_string(),
            host_second_ip: second.unwrap_or_default(),
            ..Place::default()
        };
        if pod.on_host_network() {
            place.pod_ip.clone_from(&place.host_ip);
            place.pod_second_ip.clone_from(&place.host_second_ip);
        } else {
            // An agent that has just started does not know the network's prefixes yet, so keep the address of the last status.
            let mut told = last.pod_ips.iter().flatten().map(|it| &it.ip);
            let told = told.find(|ip| ip.contains(':'));
            place.pod_second_ip = told.cloned().unwrap_or_default();
        }
        Self {
            node,
            mailbox,
            removed: false,
            instances: Instances::default(),
            memory: Memory {
                was_final,
                keeps_status: was_final && status::is_evicted(&last),
                // A pod without container statuses has never run here.
                refused: phase == Some("Failed") && last.container_statuses.is_none(),
                // Containers stay ready when the agent restarts.
                started: ids(&last, |it| it.started == Some(true)),
                ready: ids(&last, |it| it.ready),
                ..Memory::default()
            },
            probes: BTreeMap::new(),
            endings: BTreeMap::new(),
            termination_messages: BTreeMap::new(),
            waiting: BTreeMap::new(),
            place,
            connected: None,
            volumes: files::Volumes::default(),
            published: false,
            is_reclaimed: false,
            told_uid: pod.uid().to_owned(),
            last,
            wanted: None,
            pod: resize::allocated(&pod),
        }
        .resumed(pod)
    }

    /// Continues a resize that an earlier agent has begun.
    fn resumed(mut self, pod: Arc<Pod>) -> Self {
        if !Arc::ptr_eq(&self.pod, &pod) {
            self.take_pod(pod);
        }
        self
    }

    /// Rejects the pod. The worker then only reports the reason.
    pub fn refuse(&mut self, refusal: Refusal) {
        let Refusal { reason, message } = refusal;
        self.node.events.warning(&self.pod, None, &reason, &message);
        self.memory.refused = true;
        self.memory.failed = Some((reason, format!("Pod was rejected: {message}")));
    }

    /// Works until the pod is gone. The box keeps the futures around this one from holding copies of the worker.
    pub async fn run(mut self: Box<Self>) {
        let mut relist = true;
        loop {
            // Boxed, so that a worker that waits does not keep the memory of a turn, which is many times its own.
            let turn = Box::pin(self.turn(relist)).await;
            relist = turn.is_err();
            match turn {
                Ok(Some(wait)) => tokio::select! {
                    biased;
                    () = self.mailbox.wait() => {}
                    () = tokio::time::sleep(wait) => {}
                },
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(%error, pod = %self.full_name(), "a pod cannot be brought to its desired state; trying again");
                    // Only a deletion interrupts this pause: the containers of the failed attempt cause events too.
                    tokio::select! {
                        biased;
                        () = self.mailbox.wait_for_end() => {}
                        () = tokio::time::sleep(RETRY) => {}
                    }
                }
            }
        }
    }

    /// One turn of the loop. Returns how long to wait before the next one, or `None` when the pod is gone.
    async fn turn(&mut self, relist: bool) -> Result<Option<Duration>, RuntimeError> {
        self.refresh(relist).await?;
        if self.ending() {
            return self.end_pod().await;
        }
        self.check_deadline();
        self.retry_resize();
        self.keep_volumes().await;
        let plan = plan::plan(&self.pod, &self.instances, &self.memory, self.node.now_ms());
        let again = !plan.steps.is_empty();
        let Plan {
            steps,
            waiting,
            wake_ms,
        } = plan;
        self.say_back_off(&waiting);
        self.waiting = waiting;
        self.run_probes();
        self.report_state().await?;
        if again {
            self.carry_out(steps).await?;
            self.run_probes();
            self.tidy().await?;
            self.waiting.extend(
                self.memory
                    .failed_starts
                    .iter()
                    .map(|(name, (why, _))| (name.clone(), why.clone())),
            );
            self.report_state().await?;
        } else {
            self.reclaim().await?;
        }
        let mut wait = wake_ms.map_or(IDLE, |at| {
            Duration::from_millis(at.saturating_sub(self.node.now_ms()).max(10))
        });
        if again && self.endings.is_empty() {
            // The steps may have made further ones possible. Failed starts have their own delay.
            wait = Duration::from_millis(1);
        }
        if let Some(resize) = &self.memory.resize {
            let left_ms = resize.retry_ms.saturating_sub(self.node.now_ms());
            wait = wait.min(Duration::from_millis(left_ms.max(10)));
        }
        Ok(Some(
            wait.min(self.until_deadline()).min(self.until_volumes()),
        ))
    }

    /// Reports the back-off of a restart, once for each back-off.
    fn say_back_off(&self, waiting: &BTreeMap<String, Waiting>) {
        for (name, why) in waiting {
            if why.reason == "CrashLoopBackOff" && self.waiting.get(name) != Some(why) {
                let text = format!(
                    "Back-off restarting failed container {name} in pod {}_{}({})",
                    self.pod.name(),
                    self.pod.namespace(),
                    self.pod.uid()
                );
                self.node
                    .events
                    .warning(&self.pod, Some(name), "BackOff", &text);
            }
        }
    }

    fn full_name(&self) -> String {
        format!("{}/{}", self.pod.namespace(), self.pod.name())
    }

    fn ending(&self) -> bool {
        self.removed || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Processes new messages and inspects containers that have changed.
    async fn refresh(&mut self, relist: bool) -> Result<(), RuntimeError> {
        let inbox = self.mailbox.take();
        let assigned = inbox.pod.as_ref().filter(|pod| !is_static(pod));
        if let Some(shown) = inbox.shown.as_ref().or(assigned) {
            // The status in the API may be outdated or changed by others: the control plane marks pods of lost nodes as not
            // ready. In that case send ours again.
            self.published &= status::is_told(shown.status.as_ref(), &self.last);
        }
        if let Some(pod) = inbox.pod {
            self.take_pod(pod);
        }
        self.removed |= inbox.removed;
        if let Some(eviction) = inbox.eviction.filter(|_| self.memory.failed.is_none()) {
            self.memory.failed = Some((eviction.reason.to_owned(), eviction.message));
            self.memory.evicted_s = Some(eviction.grace_s);
        }
        for ((id, kind), good) in inbox.verdicts {
            self.judge(&id, kind, good);
        }
        if inbox.config {
            self.volumes.changed();
        }
        if relist || inbox.relist {
            let found = self
                .node
                .runtime
                .list(self.node.pod_labels(self.pod.uid()))
                .await?;
            let known = std::mem::take(&mut self.instances.0);
            let is_gone = |known: &&Container| found.iter().all(|line| line.id != known.id);
            known
                .iter()
                .filter(is_gone)
                .for_each(|gone| self.forget(&gone.id));
            for line in found {
                match known.iter().find(|known| known.id == line.id) {
                    // Exited containers do not change any more.
                    Some(same) if same.run.is_running() == line.running && !line.running => {
                        self.instances.0.push(same.clone());
                    }
                    _ => self.inspect(&line.id).await?,
                }
            }
        } else {
            for id in inbox.touched {
                self.inspect(&id).await?;
            }
        }
        if let Err(error) = self.adopt_sandbox().await {
            tracing::warn!(error, pod = %self.full_name(), "the pod cannot be connected to the network; trying again");
        }
        self.give_turns();
        Ok(())
    }

    /// Inspects a container and remembers the result.
    async fn inspect(&mut self, id: &str) -> Result<(), RuntimeError> {
        let found = match self.node.runtime.inspect(id).await {
            Ok(found) => Some(found),
            Err(RuntimeError::NotFound(_)) => None,
            Err(error) => return Err(error),
        };
        self.instances.0.retain(|known| known.id != id);
        let Some(found) = found else {
            self.forget(id);
            return Ok(());
        };
        if !found.run.is_running() {
            self.forget(id);
            if found.exit_code().is_some() && !self.termination_messages.contains_key(id) {
                let message = self.read_termination_message(&found).await;
                self.termination_messages.insert(id.to_owned(), message);
            }
        }
        self.node.log_links.add(&found);
        self.instances.0.push(found);
        Ok(())
    }

    /// Forgets the probes and the state of a container that has stopped.
    fn forget(&mut self, id: &str) {
        self.endings.remove(id);
        self.probes.retain(|(of, _), _| of != id);
        self.memory.condemned.remove(id);
        self.memory.ready.remove(id);
        self.memory.started.remove(id);
    }

    fn judge(&mut self, id: &str, kind: Kind, good: bool) {
        let running = self.instances.running().find(|found| found.id == id);
        let Some(name) = running.map(|found| found.container().to_owned()) else {
            return;
        };
        let probe = self.pod.container(&name).and_then(|spec| kind.of(spec));
        let grace_s = probe.and_then(|probe| probe.termination_grace_period_seconds);
        match (kind, good) {
            (Kind::Readiness, true) => {
                self.memory.ready.insert(id.to_owned());
            }
            (Kind::Readiness, false) => {
                self.memory.ready.remove(id);
            }
            (Kind::Startup, true) => {
                self.memory.started.insert(id.to_owned());
            }
            (Kind::Liveness, true) => {}
            (Kind::Startup | Kind::Liveness, false) => {
                let word = kind.word().to_lowercase();
                let message = format!("Container {name} failed {word} probe, will be restarted");
                let grace_s = grace_s.map(|seconds| seconds.max(0) as u64);
                let why = Condemned { message, grace_s };
                self.memory.condemned.insert(id.to_owned(), why);
            }
        }
    }

    /// Starts missing probes of running containers.
    fn run_probes(&mut self) {
        let mut missing = Vec::new();
        for running in self.instances.running() {
            let Some(spec) = self.pod.container(running.container()) else {
                continue;
            };
            if self.memory.hooked.as_ref() == Some(&running.id) {
                continue;
            }
            let started = plan::is_started(spec, running, &self.memory);
            for kind in Kind::ALL {
                let key = (running.id.clone(), kind);
                // The startup probe runs first. The others start when it has succeeded.
                let due = (kind == Kind::Startup) != started;
                if let Some(probe) = kind.of(spec)
                    && due
                    && !self.probes.contains_key(&key)
                    && !self.endings.contains_key(&running.id)
                {
                    missing.push((key, spec.clone(), running.run.clone(), probe.clone()));
                }
            }
        }
        for ((id, kind), container, run, probe) in missing {
            let was_good = kind == Kind::Readiness && self.memory.ready.contains(&id);
            let started_ms = match run {
                kontiki_runtime::Run::Running { started_ms } => started_ms,
                _ => 0,
            };
            let subject = Subject {
                node: Arc::clone(&self.node),
                pod: Arc::clone(&self.pod),
                container,
                container_id: id.clone(),
                started_ms,
                pod_ip: self.place.pod_ip.clone(),
                was_good,
            };
            let running = crate::probes::start(subject, kind, probe, Arc::clone(&self.mailbox));
            self.probes.insert((id, kind), running);
        }
    }

    /// `activeDeadlineSeconds`, as long as the pod is active.
    fn check_deadline(&mut self) {
        if self.until_deadline().is_zero() && self.memory.failed.is_none() {
            let message = "Pod was active on the node longer than the specified deadline";
            self.memory.failed = Some(("DeadlineExceeded".to_owned(), message.to_owned()));
            self.node
                .events
                .normal(&self.pod, None, "DeadlineExceeded", message);
        }
    }

    fn until_deadline(&self) -> Duration {
        let deadline = self
            .pod
            .spec()
            .active_deadline_seconds
            .zip(self.last.start_time.as_ref());
        let is_active = self.memory.failed.is_none() && !self.memory.was_final;
        let Some((seconds, start)) = deadline.filter(|_| is_active) else {
            return IDLE;
        };
        let deadline_ms = (seconds.max(0) as u64).saturating_mul(1000);
        let at_ms = kontiki_apimachinery::time::unix_ms(start).saturating_add(deadline_ms);
        Duration::from_millis(at_ms.saturating_sub(self.node.now_ms()))
    }

    /// Sends the status if it has changed.
    fn report(&mut self, terminated: bool) {
        let connected = self
            .instances
            .running_sandbox()
            .is_some_and(|sandbox| self.connected.as_ref() == Some(&sandbox.id));
        let status = status::status(&status::View {
            pod: &self.pod,
            instances: &self.instances,
            memory: &self.memory,
            waiting: &self.waiting,
            termination_messages: &self.termination_messages,
            last: &self.last,
            place: &self.place,
            connected,
            ending: self.ending(),
            now_ms: self.node.now_ms(),
        });
        self.memory.was_final |= matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        if self.memory.was_final || terminated {
            self.node.ledger.release(self.pod.uid());
        }
        let Some(told_uid) = told_uid(&self.node, &self.pod) else {
            // The API does not know this static pod yet.
            self.last = status;
            return;
        };
        self.published &= told_uid == self.told_uid;
        let changed = status != self.last || !self.published;
        let first_and_same = !self.published && self.pod.status.as_ref() == Some(&status);
        self.last = status;
        self.published = true;
        if self.removed || (!terminated && (!changed || first_and_same)) {
            return;
        }
        let status_json = match serde_json::to_vec(&self.last) {
            Ok(json) => Bytes::from(json),
            Err(error) => {
                tracing::error!(%error, "a pod status is not JSON");
                return;
            }
        };
        let update = PodStatusUpdate {
            namespace: self.pod.namespace().to_owned(),
            name: self.pod.name().to_owned(),
            uid: told_uid.clone(),
            status_json,
            terminated,
        };
        match self.last.phase.as_deref() {
            Some("Pending") if !terminated => self.node.outbox.put_passing(update),
            _ => self.node.outbox.put_pod(update),
        }
        self.told_uid = told_uid;
    }

    /// Removes containers that nobody needs any more.
    async fn tidy(&mut self) -> Result<(), RuntimeError> {
        for id in self.instances.superfluous() {
            self.node.runtime.remove(&id).await?;
            for removed in self.instances.0.extract_if(.., |found| found.id == id) {
                self.node.log_links.remove(&id, &removed.labels);
            }
            self.termination_messages.remove(&id);
        }
        Ok(())
    }
}

/// The ids of the containers in a status that satisfy a condition.
fn ids(status: &PodStatus, is_so: impl Fn(&ContainerStatus) -> bool) -> BTreeSet<String> {
    let inits = status.init_container_statuses.iter().flatten();
    let all = inits.chain(status.container_statuses.iter().flatten());
    let ids = all
        .filter(|it| is_so(it))
        .filter_map(|it| it.container_id.as_deref());
    let ids = ids.filter_map(|id| id.strip_prefix("docker://"));
    ids.map(str::to_owned).collect()
}
