//! Creates the volumes of a pod before its first container, and updates them when the underlying objects change.
//!
//! A change of a ConfigMap or Secret, a token that is due, and an agent that finds containers of its predecessor are one
//! and the same: the files are to be looked at again.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Container as Spec;

use super::plan::Waiting;
use super::start::RETRY_MS;
use super::{IDLE, Worker};
use crate::pod::{PodExt as _, image_volume, nfs, ownership, volumes};
use crate::{csi, devices};

/// The interval at which drivers update volumes whose content changes (`requiresRepublish`).
const REPUBLISH_MS: u64 = 90_000;

/// What a worker knows of its pod's volumes.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    is_ready: bool,
    /// When to look at them again, in Unix milliseconds.
    due_ms: Option<u64>,
}

impl Volumes {
    /// Something that they show changed.
    pub(super) fn changed(&mut self) {
        self.due_ms = Some(0);
    }
}

impl Worker {
    /// Volumes before a container; false, with an event, when something is missing yet.
    pub(super) async fn prepare_volumes(&mut self, spec: &Spec) -> bool {
        // A debugging container may be the first to mount a volume.
        let is_debugging = self.pod.container(&spec.name).is_none();
        let prepared = if self.volumes.is_ready && !is_debugging {
            Ok(())
        } else {
            match self.mount_shares(spec).await {
                None => return false,
                Some(Err(error)) => Err(not_mounted(error)),
                Some(Ok(())) if self.volumes.is_ready => {
                    self.write_volumes().await.map_err(not_mounted)
                }
                Some(Ok(())) => self.prepare_pod().await,
            }
        };
        if let Err((reason, text)) = prepared {
            self.node.events.warning(&self.pod, None, reason, &text);
            let waiting = Waiting {
                reason: "ContainerCreating",
                message: String::new(),
            };
            let at_ms = self.node.now_ms() + RETRY_MS;
            self.memory
                .failed_starts
                .insert(spec.name.clone(), (waiting, at_ms));
            return false;
        }
        self.volumes.is_ready = true;
        self.show_images(spec).await
    }

    /// Mounts the NFS volumes of the pod. That takes minutes while a server is away, so the rest of the pod is looked after
    /// meanwhile. Returns `None` if the container should no longer start.
    async fn mount_shares(&mut self, spec: &Spec) -> Option<Result<(), String>> {
        let (node, pod) = (Arc::clone(&self.node), Arc::clone(&self.pod));
        let mut used = pod.used_volumes().into_iter();
        if !node.writes_files || !used.any(|volume| nfs::is_one(&node, &pod, volume)) {
            return Some(Ok(()));
        }
        self.meanwhile(spec, nfs::ensure(&node, &pod)).await
    }

    /// Images that a container mounts as volumes. One that is missing is shown like the container's own image; containers that
    /// don't mount it start.
    async fn show_images(&mut self, spec: &Spec) -> bool {
        let (node, pod) = (Arc::clone(&self.node), Arc::clone(&self.pod));
        if !node.writes_files || image_volume::of(&pod, spec).next().is_none() {
            return true;
        }
        let shown = image_volume::ensure(&node, &pod, spec);
        let Some(shown) = self.meanwhile(spec, shown).await else {
            return false;
        };
        shown.map_err(|none| self.no_image(spec, none)).is_ok()
    }

    /// The devices and volumes of a pod that has no container yet; otherwise the reason and message of an event.
    async fn prepare_pod(&mut self) -> Result<(), (&'static str, String)> {
        self.prepare_devices().await.map_err(|error| {
            let text = format!("Failed to prepare dynamic resources: {error}");
            ("FailedPrepareDynamicResources", text)
        })?;
        self.write_volumes().await.map_err(not_mounted)?;
        let shared = ownership::share(&self.node, &self.pod).await;
        shared.map_err(not_mounted)
    }

    /// Running containers see new ConfigMaps, secrets and tokens.
    pub(super) async fn keep_volumes(&mut self) {
        // Containers that run have volumes, if perhaps of an agent before.
        if !self.volumes.is_ready && self.instances.running().next().is_some() {
            self.volumes.is_ready = true;
            self.volumes.changed();
        }
        if self
            .node
            .tokens
            .has_from_future(&self.pod, self.node.now_ms())
        {
            self.volumes.changed();
        }
        if self.until_volumes().is_zero()
            && let Err(error) = self.write_volumes().await
        {
            tracing::debug!(error, "volumes stay as they were");
        }
    }

    /// How long until the volumes are to be looked at again.
    pub(super) fn until_volumes(&self) -> Duration {
        let due_ms = self.volumes.due_ms.filter(|_| self.volumes.is_ready);
        match due_ms {
            Some(due_ms) if !self.memory.was_final => {
                Duration::from_millis(due_ms.saturating_sub(self.node.now_ms()))
            }
            _ => IDLE,
        }
    }

    async fn prepare_devices(&self) -> Result<(), String> {
        tokio::select! {
            biased;
            prepared = devices::prepare(&self.node, &self.pod) => prepared,
            () = self.mailbox.wait_for_end() => Err("the pod ends".to_owned()),
        }
    }

    async fn write_volumes(&mut self) -> Result<(), String> {
        self.volumes.due_ms = None;
        if !self.node.writes_files {
            return Ok(());
        }
        let mailbox = Arc::clone(&self.mailbox);
        let fetched = async {
            let tokens = self.node.tokens.prepare(&self.node, &self.pod).await;
            let published = csi::publish(&self.node, &self.pod).await;
            tokens.and(published)
        };
        let fetched = tokio::select! {
            biased;
            fetched = fetched => fetched,
            // A server that does not answer keeps no pod from ending.
            () = mailbox.wait_for_end() => Err("the pod ends".to_owned()),
        };
        // What the agent writes itself waits for no driver: tokens end.
        let written = volumes::ensure(&self.node, &self.pod, &self.place);
        let written = fetched.and_then(|changes| written.map(|()| changes));
        let now_ms = self.node.now_ms();
        let renewal = self.node.tokens.renew_at_ms(&self.pod);
        self.volumes.due_ms = match &written {
            Ok(true) => Some(renewal.unwrap_or(u64::MAX).min(now_ms + REPUBLISH_MS)),
            Ok(false) => renewal,
            Err(_) => Some(now_ms + RETRY_MS),
        };
        written.map(drop)
    }
}

fn not_mounted(error: String) -> (&'static str, String) {
    let text = format!("MountVolume.SetUp failed for {error}");
    ("FailedMount", text)
}
