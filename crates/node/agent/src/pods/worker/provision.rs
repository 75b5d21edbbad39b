//! Provides a pod with its cgroup, and with the devices of device plugins.

use std::time::Duration;

use kontiki_agent_cgroups as cgroups;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::{ContainerSpec, Error as RuntimeError, labels};

use super::Worker;
use super::plan::{desired_resources, is_finished};
use crate::pods::admission::{Rejection, is_new};

/// Pause while a pod waits for its devices.
const DEVICES_RETRY: Duration = Duration::from_secs(2);
/// The first major version of Docker that passes annotations to the OCI runtime.
const ANNOTATIONS_SINCE: u32 = 24;

impl Worker {
    /// Keeps the pod's cgroup up to date, and allocates its devices. Returns how long to wait if
    /// the pod cannot start yet.
    pub(super) async fn provision(&mut self) -> Option<Duration> {
        let is_running = self.containers.running().next().is_some();
        if self.state.is_terminal {
            self.deps.cgroups.release(self.pod.uid());
            return None;
        }
        let is_resizing = |found| desired_resources(&self.pod, found, &self.state).is_some();
        let may_lower = !self.containers.running().any(is_resizing);
        self.deps.cgroups.update(&self.pod, may_lower);
        if is_running || is_finished(&self.pod, &self.containers, &self.state) {
            return None;
        }
        let error = tokio::select! {
            biased;
            allocated = self.deps.device_plugins.allocate(&self.pod) => allocated.err()?,
            () = self.mailbox.wait_for_end() => return Some(Duration::ZERO),
        };
        // A pod that has run before is not rejected, because its devices may only be missing since
        // a reboot.
        if error.is_temporary() || !is_new(&self.pod) {
            let message = format!("Failed to allocate devices; retrying: {error}");
            self.record_warning(None, "FailedAllocateDevices", &message);
            return Some(DEVICES_RETRY);
        }
        self.reject(Rejection {
            reason: "UnexpectedAdmissionError".to_owned(),
            message: format!("Allocate failed due to {error}, which is unexpected"),
        });
        None
    }

    /// Prepares the machine for a container that is about to be created. Returns the container with
    /// its cgroup.
    pub(super) async fn provision_container(
        &self,
        spec: &ContainerSpec,
    ) -> Result<ContainerSpec, RuntimeError> {
        let deps = &self.deps;
        let mut spec = spec.clone();
        spec.cgroup_parent =
            deps.cgroups.parent(&self.pod).await.map_err(cgroups::Error::into_runtime_error)?;
        let name = spec.labels.get(labels::CONTAINER).map_or("", String::as_str);
        deps.environment.prepare_container(&self.pod, name, &mut spec.mounts).await?;
        if !spec.annotations.is_empty() {
            self.warn_of_ignored_annotations(name).await?;
        }
        Ok(spec)
    }

    async fn warn_of_ignored_annotations(&self, container: &str) -> Result<(), RuntimeError> {
        let version = self.deps.runtime.info().await?.version;
        let major =
            version.strip_prefix("docker://").and_then(|it| it.split('.').next()?.parse().ok());
        if major.is_some_and(|major: u32| major < ANNOTATIONS_SINCE) {
            let message = format!(
                "The annotations of a device plugin are ignored by {version}. Please upgrade to \
                 Docker {ANNOTATIONS_SINCE} or newer."
            );
            self.record_warning(Some(container), "AnnotationsIgnored", &message);
        }
        Ok(())
    }
}
