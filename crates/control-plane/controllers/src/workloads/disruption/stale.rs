//! Removes the condition `DisruptionTarget` from pods that were not deleted within a while after it
//! was set.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::resources::PODS;
use serde_json::{Value, json};

use crate::framework::pods::{condition, is_finished, mentions};
use crate::framework::prelude::*;

const CONDITION: &str = "DisruptionTarget";
const TIMEOUT_MS: u64 = 120_000;
/// The reason that a node uses when it terminates a pod itself, which may take long.
const BY_NODE: &str = "TerminationByKubelet";

pub struct StaleTargets;

impl Controller for StaleTargets {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![PODS => if_target]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let Some(target) = condition(&pod, CONDITION) else {
            return Ok(plan);
        };
        if pod.metadata.deletion_timestamp.is_some()
            || is_finished(&pod)
            || target.status != "True"
            || target.reason.as_deref() == Some(BY_NODE)
        {
            return Ok(plan);
        }
        let since_ms = target.last_transition_time.as_ref().map_or(0, unix_ms);
        let left_ms = (since_ms + TIMEOUT_MS).saturating_sub(view.now_ms);
        if left_ms > 0 {
            plan.requeue_after_ms(left_ms);
            return Ok(plan);
        }
        let now = rfc3339(view.now_ms);
        plan.edit_status(&pod.object, |value| {
            let conditions = value["status"]["conditions"].as_array_mut();
            let is_it = |condition: &&mut Value| condition["type"] == CONDITION;
            if let Some(condition) = conditions.into_iter().flatten().find(is_it) {
                *condition = json!({
                    "type": CONDITION,
                    "status": "False",
                    "lastProbeTime": null,
                    "lastTransitionTime": now,
                });
            }
        });
        Ok(plan)
    }
}

/// Only pods with the condition are reconciled, which are few.
fn if_target(view: &View<'_>, pod: &Object) -> Vec<WorkKey> {
    // A pod is created without this condition.
    if pod.revision == pod.created || pod.header.deleting || !mentions(pod, CONDITION) {
        return Vec::new();
    }
    if pod.typed::<PartialPod>().is_ok_and(|pod| condition(&pod, CONDITION).is_some()) {
        own_key(view, pod)
    } else {
        Vec::new()
    }
}
