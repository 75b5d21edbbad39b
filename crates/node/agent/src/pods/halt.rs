//! Stops the containers of all pods when the node is stopped on purpose, for example by `kontiki
//! down`.
//!
//! Unlike an eviction, a halt does not fail any pod. The next agent continues each pod according to
//! its restart policy.
//!
//! A halt has two stages. First, the running agent stops the containers while the node still serves
//! DNS. It runs their hooks, and stops sidecars last. Then the cleanup gives any remaining
//! container its stop signal and grace period.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::{PodExt as _, has_critical_priority};
use kontiki_agent_volumes::csi;
use kontiki_base::retry::Policy;
use kontiki_runtime::{Error as RuntimeError, Runtime, labels};
use tokio::time::{sleep, timeout};

use super::worker::WorkerDeps;
use super::worker::pod_containers::ContainerExt as _;
use super::{PodManager, pod_from_labels};

const POLL: Duration = Duration::from_millis(100);
/// How long the engine gets to kill a container after its grace period.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const UNPUBLISH_TIMEOUT: Duration = Duration::from_secs(30);

impl PodManager {
    /// Stops all containers, and starts no new ones. Critical pods and CSI drivers stop last, after
    /// the drivers have unmounted the volumes of the other pods.
    pub async fn halt(&self) {
        self.is_halting.store(true, Ordering::Release);
        for is_last in [false, true] {
            let mut uids = Vec::new();
            let mut grace_s = 0;
            for (uid, entry) in self.workers.lock().iter() {
                if (has_critical_priority(&entry.pod) || may_be_driver(&entry.pod)) == is_last {
                    entry.mailbox.halt();
                    uids.push(uid.clone());
                    grace_s = entry.pod.grace_seconds().max(grace_s);
                }
            }
            let limit = Duration::from_secs(grace_s).saturating_add(KILL_TIMEOUT);
            if !self.wait_until_stopped(&uids, limit).await {
                tracing::warn!("some pods have not stopped within their grace periods");
            }
            let running = self.running_uids();
            uids.retain(|uid| !running.contains(uid));
            join_all(uids.iter().map(|uid| self.unpublish_volumes(uid))).await;
        }
    }

    /// Waits for the workers of these pods to finish. Returns `false` if `limit` passes first.
    async fn wait_until_stopped(&self, uids: &[String], limit: Duration) -> bool {
        let mut checks = Policy::within(limit, POLL).start();
        while checks.next().await {
            if !self.running_uids().iter().any(|uid| uids.contains(uid)) {
                return true;
            }
        }
        false
    }

    /// Asks CSI drivers to flush and release a pod's volumes. The later cleanup unmounts any volume
    /// that remains.
    async fn unpublish_volumes(&self, uid: &str) {
        match timeout(UNPUBLISH_TIMEOUT, self.deps.environment.unpublish_volumes(uid)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, uid, "failed to unpublish a pod's volumes"),
            Err(_) => tracing::warn!(uid, "timed out unpublishing a pod's volumes"),
        }
    }
}

/// Whether a pod may be a CSI driver. Every CSI driver mounts a part of the kubelet's directory.
fn may_be_driver(pod: &Pod) -> bool {
    let mut paths = pod.spec().volumes.iter().flatten().filter_map(|it| it.host_path.as_ref());
    paths.any(|it| Path::new(&it.path).starts_with(csi::ROOT))
}

/// Sends each running container its stop signal, and waits for the container to exit until its
/// grace period is over. Only the labels of a container are known here, so no hooks run.
pub(super) async fn stop_remaining(deps: &WorkerDeps) -> Result<(), RuntimeError> {
    let listed = deps.runtime.list(deps.node.label_selector()).await?;
    let running = listed.iter().filter(|it| it.running);
    let stopping = running.map(|it| async {
        if let Err(error) = stop(&deps.runtime, &it.id).await {
            tracing::warn!(%error, container = it.id, "failed to stop a container gracefully");
        }
    });
    join_all(stopping).await;
    Ok(())
}

async fn stop(runtime: &Arc<dyn Runtime>, id: &str) -> Result<(), RuntimeError> {
    let container = runtime.inspect(id).await?;
    if container.is_pause() {
        return Ok(());
    }
    let Some(uid) = container.labels.get(labels::POD_UID) else {
        return Ok(());
    };
    let grace = Duration::from_secs(pod_from_labels(uid, &container.labels).grace_seconds());
    runtime.kill(id, &container.stop_signal).await?;
    let exit = async {
        while runtime.inspect(id).await?.state.is_running() {
            sleep(POLL).await;
        }
        Ok(())
    };
    // If the container still runs after the grace period, its removal kills it.
    timeout(grace, exit).await.unwrap_or(Ok(()))
}
