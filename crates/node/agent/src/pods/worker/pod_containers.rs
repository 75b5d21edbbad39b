//! The engine's containers of a pod, by container name and attempt.

use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use kontiki_runtime::{Container, ContainerState, labels};

use crate::pod::{PodExt as _, is_sidecar};

/// Reads Kontiki's labels of a container.
pub trait ContainerExt {
    /// Name within the pod; `POD` for the pause container.
    fn container(&self) -> &str;
    /// 0 for the first start.
    fn attempt(&self) -> u32;
    fn is_pause(&self) -> bool;
    /// `None` until the container has exited.
    fn exit_code(&self) -> Option<i32>;
}

impl ContainerExt for Container {
    fn container(&self) -> &str {
        self.labels
            .get(labels::CONTAINER)
            .map_or("", String::as_str)
    }

    fn attempt(&self) -> u32 {
        self.labels
            .get(labels::ATTEMPT)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0)
    }

    fn is_pause(&self) -> bool {
        self.container() == labels::PAUSE
    }

    fn exit_code(&self) -> Option<i32> {
        match self.state {
            ContainerState::Exited { code, .. } => Some(code),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct PodContainers(pub Vec<Container>);

impl PodContainers {
    /// The latest attempt of a container.
    pub fn newest(&self, name: &str) -> Option<&Container> {
        self.attempts_of(name).max_by_key(|found| found.attempt())
    }

    /// The latest attempt of a container that has exited, other than the one with the id `except`.
    pub fn last_exited(&self, name: &str, except: Option<&str>) -> Option<&Container> {
        self.attempts_of(name)
            .filter(|found| found.exit_code().is_some() && Some(found.id.as_str()) != except)
            .max_by_key(|found| found.attempt())
    }

    fn attempts_of<'a, 'n>(
        &'a self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a Container> + use<'a, 'n> {
        self.0.iter().filter(move |found| found.container() == name)
    }

    pub fn sandbox(&self) -> Option<&Container> {
        self.newest(labels::PAUSE)
    }

    pub fn running_sandbox(&self) -> Option<&Container> {
        self.sandbox().filter(|sandbox| sandbox.state.is_running())
    }

    /// The latest attempt of a container, if it belongs to the running sandbox.
    pub fn current(&self, name: &str) -> Option<&Container> {
        let since = self.running_sandbox()?.created_ms;
        self.newest(name).filter(|found| found.created_ms >= since)
    }

    /// Running containers, except for the pause container.
    pub fn running(&self) -> impl Iterator<Item = &Container> {
        self.0
            .iter()
            .filter(|found| found.state.is_running() && !found.is_pause())
    }

    pub fn next_attempt(&self, name: &str) -> u32 {
        self.newest(name).map_or(0, |newest| newest.attempt() + 1)
    }

    /// Exited containers that can be removed: all but the last two attempts, and all but the latest pause container.
    pub fn removable(&self) -> Vec<String> {
        let newer = |container: &Container| {
            self.attempts_of(container.container())
                .filter(|other| other.attempt() > container.attempt())
                .count()
        };
        self.0
            .iter()
            .filter(|found| {
                found.exit_code().is_some() && newer(found) >= if found.is_pause() { 1 } else { 2 }
            })
            .map(|found| found.id.clone())
            .collect()
    }
}

/// Whether all init containers have succeeded and all sidecars are running.
pub fn initialized(pod: &Pod, containers: &PodContainers) -> bool {
    let started = |spec: &Spec| containers.current(&spec.name).is_some();
    if pod.spec().containers.iter().any(started) {
        return true;
    }
    pod.init_containers().iter().all(|init| {
        let found = containers.newest(&init.name);
        if is_sidecar(init) {
            found.is_some_and(|found| found.state.is_running())
        } else {
            found.and_then(ContainerExt::exit_code) == Some(0)
        }
    })
}
