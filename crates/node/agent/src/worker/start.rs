//! Starts a container: provides what it needs, creates it, and runs its postStart hook.

use std::pin::pin;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Container as Spec;
use kontiki_base::metrics::METRICS;
use kontiki_runtime::{ContainerSpec, Error as RuntimeError, Image, Namespace, labels};

use super::Worker;
use super::instances::Instance as _;
use super::plan::{Condemned, Restarts, Waiting};
use crate::images::{self, NoImage};
use crate::pod::{PodExt as _, container, recursion};
use crate::probes::check;

/// Pause after a start that failed for a reason which may go away (a missing ConfigMap, say).
pub(super) const RETRY_MS: u64 = 5_000;

impl Worker {
    /// Starts a container, unless it is no longer wanted. What prevents a start is noted for the pod's status.
    pub(super) async fn start(&mut self, spec: &Spec, attempt: u32) -> Result<(), RuntimeError> {
        if !self.is_to_start(spec) {
            return Ok(());
        }
        let Some(found) = self.instances.running_sandbox() else {
            return Ok(());
        };
        let runtime = found.labels.get(labels::RUNTIME).cloned();
        let runtime = runtime.unwrap_or_default();
        let sandbox = found.id.clone();
        if self.connected.as_ref() != Some(&sandbox) {
            return Err(RuntimeError::Refused("the pod is not connected yet".into()));
        }
        if !self.prepare_volumes(spec).await {
            return Ok(());
        }
        let Some(image) = self.provide_image(spec, &sandbox).await else {
            return Ok(());
        };
        // Checked each time, because the engine may have been replaced or updated.
        let can_recurse = recursion::is_wanted(spec) && {
            let able = self.node.runtime.info().await?.recursive_read_only;
            able.contains(runtime.as_str())
        };
        let made = container::container(
            &self.node,
            &self.pod,
            spec,
            attempt,
            &sandbox,
            &self.place,
            &image,
            can_recurse,
        );
        let mut made = match made {
            Ok(made) => made,
            Err(message) => {
                self.failed_start(spec, "CreateContainerConfigError", &message);
                return Ok(());
            }
        };
        made.runtime = runtime;
        if made.pid == Namespace::Private
            && let Some(id) = self.debugged(&spec.name)
        {
            made.pid = Namespace::Of(id);
        }
        self.launch(spec, &made).await
    }

    /// The image of a container. `None` if there is none yet, which is noted as a failed start, or if the container should no
    /// longer start in this sandbox.
    async fn provide_image(&mut self, spec: &Spec, sandbox: &str) -> Option<Image> {
        let (node, pod) = (Arc::clone(&self.node), Arc::clone(&self.pod));
        let image = images::ensure(&node, &pod, spec);
        let image = self.meanwhile(spec, image).await?;
        // The sandbox may have ended while the image was pulled.
        self.instances
            .running_sandbox()
            .filter(|now| now.id == sandbox)?;
        image.map_err(|none| self.no_image(spec, none)).ok()
    }

    /// Notes why an image that a container needs is missing.
    pub(super) fn no_image(&mut self, spec: &Spec, none: NoImage) {
        let waiting = Waiting {
            reason: none.reason,
            message: none.message,
        };
        let at_ms = none.retry_ms.unwrap_or(u64::MAX);
        self.memory
            .failed_starts
            .insert(spec.name.clone(), (waiting, at_ms));
    }

    /// Whether a container is still wanted as it was when its start was planned.
    fn is_to_start(&self, spec: &Spec) -> bool {
        let is_other = |now: &Spec| now.image != spec.image;
        let is_over = self.ending() || self.memory.failed.is_some();
        !is_over && !self.pod.container(&spec.name).is_some_and(is_other)
    }

    /// Waits for something that a container needs to start, which may take long. Meanwhile the rest of the pod is looked after.
    /// Returns `None` if the container should no longer start.
    pub(super) async fn meanwhile<T>(
        &mut self,
        spec: &Spec,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mailbox = Arc::clone(&self.mailbox);
        let mut work = pin!(work);
        let mut is_lost = false;
        let done = loop {
            let pause = if is_lost {
                super::RETRY
            } else {
                self.until_deadline().min(self.until_volumes())
            };
            tokio::select! {
                biased;
                done = &mut work => break Some(done),
                () = mailbox.wait() => {}
                () = tokio::time::sleep(pause) => {}
            }
            // If the engine is briefly unavailable, continue waiting.
            let looked = self.refresh(is_lost).await;
            is_lost = looked.is_err();
            if let Err(error) = looked {
                tracing::warn!(%error, pod = %self.full_name(), "the containers of a pod that starts cannot be inspected; trying again");
            }
            self.check_deadline();
            if !self.is_to_start(spec) {
                break None;
            }
            self.keep_volumes().await;
            self.run_probes();
            // Not `report`, because the control plane reassigns the pod's devices when it learns that the pod has ended.
            if let Err(error) = self.report_state().await {
                tracing::warn!(%error, pod = %self.full_name(), "the status of a pod that starts cannot be reported; trying again");
            }
        };
        // The messages processed here may require further steps.
        if is_lost {
            mailbox.relist()
        } else {
            mailbox.poke()
        }
        done
    }

    /// The id of the target container of an ephemeral container, if it runs.
    fn debugged(&self, name: &str) -> Option<String> {
        let target = self.pod.debugged_by(name)?;
        let found = self.instances.newest(target)?;
        found.run.is_running().then(|| found.id.clone())
    }

    async fn launch(&mut self, spec: &Spec, made: &ContainerSpec) -> Result<(), RuntimeError> {
        let name = Some(spec.name.as_str());
        let id = match self.create(made).await {
            Ok(id) => id,
            Err(error @ RuntimeError::Unreachable(_)) => return Err(error),
            Err(error) => {
                self.failed_start(spec, "CreateContainerError", &error.to_string());
                return Ok(());
            }
        };
        let text = format!("Created container: {}", spec.name);
        self.node.events.normal(&self.pod, name, "Created", &text);
        let again = self
            .instances
            .newest(&spec.name)
            .is_some_and(|last| last.exit_code().is_some());
        if again {
            METRICS.agent_container_restarts_total.inc();
            let previous = self.memory.restarts.get(&spec.name).copied();
            let waits = Restarts::after_restart(previous, self.node.now_ms());
            self.memory.restarts.insert(spec.name.clone(), waits);
        }
        match self.node.runtime.start(&id).await {
            Ok(()) => {
                METRICS.agent_containers_started_total.inc();
                let text = format!("Started container {}", spec.name);
                self.node.events.normal(&self.pod, name, "Started", &text);
                self.memory.failed_starts.remove(&spec.name);
                self.inspect(&id).await?;
                self.after_start(spec, &id).await;
                Ok(())
            }
            Err(error @ RuntimeError::Unreachable(_)) => Err(error),
            Err(error) => self.not_started(spec, &id, &error).await,
        }
    }

    /// Handles a container that was created, but cannot run. The engine usually keeps it as exited, which causes restart and
    /// back-off as usual.
    async fn not_started(
        &mut self,
        spec: &Spec,
        id: &str,
        error: &RuntimeError,
    ) -> Result<(), RuntimeError> {
        let text = format!("failed to start container \"{}\": {error}", spec.name);
        self.inspect(id).await?;
        let ended = self.instances.newest(&spec.name);
        if ended.is_some_and(|ended| ended.exit_code().is_none()) {
            self.node.runtime.remove(id).await?;
            self.inspect(id).await?;
        }
        self.failed_start(spec, "RunContainerError", &text);
        Ok(())
    }

    /// Runs the postStart hook. Until it finishes, the container counts as being created; if it fails, the container is
    /// stopped.
    async fn after_start(&mut self, spec: &Spec, id: &str) {
        let lifecycle = spec.lifecycle.as_ref();
        let Some(hook) = lifecycle.and_then(|lifecycle| lifecycle.post_start.as_ref()) else {
            return;
        };
        let waiting = Waiting {
            reason: "ContainerCreating",
            message: String::new(),
        };
        self.waiting.insert(spec.name.clone(), waiting);
        self.memory.hooked = Some(id.to_owned());
        let (node, pod_ip) = (Arc::clone(&self.node), self.place.pod_ip.clone());
        let hook = check::hook(&node, spec, id, &pod_ip, hook);
        let result = self.meanwhile(spec, hook).await;
        self.memory.hooked = None;
        self.waiting.remove(&spec.name);
        if let Some(Err(error)) = result {
            let text = format!("PostStartHook failed: {error}");
            self.node
                .events
                .warning(&self.pod, Some(&spec.name), "FailedPostStartHook", &text);
            let why = Condemned {
                message: "FailedPostStartHook".to_owned(),
                grace_s: None,
            };
            self.memory.condemned.insert(id.to_owned(), why);
        }
    }

    fn failed_start(&mut self, spec: &Spec, reason: &'static str, message: &str) {
        let text = format!("Error: {message}");
        self.node
            .events
            .warning(&self.pod, Some(&spec.name), "Failed", &text);
        let waiting = Waiting {
            reason,
            message: message.to_owned(),
        };
        let at_ms = self.node.now_ms() + RETRY_MS;
        self.memory
            .failed_starts
            .insert(spec.name.clone(), (waiting, at_ms));
    }
}
