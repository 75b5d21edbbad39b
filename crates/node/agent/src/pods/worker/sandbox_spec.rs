//! Builds the spec of a pod's sandbox, and asks the runtime to start and stop the sandbox.
//!
//! Every sandbox is stopped through the runtime, even if its process has already ended, because a
//! CRI runtime only releases the sandbox's network at that point.

use kontiki_agent_cgroups as cgroups;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::{Error as RuntimeError, IdRange, SandboxSpec};

use super::Worker;
use crate::containers::{spec, user_namespaces};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "{0} does not support user namespaces of pods. To run the pod without a user namespace, \
         remove `hostUsers: false`."
    )]
    NoUserNamespaces(String),
    #[error("failed to allocate the ids of the pod's user namespace: {0}")]
    Ids(#[from] user_namespaces::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

impl Worker {
    /// Prepares the pod's cgroup and user namespace, and returns its sandbox. `handler` is the OCI
    /// runtime; empty for the default one.
    pub(super) async fn sandbox_spec(
        &self,
        attempt: u32,
        hostname: &str,
        handler: &str,
    ) -> Result<SandboxSpec, Error> {
        let deps = &self.deps;
        let pod = &self.pod;
        let mut spec = spec::sandbox(&deps.node, pod, attempt, &self.addresses, hostname, handler);
        if pod.spec().host_users == Some(false) {
            spec.user_namespace = Some(self.user_namespace(handler).await?);
        }
        deps.cgroups.place(pod, &mut spec).await.map_err(cgroups::Error::into_runtime_error)?;
        Ok(spec)
    }

    async fn user_namespace(&self, handler: &str) -> Result<IdRange, Error> {
        let node = &self.deps.node;
        // Checked each time, because the runtime may have been replaced or updated.
        let supported = self.deps.runtime.info().await?.user_namespaces;
        if supported.contains(handler) {
            return Ok(user_namespaces::allocate(node, self.pod.uid())?);
        }
        Err(Error::NoUserNamespaces(match handler {
            "" => "the runtime".to_owned(),
            _ => format!("the runtime handler {handler:?}"),
        }))
    }

    /// Starts a sandbox, and returns its id. If an earlier call has succeeded without the agent
    /// learning of it, returns that call's sandbox.
    pub(super) async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<String, RuntimeError> {
        let runtime = &self.deps.runtime;
        let found = match runtime.run_sandbox(spec).await {
            Err(RuntimeError::Conflict(_)) => runtime.inspect(&spec.name).await?,
            other => return other,
        };
        if self.owns(&found) && found.state.is_running() {
            return Ok(found.id);
        }
        runtime.stop_sandbox(&found.id).await?;
        runtime.remove(&found.id).await?;
        runtime.run_sandbox(spec).await
    }

    pub(super) async fn stop_sandbox(&mut self, id: &str) -> Result<(), RuntimeError> {
        if let Err(error) = self.deps.runtime.stop_sandbox(id).await {
            let message = format!("Failed to stop the pod's sandbox; retrying: {error}");
            self.record_warning(None, "FailedKillPod", &message);
            return Err(error);
        }
        self.stopped_sandbox = Some(id.to_owned());
        Ok(())
    }

    /// Stops the latest sandbox if it has ended by itself. That waits until no container runs,
    /// because the runtime would kill them without their grace period.
    pub(super) async fn stop_ended_sandbox(&mut self) -> Result<(), RuntimeError> {
        let ended = self.containers.sandbox().filter(|it| !it.state.is_running());
        let Some(id) = ended.map(|it| it.id.clone()) else {
            return Ok(());
        };
        if self.stopped_sandbox.as_ref() == Some(&id) || self.containers.running().next().is_some()
        {
            return Ok(());
        }
        self.stop_sandbox(&id).await
    }
}
