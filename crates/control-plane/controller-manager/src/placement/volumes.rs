//! Writes the selected node to claims that wait for their first consumer, before the pod is bound.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::volumes::{SELECTED_NODE, pod_claim_names};
use kontiki_base::resources::PERSISTENT_VOLUME_CLAIMS;
use kontiki_base::status::Status;
use kontiki_controllers::PartialPod;
use kontiki_kinds::core::persistent_volume_claim;
use kontiki_registry::Component;
use kontiki_registry::pod_header::constraints_digest;
use kontiki_state::{Object, Op};
use serde_json::json;

/// Annotation of a claim whose binding is complete.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// The updates of a pod's claims that still lack the selected node; `None` if all are bound.
pub(super) async fn select_node(
    scheduler: &mut Component,
    pod: &Object,
    node: &str,
) -> Result<Option<Vec<Op>>, Status> {
    if constraints_digest(&pod.header).is_some() {
        return Ok(None); // such a pod has no claims
    }
    let Ok(typed) = pod.typed::<PartialPod>() else {
        return Ok(None);
    };
    let mut waits = false;
    let mut ops = Vec::new();
    for name in pod_claim_names(&typed) {
        let claim = scheduler.snapshot().find(PERSISTENT_VOLUME_CLAIMS, &pod.key.namespace, &name);
        // The scheduler's data may be outdated. If a claim has been deleted since, the pod waits
        // for it.
        let Some(claim) = claim else {
            waits = true;
            continue;
        };
        let Ok(decoded) = claim.typed::<PersistentVolumeClaim>() else {
            continue;
        };
        if annotation(&decoded.metadata, COMPLETED).is_some() {
            continue;
        }
        waits = true;
        if annotation(&decoded.metadata, SELECTED_NODE).is_some_and(|selected| selected == node) {
            continue;
        }
        let mut object = claim.value();
        object["metadata"]["annotations"][SELECTED_NODE] = json!(node);
        ops.extend(scheduler.update(&persistent_volume_claim::KIND, &claim, object, None).await?);
    }
    Ok(waits.then_some(ops))
}
