//! The record of a pod's containers, by container name and attempt. The record includes exited
//! containers that the engine may no longer have.

use kontiki_runtime::{Capabilities, Container, ContainerState, labels};

/// The exit code that a kubelet reports for a container whose result is unknown.
pub const LOST_CODE: i32 = 137;
/// The message that a kubelet reports for a container whose result is unknown.
pub const LOST_MESSAGE: &str = "The container could not be located when the pod was terminated";

/// Reads Kontiki's labels of a container.
pub trait ContainerExt {
    /// Name within the pod; `POD` for the pause container.
    fn container(&self) -> &str;
    /// The number of this attempt to run the container, which is 0 for the first start.
    fn attempt(&self) -> u32;
    fn is_pause(&self) -> bool;
    /// `None` until the container has exited.
    fn exit_code(&self) -> Option<i32>;
    /// Whether the container has ended with an unknown result.
    fn is_lost(&self) -> bool;
    /// The id of the pause container whose namespaces the container has joined.
    fn sandbox_id(&self) -> Option<&str>;
    /// The image's registry digest if it was pulled, and otherwise its local id.
    fn reported_image_id(&self) -> &str;
}

impl ContainerExt for Container {
    fn container(&self) -> &str {
        self.labels.get(labels::CONTAINER).map_or("", String::as_str)
    }

    fn attempt(&self) -> u32 {
        self.labels.get(labels::ATTEMPT).and_then(|text| text.parse().ok()).unwrap_or(0)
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

    fn is_lost(&self) -> bool {
        matches!(&self.state, ContainerState::Exited { error, .. } if error == LOST_MESSAGE)
    }

    fn sandbox_id(&self) -> Option<&str> {
        self.labels.get(labels::SANDBOX).map(String::as_str)
    }

    fn reported_image_id(&self) -> &str {
        self.labels.get(labels::DIGEST).unwrap_or(&self.image_id)
    }
}

#[derive(Debug, Clone, Default)]
pub struct PodContainers(pub Vec<Container>);

impl PodContainers {
    pub fn get(&self, id: &str) -> Option<&Container> {
        self.0.iter().find(|found| found.id == id)
    }

    /// The latest attempt of a container.
    pub fn newest(&self, name: &str) -> Option<&Container> {
        self.attempts_of(name).max_by_key(|found| found.attempt())
    }

    /// The latest exited attempt of a container, ignoring the attempt whose id is `except`.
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
        self.running_sandbox()?;
        self.in_newest_sandbox(name)
    }

    /// The latest attempt of a container, if it belongs to the latest sandbox.
    pub fn in_newest_sandbox(&self, name: &str) -> Option<&Container> {
        let sandbox = self.sandbox()?.id.as_str();
        self.newest(name).filter(|found| found.sandbox_id() == Some(sandbox))
    }

    /// Whether any attempt of a container has been started.
    pub fn has_run(&self, name: &str) -> bool {
        self.attempts_of(name).any(|found| found.state != ContainerState::Created)
    }

    /// Running containers, except for the pause container.
    pub fn running(&self) -> impl Iterator<Item = &Container> {
        self.0.iter().filter(|found| found.state.is_running() && !found.is_pause())
    }

    pub fn next_attempt(&self, name: &str) -> u32 {
        self.newest(name).map_or(0, |newest| newest.attempt() + 1)
    }

    /// The ids of the exited containers that can be removed. The last two attempts of each
    /// container and the latest sandbox are kept. An older sandbox is also kept as long as the
    /// runtime would remove other containers together with it.
    pub fn removable(&self, runtime: Capabilities) -> Vec<String> {
        let is_needed = |sandbox: &Container| {
            runtime.removes_containers_with_sandbox
                && self.0.iter().any(|it| it.sandbox_id() == Some(sandbox.id.as_str()))
        };
        let newer = |container: &Container| {
            self.attempts_of(container.container())
                .filter(|other| other.attempt() > container.attempt())
                .count()
        };
        self.0
            .iter()
            .filter(|found| found.exit_code().is_some())
            .filter(|found| {
                if found.is_pause() {
                    newer(found) >= 1 && !is_needed(found)
                } else {
                    newer(found) >= 2
                }
            })
            .map(|found| found.id.clone())
            .collect()
    }
}
