//! Creates the volumes of a pod before its sandbox, and updates them when the underlying objects
//! change.
//!
//! The volumes are refreshed when a ConfigMap or Secret changes, when a token is due, and when a
//! restarted agent adopts running containers.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Container as Spec;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_devices as devices;
use kontiki_agent_volumes::VolumeError;

use super::plan::Waiting;
use super::start::RETRY_MS;
use super::{RESYNC_PERIOD, Worker};

/// The interval at which drivers update volumes whose content changes (`requiresRepublish`), and at
/// which trust bundles and certificates are checked.
const REPUBLISH_MS: u64 = 90_000;
/// The first pause before the volumes for a sandbox are prepared again after a failure. It doubles
/// up to [`RETRY_MS`].
const FIRST_PAUSE_MS: u64 = 500;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("MountVolume.SetUp failed for {0}")]
    Mount(#[from] VolumeError),
    #[error("MountVolume.SetUp failed for the pod is terminating")]
    MountCancelled,
    #[error("Failed to prepare dynamic resources: {0}")]
    Devices(#[from] devices::Error),
    #[error("Failed to prepare dynamic resources: the pod is terminating")]
    DevicesCancelled,
}

#[derive(Debug, Default)]
pub(super) struct Volumes {
    is_ready: bool,
    /// When to refresh the volumes, on the monotonic clock.
    due_ms: Option<u64>,
    /// When to renew a token, in Unix milliseconds, because tokens expire by the wall clock.
    renewal_ms: Option<u64>,
    /// The last pause after a failure to prepare the volumes for a sandbox.
    pause_ms: u64,
}

impl Volumes {
    /// Schedules an immediate refresh.
    pub(super) fn changed(&mut self) {
        self.due_ms = Some(0);
    }
}

impl Worker {
    /// Prepares the volumes before the sandbox, so that a pod holds no address while it waits for
    /// them. Returns whether they are ready.
    pub(super) async fn prepare_volumes_for_sandbox(&mut self) -> bool {
        if self.volumes.is_ready {
            return true;
        }
        let pod = Arc::clone(&self.pod);
        let Some(first) = pod.spec().containers.first() else {
            return true;
        };
        self.volumes.pause_ms = (self.volumes.pause_ms * 2).clamp(FIRST_PAUSE_MS, RETRY_MS);
        self.mount_volumes(first, self.volumes.pause_ms).await
    }

    /// Prepares the volumes before a container starts. Returns whether they are ready.
    pub(super) async fn prepare_volumes(&mut self, spec: &Spec) -> bool {
        // An ephemeral (debugging) container may be the first container to mount a volume.
        let is_debugging = self.pod.container(&spec.name).is_none();
        if self.volumes.is_ready && !is_debugging {
            return self.mount_image_volumes(spec).await;
        }
        // Do not try again at once if the attempt for another container has just failed.
        if !self.awaits_volumes() && self.mount_volumes(spec, RETRY_MS).await {
            return self.mount_image_volumes(spec).await;
        }
        if self.awaits_volumes() {
            self.wait_for_volumes(spec);
        }
        false
    }

    fn awaits_volumes(&self) -> bool {
        self.now_ms() < self.state.volumes_retry_ms
    }

    /// Mounts the pod's volumes, and returns whether they are ready. Returns `false` if the
    /// container should no longer start, or after a failure. A failure records an event, and delays
    /// the next attempt by `pause_ms`.
    async fn mount_volumes(&mut self, spec: &Spec, pause_ms: u64) -> bool {
        let started = tokio::time::Instant::now();
        let prepared = match self.mount_nfs_volumes(spec).await {
            None => return false,
            Some(Err(error)) => Err(error.into()),
            Some(Ok(())) if self.volumes.is_ready => self.write_volumes().await,
            Some(Ok(())) => self.prepare_pod().await,
        };
        let has_failed = matches!(prepared, Err(Error::Mount(_)));
        crate::metrics::volumes_mounted(started.elapsed(), !has_failed);
        if let Err(error) = prepared {
            let reason = match error {
                Error::Mount(_) | Error::MountCancelled => "FailedMount",
                Error::Devices(_) | Error::DevicesCancelled => "FailedPrepareDynamicResources",
            };
            self.record_warning(None, reason, &error.to_string());
            self.state.volumes_retry_ms = self.now_ms() + pause_ms;
            // Fail the pod, so that its controller creates a new pod, which is scheduled to another
            // node.
            if matches!(&error, Error::Mount(error) if error.is_attach_limit_exceeded())
                && self.containers.0.is_empty()
            {
                let message = format!(
                    "Pod was rejected: Node has reached its volume attachment limit: {error}"
                );
                self.state.failed = Some(("VolumeAttachmentLimitExceeded".to_owned(), message));
            }
            return false;
        }
        self.volumes.is_ready = true;
        true
    }

    fn wait_for_volumes(&mut self, spec: &Spec) {
        let waiting = Waiting { reason: "ContainerCreating", message: String::new() };
        self.state.delay_start(spec, waiting, self.state.volumes_retry_ms);
    }

    /// Mounts the NFS volumes of the pod. That takes minutes if a server is unreachable, so the
    /// rest of the pod is reconciled meanwhile. Returns `None` if the container should no longer
    /// start.
    async fn mount_nfs_volumes(&mut self, spec: &Spec) -> Option<Result<(), VolumeError>> {
        let deps = Arc::clone(&self.deps);
        let pod = Arc::clone(&self.pod);
        match deps.environment.mount_nfs_volumes(&pod) {
            Some(mounted) => self.while_reconciling(spec, mounted).await,
            None => Some(Ok(())),
        }
    }

    /// Mounts the image volumes of a container. A missing image is reported in the same way as a
    /// missing container image. It does not block the containers that do not mount it.
    async fn mount_image_volumes(&mut self, spec: &Spec) -> bool {
        let deps = Arc::clone(&self.deps);
        let pod = Arc::clone(&self.pod);
        let Some(mounted) = deps.environment.mount_image_volumes(&pod, spec) else {
            return true;
        };
        let Some(mounted) = self.while_reconciling(spec, mounted).await else {
            return false;
        };
        mounted.map_err(|error| self.wait_for_image(spec, error)).is_ok()
    }

    /// Prepares devices and volumes before the pod's first container.
    async fn prepare_pod(&mut self) -> Result<(), Error> {
        tokio::select! {
            biased;
            prepared = self.deps.environment.prepare_devices(&self.pod) => prepared?,
            () = self.mailbox.wait_for_end() => return Err(Error::DevicesCancelled),
        }
        self.write_volumes().await?;
        Ok(self.deps.environment.apply_fs_group(&self.pod).await?)
    }

    /// Updates ConfigMaps, Secrets and tokens in the volumes of running containers.
    pub(super) async fn refresh_volumes(&mut self) {
        // Running containers already have their volumes, which may date from before the agent
        // restarted.
        if !self.volumes.is_ready && self.containers.running().next().is_some() {
            self.volumes.is_ready = true;
            self.volumes.changed();
        }
        if self.deps.volumes.tokens.has_token_from_future(&self.pod, self.unix_ms()) {
            self.volumes.changed();
        }
        if self.until_volumes().is_zero()
            && let Err(error) = self.write_volumes().await
        {
            tracing::debug!(%error, "failed to refresh volumes");
        }
    }

    pub(super) fn until_volumes(&self) -> Duration {
        if !self.volumes.is_ready || self.state.is_terminal {
            return RESYNC_PERIOD;
        }
        let until = |at_ms: Option<u64>, now_ms: u64| {
            at_ms.map_or(RESYNC_PERIOD, |at_ms| Duration::from_millis(at_ms.saturating_sub(now_ms)))
        };
        until(self.volumes.due_ms, self.now_ms())
            .min(until(self.volumes.renewal_ms, self.unix_ms()))
    }

    async fn write_volumes(&mut self) -> Result<(), Error> {
        self.volumes.due_ms = None;
        self.volumes.renewal_ms = None;
        let environment = &self.deps.environment;
        let mailbox = &self.mailbox;
        let fetched = tokio::select! {
            biased;
            fetched = environment.fetch_volumes(&self.pod) => fetched.map_err(Error::Mount),
            // An unresponsive server must not block the pod's termination.
            () = mailbox.wait_for_end() => Err(Error::MountCancelled),
        };
        // Write the agent's own files even if a driver failed, because tokens expire.
        let written =
            environment.write_volumes(&self.pod, &self.addresses, &self.state.options).await;
        let written = fetched.and_then(|changes| Ok(written.map(|()| changes)?));
        let now_ms = self.now_ms();
        let renewal = self.deps.volumes.tokens.renew_at_ms(&self.pod);
        self.volumes.renewal_ms = if written.is_ok() { renewal } else { None };
        self.volumes.due_ms = match &written {
            Ok(true) => Some(now_ms + REPUBLISH_MS),
            Ok(false) => None,
            Err(_) => Some(now_ms + RETRY_MS),
        };
        written.map(drop)
    }
}
