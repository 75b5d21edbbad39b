//! Frees the resources of a terminated pod, whose object may stay in the API for days.
//!
//! As with a kubelet, a terminated pod loses its address, its volumes and the ids of its user
//! namespace. Its containers are kept for their logs. The containers of an evicted pod are removed
//! too, because their files may be the reason for the eviction.

use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::{HasPhase as _, PodPhase};
use kontiki_runtime::Error as RuntimeError;

use super::Worker;
use super::status::is_evicted;

impl Worker {
    /// Reclaims the pod's resources once, after its terminal status is reported and all containers
    /// have stopped.
    pub(super) async fn reclaim(&mut self) -> Result<(), RuntimeError> {
        if !self.state.is_terminal || self.is_reclaimed {
            return Ok(());
        }
        // If the sandbox has ended by itself or has never started, no earlier step has released the
        // address.
        self.deps.network.pod_network.release(self.pod.uid());
        self.deps.environment.release_user_namespace(self.pod.uid());
        // Save the logs of a failed pod now. Its containers may be pruned later, or the pod may be
        // deleted while no agent runs.
        if self.last.phase() == PodPhase::Failed {
            self.keep_logs().await;
        }
        let reclaimed =
            if is_evicted(&self.last) { self.remove_all().await } else { self.remove_volumes() };
        if self.retained.is_none() && self.containers.sandbox().is_some() && !is_evicted(&self.last)
        {
            self.retained = self.deps.retained_pods.add(&self.pod);
        }
        // Do this even after a failure, because the node evicts no further pod until this pod has
        // settled.
        self.mailbox.set_settled();
        self.is_reclaimed = reclaimed.is_ok();
        reclaimed
    }

    fn remove_volumes(&self) -> Result<(), RuntimeError> {
        (self.deps.environment.remove_volumes(self.pod.uid()))
            .map_err(|reason| RuntimeError::Refused(format!("failed to remove volumes: {reason}")))
    }
}
