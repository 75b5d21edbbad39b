//! A claim is in use if a pod that is assigned to a node refers to it. Other pods don't count, because they are not scheduled
//! with a claim that is being deleted.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::volumes::{CLAIM_IN_USE, claims_of};
use kontiki_state::Object;

use super::protect;
use crate::plan::Plan;
use crate::view::View;
use crate::{Controller, Error, PartialPod, Watch, WorkKey, itself};

const CLAIMS: &str = "persistentvolumeclaims";

/// The controller.
pub struct ClaimProtection;

impl Controller for ClaimProtection {
    fn name(&self) -> &'static str {
        "pvc-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: CLAIMS,
                map: itself,
            },
            Watch {
                resource: "pods",
                map: claims_that_wait,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        if let Some(claim) = view.snapshot.find(CLAIMS, &key.namespace, &key.name) {
            protect(&mut plan, &claim, CLAIM_IN_USE, || {
                let pods = view.list::<Pod>(Some(&key.namespace))?;
                Ok(pods.iter().any(|pod| uses(pod, &key.name)))
            })?;
        }
        Ok(plan)
    }
}

fn uses(pod: &Pod, claim: &str) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.is_some_and(|node| !node.is_empty()) && claims_of(pod).iter().any(|name| name == claim)
}

/// Pod → its claims that are only there because of it.
fn claims_that_wait(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Ok(pod) = object.typed::<PartialPod>() else {
        return Vec::new();
    };
    let namespace = &object.key.namespace;
    let waits = |name: &String| {
        let claim = view.snapshot.find(CLAIMS, namespace, name);
        claim.is_some_and(|claim| claim.header.deleting)
    };
    let claims = claims_of(&pod).into_iter().filter(waits);
    claims
        .map(|name| WorkKey::new(namespace.clone(), name))
        .collect()
}
