//! Keeps the worker's record of its pod: restores it, checks it against the engine, and saves it as
//! a checkpoint.

use std::collections::BTreeSet;

use kontiki_agent_core::files::PathError;
use kontiki_agent_core::pod::{PodExt as _, is_static};
use kontiki_apimachinery::time;
use kontiki_io::atomic_file::Durability;
use kontiki_runtime::{Container, ContainerState, Error as RuntimeError};

use super::checkpoint::{Checkpoint, Failure};
use super::history::Observation;
use super::leftovers::is_unconfirmed_exit;
use super::pod_containers::ContainerExt as _;
use super::{DEADLINE_EXCEEDED, Worker};

/// How the recorded containers relate to the engine's containers and to the checkpoint on disk.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// The ids of the recorded containers that the engine is known to have.
    existing: BTreeSet<String>,
    /// Whether the engine's containers have been listed since the worker started.
    is_listed: bool,
    saved: Option<Checkpoint>,
    /// Whether the last write has failed. Consecutive failures are logged only once.
    is_failing: bool,
}

impl Worker {
    /// Restores the record from the checkpoint and from the pod's status, either of which may be
    /// ahead of the other.
    pub(super) fn restore(&mut self) {
        if let Some(saved) = self.deps.checkpoints.load(self.pod.uid()) {
            self.containers = saved.containers();
            self.termination_messages = saved.termination_messages();
            self.state.runs = saved.runs.clone();
            self.state.replaced = saved.replaced.clone();
            if self.last.start_time.is_none() {
                self.last.start_time = saved.start_ms.map(time::time);
            }
            if let Some(failure) = saved.failure.clone() {
                self.state.failed = Some((failure.reason, failure.message));
                self.state.is_rejected |= failure.is_rejection;
                self.state.eviction_grace_s = failure.eviction_grace_s;
            }
            self.record.saved = Some(saved);
        }
        self.containers.merge_status(&self.last);
    }

    /// Compares the record with all containers that the engine has for the pod.
    pub(super) async fn relist(&mut self) -> Result<(), RuntimeError> {
        let selector = self.deps.node.pod_label_selector(self.pod.uid());
        let mut listed = self.deps.runtime.list(selector).await?;
        let recorded = self.containers.0.iter().map(|it| it.id.clone());
        let missing: Vec<String> =
            recorded.filter(|id| listed.iter().all(|summary| summary.id != *id)).collect();
        for id in &missing {
            self.vanished(id).await?;
        }
        // Recorded containers are inspected first, so that a copy with the same labels cannot
        // replace one.
        listed.sort_by_key(|summary| self.containers.get(&summary.id).is_none());
        for summary in listed {
            // An exited container only changes if somebody starts it.
            let is_settled = !summary.running
                && self.record.existing.contains(&summary.id)
                && self.has_exited(&summary.id);
            if !is_settled {
                self.inspect(&summary.id).await?;
            }
        }
        for id in self.containers.superseded() {
            self.kill_stray(&id).await?;
            self.lose(&id);
        }
        if !std::mem::replace(&mut self.record.is_listed, true) {
            self.lose_interrupted_starts();
            self.release_unused_address();
        }
        Ok(())
    }

    fn lose_interrupted_starts(&mut self) {
        let saved = self.record.saved.iter();
        let interrupted: Vec<String> = saved
            .flat_map(Checkpoint::interrupted_starts)
            .filter(|id| self.is_created(id))
            .map(str::to_owned)
            .collect();
        interrupted.iter().for_each(|id| self.lose(id));
    }

    /// Compares the record with one container of the engine.
    pub(super) async fn inspect(&mut self, id: &str) -> Result<(), RuntimeError> {
        let found = match self.deps.runtime.inspect(id).await {
            Ok(found) => found,
            Err(RuntimeError::NotFound(_)) => return self.vanished(id).await,
            Err(error) => return Err(error),
        };
        if is_unconfirmed_exit(&found.state) && !self.has_exited(id) {
            self.kill_leftovers(id).await?;
        }
        self.accept_new_run(&found);
        let had_exited = self.has_exited(id);
        let unix_ms = self.unix_ms();
        let existing = &self.record.existing;
        let observation = self.containers.observe(found, existing, unix_ms);
        let Some(found) = self.containers.get(id).cloned() else {
            return Ok(());
        };
        self.record.existing.insert(found.id.clone());
        self.deps.log_links.add(&found, self.state.runtime);
        self.deps.cgroups.observe(&self.pod, &found);
        if !found.state.is_running() {
            self.forget(id);
        }
        if found.exit_code().is_some() {
            if !had_exited {
                self.note_exit(&found);
            }
            if !found.is_lost() && !self.termination_messages.contains_key(id) {
                let message = self.read_termination_message(&found).await;
                self.termination_messages.insert(id.to_owned(), message);
            }
        }
        if observation == Observation::Stray {
            self.kill_stray(id).await?;
        }
        Ok(())
    }

    pub(super) fn engine_has(&self, id: &str) -> bool {
        self.record.existing.contains(id)
    }

    fn has_exited(&self, id: &str) -> bool {
        let found = self.containers.get(id);
        found.is_some_and(|found| found.exit_code().is_some())
    }

    fn is_sandbox(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(|found| found.is_pause())
    }

    pub(super) fn is_created(&self, id: &str) -> bool {
        let found = self.containers.get(id);
        found.is_some_and(|found| found.state == ContainerState::Created)
    }

    /// Notes when a container has exited, for its back-off.
    fn note_exit(&mut self, container: &Container) {
        let name = container.container().to_owned();
        let now_ms = self.now_ms();
        self.state.exited_ms.insert(name, now_ms);
    }

    /// Handles a container that the engine no longer has.
    async fn vanished(&mut self, id: &str) -> Result<(), RuntimeError> {
        if self.containers.get(id).is_some() && !self.has_exited(id) {
            self.kill_leftovers(id).await?;
        }
        if self.record.existing.remove(id)
            && let Some(found) = self.containers.get(id)
        {
            self.deps.log_links.remove(id, &found.labels);
        }
        self.lose(id);
        Ok(())
    }

    /// Ends an attempt with an unknown result, unless the attempt already has a result.
    fn lose(&mut self, id: &str) {
        self.forget(id);
        if !self.has_exited(id)
            && let Some(found) = self.containers.get(id).cloned()
        {
            self.note_exit(&found);
            self.containers.lose(id, self.unix_ms());
        }
    }

    /// Kills a container that runs although its attempt is over. The container gets no grace
    /// period, because a newer attempt may already be running, or because the container must run
    /// only once.
    async fn kill_stray(&self, id: &str) -> Result<(), RuntimeError> {
        let found = self.containers.get(id).filter(|found| !found.is_pause());
        let name = found.map(|found| found.container());
        let subject = name.map_or("the sandbox".to_owned(), |name| format!("container {name}"));
        let message = format!(
            "Stopping {subject}: it had already ended, but was then started outside Kontiki"
        );
        self.record_warning(name, "Killing", &message);
        let runtime = &self.deps.runtime;
        let killed = if self.is_sandbox(id) {
            runtime.stop_sandbox(id)
        } else {
            runtime.kill(id, "SIGKILL")
        };
        match killed.await {
            Err(error @ RuntimeError::Unreachable(_)) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, container = id, "failed to kill a container that was started outside Kontiki; retrying");
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// Removes a container from the engine and from the record: one that never ran, or whose result
    /// is no longer reported.
    pub(super) async fn discard(&mut self, id: &str) -> Result<(), RuntimeError> {
        if self.is_sandbox(id) {
            self.deps.runtime.stop_sandbox(id).await?;
        }
        self.deps.runtime.remove(id).await?;
        for removed in self.containers.0.extract_if(.., |found| found.id == id) {
            self.deps.log_links.remove(id, &removed.labels);
        }
        self.record.existing.remove(id);
        self.termination_messages.remove(id);
        Ok(())
    }

    /// Saves the record if it has changed. A failure is only logged; otherwise a full disk would
    /// prevent the eviction that frees space.
    pub(super) async fn save(&mut self) {
        let saved = self.try_save().await;
        let was_failing = std::mem::replace(&mut self.record.is_failing, saved.is_err());
        if let Err(error) = saved
            && !was_failing
        {
            tracing::warn!(%error, pod = %self.full_name(), "failed to write a pod's checkpoint; retrying");
        }
    }

    pub(super) async fn try_save(&mut self) -> Result<(), PathError> {
        if self.removed || self.state.keeps_status {
            return Ok(());
        }
        let Some(path) = self.deps.checkpoints.path(self.pod.uid()) else {
            return Ok(());
        };
        let start_ms = self.last.start_time.as_ref().map(time::unix_ms);
        let containers = &self.containers;
        let messages = &self.termination_messages;
        let mut current = Checkpoint::new(containers, messages, start_ms, self.lasting_failure());
        current.runs = self.state.runs.clone();
        current.replaced = self.state.replaced.clone();
        let is_saved = match &self.record.saved {
            Some(saved) => *saved == current,
            None => current.is_empty(),
        };
        if !is_saved {
            current.save(path, self.durability()).await?;
            self.record.saved = Some(current);
        }
        Ok(())
    }

    /// The pod's failure, if it must survive a restart of the agent. No controller replaces a
    /// static pod that was rejected or ended by a shutdown, so the restarted agent runs such a pod
    /// again.
    fn lasting_failure(&self) -> Option<Failure> {
        let (reason, message) = self.state.failed.clone()?;
        (!is_static(&self.pod) || reason == DEADLINE_EXCEEDED).then_some(Failure {
            reason,
            message,
            is_rejection: self.state.is_rejected,
            eviction_grace_s: self.state.eviction_grace_s,
        })
    }

    /// Checkpoints need not be synced for a pod that restarts all of its containers anyway.
    fn durability(&self) -> Durability {
        let spec = self.pod.spec();
        let containers = self.pod.init_containers().iter().chain(&spec.containers);
        let own_policies = containers.filter_map(|it| it.restart_policy.as_deref());
        let mut policies = own_policies.chain([self.pod.restart_policy()]);
        let has_ephemeral = spec.ephemeral_containers.iter().flatten().next().is_some();
        if self.state.failed.is_none() && !has_ephemeral && policies.all(|it| it == "Always") {
            Durability::Unsynced
        } else {
            Durability::SyncFileAndDirectory
        }
    }
}
