//! The status of a StatefulSet, and how the state of each pod contributes to it.

use k8s_openapi::api::apps::v1::StatefulSetStatus;
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::Reconciler;
use super::identity::revision_of;
use crate::framework::pods::{is_available, is_ready};
use crate::framework::view::Stored;

fn is_running_and_ready(pod: &Pod) -> bool {
    pod.phase() == PodPhase::Running && is_ready(pod)
}

impl Reconciler<'_> {
    /// Whether a pod is running and has been ready for `minReadySeconds`.
    pub fn is_available(&mut self, pod: &Pod) -> bool {
        let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
        pod.phase() == PodPhase::Running
            && is_available(pod, min_ready_seconds, self.view.now_ms, &mut self.plan)
    }

    /// Whether a pod is not available or is being deleted.
    pub fn is_unavailable(&mut self, pod: &Pod) -> bool {
        pod.metadata.deletion_timestamp.is_some() || !self.is_available(pod)
    }

    /// Computes the status from the existing pods.
    pub fn count(&mut self, pods: &[Stored<Pod>]) -> StatefulSetStatus {
        let mut ready = 0;
        let mut available = 0;
        let mut current = 0;
        let mut updated = 0;
        for pod in pods {
            ready += i32::from(is_running_and_ready(pod));
            available += i32::from(self.is_available(pod));
            if pod.metadata.deletion_timestamp.is_none() {
                current += i32::from(revision_of(pod) == self.current.name);
                updated += i32::from(revision_of(pod) == self.update.name);
            }
        }
        let some = |count: i32| (count > 0).then_some(count);
        StatefulSetStatus {
            replicas: i32::try_from(pods.len()).unwrap_or(i32::MAX),
            ready_replicas: some(ready),
            available_replicas: Some(available),
            current_replicas: some(current),
            updated_replicas: some(updated),
            current_revision: Some(self.current.name.clone()),
            update_revision: Some(self.update.name.clone()),
            collision_count: Some(self.collisions),
            observed_generation: self.set.metadata.generation,
            conditions: (self.set.status.as_ref()).and_then(|status| status.conditions.clone()),
        }
    }

    /// Makes the update revision the current one once all pods are updated and ready.
    pub fn complete_update(&self, status: &mut StatefulSetStatus) {
        let all = status.replicas;
        let is_complete = all == self.replicas()
            && status.updated_replicas.unwrap_or(0) == all
            && status.ready_replicas.unwrap_or(0) == all;
        if is_complete {
            status.current_replicas = status.updated_replicas;
            status.current_revision = status.update_revision.clone();
        }
    }
}
