//! Executes the steps that `plan` has computed for a pod, such as creating its sandbox or starting
//! a container.

use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::trace;
use kontiki_runtime::{Container, ContainerSpec, Error as RuntimeError, labels};

use super::Worker;
use super::plan::Step;

impl Worker {
    /// Executes the steps of a plan. While the pod is pending, the steps are part of the trace of
    /// the request that created the pod.
    pub(super) async fn execute(&mut self, steps: Vec<Step>) -> Result<(), RuntimeError> {
        let is_pending = self.last.phase.as_deref() == Some(PodPhase::Pending.as_str());
        let context = if is_pending && !steps.is_empty() {
            annotation(&self.pod.metadata, trace::ANNOTATION).map(str::to_owned)
        } else {
            None
        };
        let about = self.full_name();
        let acting = async {
            for (idx, step) in steps.into_iter().enumerate() {
                // Yield between steps: a start that fails may never await anything, and a pod can
                // have hundreds of starts.
                if idx > 0 {
                    tokio::task::yield_now().await;
                }
                self.execute_step(step).await?;
            }
            Ok(())
        };
        trace::remote_child_span(context.as_deref(), "pod steps", || about, acting).await
    }

    async fn execute_step(&mut self, step: Step) -> Result<(), RuntimeError> {
        match step {
            Step::CreateSandbox { attempt } => {
                if !self.prepare_volumes_for_sandbox().await {
                    return Ok(());
                }
                if attempt > 0 && !self.awaits_network() {
                    let text = "Pod sandbox changed, it will be killed and re-created.";
                    self.deps.events.normal(&self.pod, None, "SandboxChanged", text);
                }
                self.create_sandbox(attempt).await
            }
            Step::Start { name, attempt } => match self.pod.any_container(&name) {
                Some(spec) => self.start(&spec, attempt).await,
                None => Ok(()),
            },
            Step::Stop { id, reason } => {
                let grace_s = reason.grace_s.unwrap_or_else(|| self.pod.grace_seconds());
                self.stop_container(&id, grace_s, &reason.message);
                Ok(())
            }
            Step::Replace { name, id, message } => {
                // Save the checkpoint before stopping the container. Otherwise the next agent could
                // mistake this exit for the container's final result.
                self.state.replaced.insert(name, id.clone());
                self.save().await;
                self.stop_container(&id, self.pod.grace_seconds(), &message);
                Ok(())
            }
            Step::Resize { id, resources } => self.resize(&id, resources).await,
            Step::StopSandbox { id } => {
                self.stop_sandbox(&id).await?;
                self.deps.network.pod_network.release(self.pod.uid());
                self.connected = None;
                self.inspect(&id).await
            }
        }
    }

    /// Creates a container. If an earlier agent has already created it, returns the id of the
    /// existing container, whatever its state.
    pub(super) async fn create(&self, spec: &ContainerSpec) -> Result<String, RuntimeError> {
        let spec = &self.provision_container(spec).await?;
        match self.deps.runtime.create(spec).await {
            Err(RuntimeError::Conflict(_)) => {
                let found = self.deps.runtime.inspect(&spec.name).await?;
                if self.owns(&found) {
                    return Ok(found.id);
                }
                self.deps.runtime.remove(&found.id).await?;
                self.deps.runtime.create(spec).await
            }
            other => other,
        }
    }

    pub(super) fn owns(&self, container: &Container) -> bool {
        container.labels.get(labels::POD_UID).is_some_and(|uid| uid == self.pod.uid())
    }
}
