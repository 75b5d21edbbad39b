//! Changes the resources of a running pod (upstream `pkg/kubelet/allocation`).
//!
//! If a resize does not fit on the node, the pod keeps its resources, its status contains the
//! reason, and the resize is tried again later.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_agent_cgroups as cgroups;
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_agent_core::pod::{PodExt as _, runtime_id};
use kontiki_runtime::{ContainerResources, Error as RuntimeError};
use serde::Serialize;

use super::Worker;
use super::history::container_statuses;
use super::plan::{Resize, WorkerState, desired_resources, resources_that_need_restart};
use super::pod_containers::{ContainerExt as _, PodContainers};

const DEFERRED_MS: u64 = 10_000;
/// The pause before retrying a resize that the engine has refused.
const FAILED_MS: u64 = 30_000;

impl Worker {
    /// Accepts a new version of the pod. The pod keeps its old resources if the new resources do
    /// not fit on the node.
    pub(super) fn update_pod(&mut self, pod: Arc<Pod>) {
        // Forget the failed starts of containers whose image has changed, so that the new image is
        // tried at once.
        let image = |pod: &Pod, name: &str| pod.container(name)?.image.clone();
        let old = &self.pod;
        let failed = &mut self.state.failed_starts;
        failed.retain(|name, _| image(old, name) == image(&pod, name));
        self.desired = None;
        let previous = self.state.resize.take();
        if self.state.is_terminal || has_same_resources(&self.pod, &pod) {
            self.deps.admitter.cancel_resize(pod.uid());
            self.replace_pod(pod);
            return;
        }
        let Err(shortfall) = self.deps.admitter.resize(&pod) else {
            self.record_normal(None, "ResizeStarted", &event_message("started", &pod, None));
            self.state.is_resizing = true;
            self.replace_resized_containers(&pod);
            self.replace_pod(pod);
            return;
        };
        let (reason, event, message) = if shortfall.is_infeasible() {
            let message = format!(
                "Node didn't have enough capacity: {}, requested: {}, capacity: {}",
                shortfall.name, shortfall.requested, shortfall.capacity
            );
            ("Infeasible", "ResizeInfeasible", message)
        } else {
            ("Deferred", "ResizeDeferred", shortfall.to_string())
        };
        let condition = ("PodResizePending", reason);
        if previous.is_none_or(|it| it.condition != condition || it.message != message) {
            self.record_warning(None, event, &event_message(reason, &pod, Some(&message)));
        }
        self.state.resize =
            Some(Resize { condition, message, retry_ms: self.now_ms() + DEFERRED_MS });
        self.replace_pod(Arc::new(with_resources_of(&pod, &self.pod)));
        self.desired = Some(pod);
    }

    /// Marks the running containers that must restart for the resize to `new`. The planner cannot
    /// find all of them, because it only sees the resources that the runtime knows, which do not
    /// include memory requests.
    fn replace_resized_containers(&mut self, new: &Pod) {
        for status in container_statuses(&self.last) {
            let (Some(old), Some(new)) =
                (self.pod.container(&status.name), new.container(&status.name))
            else {
                continue;
            };
            let is_changed = |resource| request(old, resource) != request(new, resource);
            // An outdated status may name a container that was already replaced.
            let id = status.container_id.as_deref().and_then(runtime_id);
            let running = self.containers.running().find(|it| Some(it.id.as_str()) == id);
            if let Some(running) = running
                && resources_that_need_restart(new).any(is_changed)
            {
                self.state.replaced.insert(status.name.clone(), running.id.clone());
            }
        }
    }

    /// Records an event once all containers have the resources of an accepted resize.
    pub(super) fn note_completed_resize(&mut self) {
        if self.state.is_resizing
            && !is_resize_in_progress(&self.pod, &self.containers, &self.state)
        {
            self.state.is_resizing = false;
            let message = event_message("completed", &self.pod, None);
            self.record_normal(None, "ResizeCompleted", &message);
        }
    }

    /// Replaces the worker's version of the pod. A changed image or changed resources may fix a
    /// crashing container, so such a change resets the container's back-off (upstream
    /// `GetBackoffKey`).
    fn replace_pod(&mut self, pod: Arc<Pod>) {
        let causes = |pod: &Pod, name: &str| {
            let container = pod.container(name)?;
            Some((container.image.clone(), container.resources.clone()))
        };
        let old = &self.pod;
        let restarts = &mut self.state.restarts;
        restarts.retain(|name, _| causes(old, name) == causes(&pod, name));
        // Downward API volumes show these fields.
        if old.metadata.labels != pod.metadata.labels
            || old.metadata.annotations != pod.metadata.annotations
            || !has_same_resources(old, &pod)
        {
            self.volumes.changed();
        }
        self.state.options = ParsedOptions::parse(&pod);
        self.pod = pod;
    }

    pub(super) fn retry_resize(&mut self) {
        let is_due = |resize: &Resize| resize.retry_ms <= self.now_ms();
        if self.state.resize.as_ref().is_some_and(is_due)
            && let Some(desired) = self.desired.take()
        {
            self.update_pod(desired);
        }
    }

    /// Changes the resources of a running container.
    pub(super) async fn resize(
        &mut self,
        id: &str,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let updated = async {
            self.check_memory_usage(id, resources).await?;
            self.deps
                .cgroups
                .prepare_resize(&self.pod)
                .await
                .map_err(cgroups::Error::into_runtime_error)?;
            self.deps.runtime.update(id, resources).await
        };
        match updated.await {
            Ok(()) => self.state.resize = None,
            Err(error @ RuntimeError::Unreachable(_)) => return Err(error),
            Err(error) => {
                let message = error.to_string();
                let text = event_message("error", &self.pod, Some(&message));
                self.record_warning(None, "ResizeError", &text);
                self.state.resize = Some(Resize {
                    condition: ("PodResizeInProgress", "Error"),
                    message,
                    retry_ms: self.now_ms() + FAILED_MS,
                });
            }
        }
        self.inspect(id).await
    }

    /// Fails if a container uses more memory than its new limit, because the kernel would kill it.
    async fn check_memory_usage(
        &self,
        id: &str,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let found = self.containers.running().find(|found| found.id == id);
        let current_limit = found.and_then(|found| found.resources.memory_bytes);
        let Some((found, limit)) = found.zip(resources.memory_bytes) else {
            return Ok(());
        };
        if current_limit.is_some_and(|current_limit| current_limit <= limit) {
            return Ok(());
        }
        let used = self.deps.runtime.stats(id).await?.memory_bytes;
        if used < limit.unsigned_abs() {
            return Ok(());
        }
        Err(RuntimeError::Refused(format!(
            "attempting to set container {:?} memory limit ({limit}) below current usage ({used})",
            found.container()
        )))
    }
}

/// Whether any container is still waiting for its new resources, in place or through a restart.
pub(super) fn is_resize_in_progress(
    pod: &Pod,
    containers: &PodContainers,
    state: &WorkerState,
) -> bool {
    let is_outdated = |running| desired_resources(pod, running, state).is_some();
    let is_replaced = |name: &String| state.is_replaced(containers, name);
    let awaits_restart = state.is_resizing && state.replaced.keys().any(is_replaced);
    awaits_restart || containers.running().any(is_outdated)
}

/// What the events of a resize say about the pod (upstream `podResourceSummary`).
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    init_containers: Vec<ContainerSummary<'a>>,
    containers: Vec<ContainerSummary<'a>>,
    generation: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct ContainerSummary<'a> {
    name: &'a str,
    resources: ResourceRequirements,
}

impl<'a> From<&'a Container> for ContainerSummary<'a> {
    fn from(container: &'a Container) -> Self {
        Self { name: &container.name, resources: container.resources.clone().unwrap_or_default() }
    }
}

fn event_message(stage: &str, pod: &Pod, error: Option<&str>) -> String {
    let summary = Summary {
        init_containers: pod.init_containers().iter().map(ContainerSummary::from).collect(),
        containers: pod.spec().containers.iter().map(ContainerSummary::from).collect(),
        generation: pod.metadata.generation.unwrap_or(0),
        error,
    };
    let summary = serde_json::to_string(&summary).expect("a summary has only strings as keys");
    format!("Pod resize {stage}: {summary}")
}

fn request<'a>(container: &'a Container, resource: &str) -> Option<&'a Quantity> {
    container.resources.as_ref()?.requests.as_ref()?.get(resource)
}

/// Returns the pod with the resources from its status instead of those from its spec. The status
/// shows what was allocated before the agent restarted.
pub(super) fn allocated(pod: &Arc<Pod>) -> Arc<Pod> {
    let Some(status) = &pod.status else {
        return Arc::clone(pod);
    };
    let statuses = status.container_statuses.iter().chain(&status.init_container_statuses);
    let mut old = Pod::clone(pod);
    for status in statuses.flatten().filter(|it| it.resources.is_some()) {
        if let Some(container) = containers(&mut old).find(|it| it.name == status.name) {
            container.resources = status.resources.clone();
        }
    }
    if has_same_resources(&old, pod) { Arc::clone(pod) } else { Arc::new(old) }
}

fn containers(pod: &mut Pod) -> impl Iterator<Item = &mut Container> {
    let spec = pod.spec.iter_mut();
    spec.flat_map(|spec| {
        let inits = spec.init_containers.iter_mut().flatten();
        spec.containers.iter_mut().chain(inits)
    })
}

fn has_same_resources(a: &Pod, b: &Pod) -> bool {
    let all = |pod: &Pod| {
        let all = pod.spec().containers.iter().chain(pod.init_containers());
        all.map(|it| (it.name.clone(), it.resources.clone().unwrap_or_default()))
            .collect::<Vec<_>>()
    };
    all(a) == all(b)
}

fn with_resources_of(pod: &Pod, other: &Pod) -> Pod {
    let mut pod = pod.clone();
    for container in containers(&mut pod) {
        if let Some(old) = other.container(&container.name) {
            container.resources = old.resources.clone();
        }
    }
    pod
}
