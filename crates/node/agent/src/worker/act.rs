//! Executes the steps of a plan.

use kontiki_base::trace;
use kontiki_runtime::{ContainerSpec, Error as RuntimeError, Run, labels};

use super::Worker;
use super::plan::Step;
use crate::pod::PodExt as _;

impl Worker {
    /// Executes the steps of a plan. Until the pod runs, they belong to the trace of the request that created it.
    pub(super) async fn carry_out(&mut self, steps: Vec<Step>) -> Result<(), RuntimeError> {
        let annotations = self.pod.metadata.annotations.as_ref();
        let context = annotations.and_then(|all| all.get(trace::ANNOTATION));
        let context = context.filter(|_| !steps.is_empty());
        let context = context.filter(|_| self.last.phase.as_deref() == Some("Pending"));
        let (context, about) = (context.cloned(), self.full_name());
        let acting = async {
            for step in steps {
                self.act(step).await?;
            }
            Ok(())
        };
        trace::follow(context.as_deref(), "pod steps", || about, acting).await
    }

    /// Carries out one step.
    async fn act(&mut self, step: Step) -> Result<(), RuntimeError> {
        match step {
            Step::NewSandbox { attempt } => {
                if attempt > 0 {
                    let text = "Pod sandbox changed, it will be killed and re-created.";
                    let events = &self.node.events;
                    events.normal(&self.pod, None, "SandboxChanged", text);
                }
                self.create_sandbox(attempt).await
            }
            Step::Start { name, attempt } => match self.pod.any_container(&name) {
                Some(spec) => self.start(&spec, attempt).await,
                None => Ok(()),
            },
            Step::End { id, why } => {
                let grace_s = why.grace_s.unwrap_or_else(|| self.pod.grace_seconds());
                self.end_container(&id, grace_s, &why.message);
                Ok(())
            }
            Step::Resize { id, share } => self.resize(&id, share).await,
            Step::EndSandbox { id } => {
                self.node.runtime.kill(&id, "SIGKILL").await?;
                self.node.network.release(self.pod.uid());
                self.connected = None;
                self.inspect(&id).await
            }
        }
    }

    /// Creates a container. If one with this name exists, which an earlier agent has created for the same pod, uses that one.
    pub(super) async fn create(&self, spec: &ContainerSpec) -> Result<String, RuntimeError> {
        match self.node.runtime.create(spec).await {
            Err(RuntimeError::Conflict(_)) => {
                let found = self.node.runtime.inspect(&spec.name).await?;
                let ours = found.labels.get(labels::POD_UID) == spec.labels.get(labels::POD_UID);
                if ours && found.run == Run::Created {
                    return Ok(found.id);
                }
                self.node.runtime.remove(&found.id).await?;
                self.node.runtime.create(spec).await
            }
            other => other,
        }
    }
}
