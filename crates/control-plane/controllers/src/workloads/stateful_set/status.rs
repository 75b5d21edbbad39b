//! The status of a StatefulSet.

use k8s_openapi::api::apps::v1::StatefulSetStatus;

use super::Reconciler;

impl Reconciler<'_> {
    /// Computes the status from the existing pods.
    pub fn count(&self) -> StatefulSetStatus {
        let pods = self.pods;
        let some = |count: usize| (count > 0).then_some(count as i32);
        StatefulSetStatus {
            replicas: pods.n_pods as i32,
            ready_replicas: some(pods.n_ready),
            available_replicas: Some(pods.n_available as i32),
            current_replicas: some(pods.live_revisions.count(&self.current.name)),
            updated_replicas: some(pods.live_revisions.count(&self.update.name)),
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
