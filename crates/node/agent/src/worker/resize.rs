//! Changes the resources of a running pod (upstream `pkg/kubelet/allocation`).
//!
//! If a resize does not fit on the node, the pod keeps its resources, its status contains the reason, and the resize is tried
//! again later.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_runtime::{Error as RuntimeError, Share};

use super::Worker;
use super::instances::Instance as _;
use super::plan::Resize;
use crate::pod::PodExt as _;

/// Pause before room is looked for again.
const DEFERRED_MS: u64 = 10_000;
/// Pause before an engine that refused is asked again.
const FAILED_MS: u64 = 30_000;

impl Worker {
    /// Takes a new version of the pod in.
    pub(super) fn take_pod(&mut self, pod: Arc<Pod>) {
        // What was wrong with one image says nothing of another.
        let image = |pod: &Pod, name: &str| pod.container(name)?.image.clone();
        let (old, failed) = (&self.pod, &mut self.memory.failed_starts);
        failed.retain(|name, _| image(old, name) == image(&pod, name));
        self.wanted = None;
        self.memory.resize = None;
        if self.memory.was_final || same(&self.pod, &pod) {
            self.replace_pod(pod);
            return;
        }
        let Err(lack) = self.node.ledger.resize(&self.node, &pod) else {
            self.replace_pod(pod);
            return;
        };
        let (reason, event, message) = if lack.is_for_ever() {
            let message = format!(
                "Node didn't have enough capacity: {}, requested: {}, capacity: {}",
                lack.name, lack.requested, lack.capacity
            );
            ("Infeasible", "ResizeInfeasible", message)
        } else {
            ("Deferred", "ResizeDeferred", lack.to_string())
        };
        self.node.events.warning(&pod, None, event, &message);
        self.memory.resize = Some(Resize {
            told: ("PodResizePending", reason),
            message,
            retry_ms: self.node.now_ms() + DEFERRED_MS,
        });
        self.replace_pod(Arc::new(with_resources_of(&pod, &self.pod)));
        self.wanted = Some(pod);
    }

    /// Another image or other resources may be what a crashing container needs, so it no longer waits then (upstream
    /// `GetBackoffKey`).
    fn replace_pod(&mut self, pod: Arc<Pod>) {
        let causes = |pod: &Pod, name: &str| {
            let container = pod.container(name)?;
            Some((container.image.clone(), container.resources.clone()))
        };
        let (old, restarts) = (&self.pod, &mut self.memory.restarts);
        restarts.retain(|name, _| causes(old, name) == causes(&pod, name));
        self.pod = pod;
    }

    /// Looks for room again.
    pub(super) fn retry_resize(&mut self) {
        let is_due = |resize: &Resize| resize.retry_ms <= self.node.now_ms();
        if self.memory.resize.as_ref().is_some_and(is_due)
            && let Some(wanted) = self.wanted.take()
        {
            self.take_pod(wanted);
        }
    }

    /// Gives a running container its share.
    pub(super) async fn resize(&mut self, id: &str, share: Share) -> Result<(), RuntimeError> {
        let given = match self.has_room(id, share).await {
            Ok(()) => self.node.runtime.update(id, share).await,
            refused => refused,
        };
        match given {
            Ok(()) => {
                self.memory.resize = None;
                let message = "Pod resize completed";
                self.node
                    .events
                    .normal(&self.pod, None, "ResizeCompleted", message);
            }
            Err(error @ RuntimeError::Unreachable(_)) => return Err(error),
            Err(error) => {
                let message = error.to_string();
                self.node
                    .events
                    .warning(&self.pod, None, "ResizeError", &message);
                self.memory.resize = Some(Resize {
                    told: ("PodResizeInProgress", "Error"),
                    message,
                    retry_ms: self.node.now_ms() + FAILED_MS,
                });
            }
        }
        self.inspect(id).await
    }

    /// Whether what a container uses fits into less memory: the kernel would end it otherwise.
    async fn has_room(&self, id: &str, share: Share) -> Result<(), RuntimeError> {
        let found = self.instances.running().find(|found| found.id == id);
        let had = found.and_then(|found| found.share.memory_bytes);
        let Some((found, limit)) = found.zip(share.memory_bytes) else {
            return Ok(());
        };
        if had.is_some_and(|had| had <= limit) {
            return Ok(());
        }
        let used = self.node.runtime.stats(id).await?.memory_bytes;
        if used < limit.unsigned_abs() {
            return Ok(());
        }
        Err(RuntimeError::Refused(format!(
            "attempting to set container {:?} memory limit ({limit}) below current usage ({used})",
            found.container()
        )))
    }
}

/// The pod as the agent before this one had it: with the resources that its status tells.
pub(super) fn allocated(pod: &Arc<Pod>) -> Arc<Pod> {
    let status = pod.status.as_ref();
    let told = status.map(|status| {
        let mains = status.container_statuses.iter().flatten();
        mains.chain(status.init_container_statuses.iter().flatten())
    });
    let mut told = told
        .into_iter()
        .flatten()
        .filter(|it| it.resources.is_some())
        .peekable();
    if told.peek().is_none() {
        return Arc::clone(pod);
    }
    let mut old = Pod::clone(pod);
    for status in told {
        if let Some(container) = containers(&mut old).find(|it| it.name == status.name) {
            container.resources = status.resources.clone();
        }
    }
    if same(&old, pod) {
        Arc::clone(pod)
    } else {
        Arc::new(old)
    }
}

fn containers(pod: &mut Pod) -> impl Iterator<Item = &mut Container> {
    let spec = pod.spec.iter_mut();
    spec.flat_map(|spec| {
        let inits = spec.init_containers.iter_mut().flatten();
        spec.containers.iter_mut().chain(inits)
    })
}

fn same(a: &Pod, b: &Pod) -> bool {
    let all = |pod: &Pod| {
        let all = pod.spec().containers.iter().chain(pod.inits());
        let resources = all.map(|it| (it.name.clone(), it.resources.clone().unwrap_or_default()));
        resources.collect::<Vec<_>>()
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
