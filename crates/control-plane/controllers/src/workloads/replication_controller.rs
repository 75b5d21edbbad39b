//! ReplicationControllers. The work is done in `replicas`; their selectors only support equality.

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::{PODS, REPLICATION_CONTROLLERS};

use crate::framework::ownership::owner_keys;
use crate::framework::prelude::*;
use crate::workloads::replicas;
use crate::workloads::replicas::{ReplicaSpec, Replicated};

pub struct ReplicationControllers;

impl Replicated for ReplicationController {
    fn desired(&self) -> Option<ReplicaSpec<'_>> {
        let spec = self.spec.as_ref()?;
        Some(ReplicaSpec {
            replicas: spec.replicas.unwrap_or(1),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            selector: LabelSelector {
                match_labels: spec.selector.clone(),
                match_expressions: None,
            },
            template: spec.template.as_ref(),
            reports_terminating: false,
        })
    }

    fn stored_status(&self) -> Result<Option<ReplicaSetStatus>, Error> {
        Ok(kontiki_base::json::from_value(&to_value(&self.status))?)
    }
}

impl Controller for ReplicationControllers {
    fn name(&self) -> &'static str {
        "replication-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![REPLICATION_CONTROLLERS => own_key, PODS => owner_keys::<ReplicationController>]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        replicas::reconcile::<ReplicationController>(view, key)
    }
}
