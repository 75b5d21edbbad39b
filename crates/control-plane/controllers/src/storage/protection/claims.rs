//! A claim is in use if a pod that is assigned to a node refers to it. Other pods don't count,
//! because they are not scheduled with a claim that is being deleted.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::volumes::{PVC_PROTECTION_FINALIZER, pod_claim_names};
use kontiki_base::resources::{PERSISTENT_VOLUME_CLAIMS, PODS};

use super::protect;
use crate::framework::pods::may_have_claims;
use crate::framework::prelude::*;
use crate::storage::claim_users::claim_users;

pub struct ClaimProtection;

impl Controller for ClaimProtection {
    fn name(&self) -> &'static str {
        "pvc-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![PERSISTENT_VOLUME_CLAIMS => own_key, PODS => terminating_claims]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if let Some(claim) = view.snapshot.find(PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name)
        {
            protect(&mut plan, &claim, PVC_PROTECTION_FINALIZER, || {
                let pods = claim_users(view, &key.namespace);
                pods.check()?;
                Ok(pods.of(view, &key.namespace, &key.name).any(|pod| uses(&pod, &key.name)))
            })?;
        }
        Ok(plan)
    }
}

fn uses(pod: &Pod, claim: &str) -> bool {
    if !crate::framework::pods::is_bound(pod) {
        return false;
    }
    // A pod that is deleted in the foreground waits for the claims of its ephemeral volumes to be
    // deleted. Once the node has stopped the pod, these claims must not count as in use, or the pod
    // and the claims would wait for each other.
    if pod.metadata.deletion_grace_period_seconds == Some(0) {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mut named = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        return named.any(|source| source.claim_name == claim);
    }
    pod_claim_names(pod).iter().any(|name| name == claim)
}

/// Maps a pod to those of its claims that are being deleted.
fn terminating_claims(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !may_have_claims(object) {
        return Vec::new();
    }
    let Ok(pod) = object.typed::<PartialPod>() else {
        return Vec::new();
    };
    let namespace = &object.key.namespace;
    let waits = |name: &String| {
        let claim = view.snapshot.find(PERSISTENT_VOLUME_CLAIMS, namespace, name);
        claim.is_some_and(|claim| claim.header.deleting)
    };
    let claims = pod_claim_names(&pod).into_iter().filter(waits);
    claims.map(|name| WorkKey::new(namespace.clone(), name)).collect()
}
