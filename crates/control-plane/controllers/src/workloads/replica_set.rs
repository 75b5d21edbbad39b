//! ReplicaSets. The work is done in `replicas`.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use kontiki_base::resources::{PODS, REPLICA_SETS};

use crate::framework::ownership::owner_keys;
use crate::framework::prelude::*;
use crate::workloads::replicas;
use crate::workloads::replicas::{ReplicaSpec, Replicated};

pub struct ReplicaSetController;

impl Replicated for ReplicaSet {
    fn desired(&self) -> Option<ReplicaSpec<'_>> {
        let spec = &self.spec;
        Some(ReplicaSpec {
            replicas: spec.replicas.unwrap_or(1),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            selector: spec.selector.clone(),
            template: spec.template.as_ref(),
            reports_terminating: true,
        })
    }

    fn stored_status(&self) -> Result<Option<ReplicaSetStatus>, Error> {
        Ok(self.status.clone())
    }
}

impl Controller for ReplicaSetController {
    fn name(&self) -> &'static str {
        "replicaset-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![REPLICA_SETS => own_key, PODS => owner_keys::<ReplicaSet>]
    }

    fn max_cooldown(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        replicas::reconcile::<ReplicaSet>(view, key)
    }
}
