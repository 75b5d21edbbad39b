//! The steps of a rollout. Each reconcile takes one step, and the changes that it causes trigger
//! the next reconcile.

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;

use super::Reconciler;
use super::replica_sets::WorkingSet;
use crate::Error;
use crate::framework::pods::header_phase;
use crate::framework::view::OwnerId;

impl Reconciler<'_> {
    /// Scales the new ReplicaSet up within `maxSurge`, then the old ones down within
    /// `maxUnavailable`.
    pub fn roll_out_rolling(&mut self) {
        self.plan.begins_rollout = self.new.is_none();
        self.sync_revision(true);
        // Old pods are only deleted once the new ReplicaSet exists, because admission may reject
        // it.
        let exists = self.new.as_ref().is_some_and(WorkingSet::is_stored);
        if exists
            && !self.reconcile_new()
            && !self.reconcile_old()
            && self.complete(&self.calculate_status())
        {
            self.clean_up_history();
        }
        self.sync_rollout_status();
    }

    /// Deletes all old pods before creating the first new one.
    pub fn roll_out_recreate(&mut self) -> Result<(), Error> {
        self.sync_revision(false);
        let active = |set: &WorkingSet| set.replicas() > 0;
        let old: Vec<usize> = (0..self.old.len()).filter(|idx| active(&self.old[*idx])).collect();
        // Once the old pods are stopped, any further wait would be downtime.
        self.plan.begins_rollout = self.new.is_none() && (self.old.is_empty() || !old.is_empty());
        let mut scaled_down = false;
        for idx in old {
            scaled_down |= self.scale_set(false, idx, 0);
        }
        if !scaled_down && !self.old_pods_running()? {
            if self.new.is_none() {
                self.sync_revision(true);
            }
            self.scale_set(true, 0, self.replicas());
            if self.complete(&self.calculate_status()) {
                self.clean_up_history();
            }
        }
        self.sync_rollout_status();
        Ok(())
    }

    fn old_pods_running(&self) -> Result<bool, Error> {
        for set in &self.old {
            let owner = OwnerId {
                namespace: self.deployment.namespace(),
                kind: ReplicaSet::KIND,
                name: set.name(),
                uid: set.uid(),
            };
            for pod in self.view.controlled_objects::<Pod>(owner) {
                if !header_phase(&*pod?).is_terminal() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The largest size that the strategy currently allows for the new ReplicaSet.
    pub fn new_set_size(&self, new: &WorkingSet) -> i32 {
        if self.recreate() {
            return self.replicas();
        }
        let total: i32 = self.old.iter().map(WorkingSet::replicas).sum::<i32>() + new.replicas();
        let room = self.replicas().saturating_add(self.max_surge()) - total;
        if room <= 0 {
            return new.replicas();
        }
        new.replicas() + room.min(self.replicas() - new.replicas())
    }

    fn reconcile_new(&mut self) -> bool {
        let Some(new) = &self.new else { return false };
        let current = new.replicas();
        let desired = self.replicas();
        if current == desired {
            return false;
        }
        let size = if current > desired { desired } else { self.new_set_size(new) };
        self.scale_set(true, 0, size)
    }

    fn reconcile_old(&mut self) -> bool {
        if self.old.iter().all(|set| set.replicas() == 0) {
            return false;
        }
        let min_available = self.replicas() - self.max_unavailable();
        let unavailable_new = self.new.as_ref().map_or(0, |new| new.replicas() - new.available());
        let max_scale_down = self.total_replicas() - min_available - unavailable_new;
        if max_scale_down <= 0 {
            return false;
        }
        let unhealthy = self.clean_up_unhealthy(max_scale_down);
        let healthy = self.scale_down_available(min_available);
        unhealthy + healthy > 0
    }

    /// Scales down unavailable old replicas first, because they serve no traffic and may block the
    /// rollout.
    fn clean_up_unhealthy(&mut self, max_scale_down: i32) -> i32 {
        let mut total = 0;
        for idx in 0..self.old.len() {
            let replicas = self.old[idx].replicas();
            let available = self.old[idx].available();
            if total >= max_scale_down {
                break;
            }
            if replicas == 0 || replicas == available {
                continue;
            }
            let count = (max_scale_down - total).min(replicas - available);
            if count <= 0 {
                continue;
            }
            self.scale_set(false, idx, replicas - count);
            total += count;
        }
        total
    }

    fn scale_down_available(&mut self, min_available: i32) -> i32 {
        // A ReplicaSet that has just been scaled down may still report the pods that it is about to
        // delete. Those don't count.
        let available: i32 = self.sets().map(|set| set.available().min(set.replicas())).sum();
        let spare = available - min_available;
        let mut total = 0;
        for idx in 0..self.old.len() {
            if total >= spare {
                break;
            }
            let replicas = self.old[idx].replicas();
            let count = replicas.min(spare - total);
            if count > 0 {
                self.scale_set(false, idx, replicas - count);
                total += count;
            }
        }
        total
    }

    /// Removes the oldest finished sets beyond `revisionHistoryLimit`.
    pub fn clean_up_history(&mut self) {
        let limit = usize::try_from(self.spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
        let alive = |set: &WorkingSet| set.set.metadata.deletion_timestamp.is_none();
        let mut sets: Vec<usize> =
            (0..self.old.len()).filter(|idx| alive(&self.old[*idx])).collect();
        sets.sort_by_key(|idx| self.old[*idx].revision());
        let excess = sets.len().saturating_sub(limit);
        for idx in sets.into_iter().take(excess) {
            if self.old[idx].is_cleanable() {
                self.old[idx].delete();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{DEPLOYMENTS, NAMESPACES, REPLICA_SETS};
    use serde_json::json;

    use crate::framework::testing::TestStore;
    use crate::workloads::deployment::DeploymentController;
    use crate::{Plan, WorkKey};

    #[test]
    fn only_the_first_step_to_a_new_template_may_be_put_off() {
        for strategy in ["RollingUpdate", "Recreate"] {
            let store = TestStore::default();
            let key = WorkKey::new("default", "web");
            let labels = json!({"app": "web"});
            let template = json!({"metadata": {"labels": labels},
                "spec": {"containers": [{"name": "c", "image": "none"}]}});
            let deployment = json!({"metadata": {"name": "web", "namespace": "default"},
                "spec": {"selector": {"matchLabels": labels}, "template": template, "strategy": {"type": strategy}}});
            for (resource, object) in
                [(NAMESPACES, json!({"metadata": {"name": "default"}})), (DEPLOYMENTS, deployment)]
            {
                let mut plan = Plan::default();
                plan.create_value(resource, object);
                store.apply(plan);
            }
            let step = |_| {
                let plan = store.reconcile(&DeploymentController, &key);
                let begins_rollout = plan.begins_rollout;
                store.apply(plan);
                begins_rollout
            };
            for (image, is_new) in [("v1", true), ("v2", true), ("v1", false)] {
                let mut plan = Plan::default();
                let stored = store.snapshot().find(DEPLOYMENTS, "default", "web").unwrap();
                plan.edit(&stored, |it| {
                    it["spec"]["template"]["spec"]["containers"][0]["image"] = image.into()
                });
                store.apply(plan);
                assert_eq!([1, 2, 3].map(step), [is_new, false, false], "{strategy} to {image}");
            }
            assert_eq!(store.snapshot().count(REPLICA_SETS), 2);
        }
    }
}
