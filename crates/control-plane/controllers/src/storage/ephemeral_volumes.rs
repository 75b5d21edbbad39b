//! Generic ephemeral volumes: creates a claim for each, from the template in the pod. The pod owns
//! the claim, so both are deleted together (upstream's `ephemeral-volume` controller).

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use kontiki_base::resources::{PERSISTENT_VOLUME_CLAIMS, PODS};

use crate::framework::ownership::controller_keys;
use crate::framework::pods::{controller_ref, may_have_claims};
use crate::framework::prelude::*;

/// The controller has one work key for each pod.
pub struct EphemeralVolumes;

impl Controller for EphemeralVolumes {
    fn name(&self) -> &'static str {
        "ephemeral-volume-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PODS => if_has_ephemeral_volumes,
            PERSISTENT_VOLUME_CLAIMS => |_, claim| controller_keys::<Pod>(claim),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if pod.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        for volume in templated(&pod) {
            let claim = claim(&pod, volume);
            let name = claim.metadata.name.as_deref().unwrap_or_default();
            match view.get::<PersistentVolumeClaim>(pod.namespace(), name)? {
                None => plan.create_for_owner(
                    &claim,
                    CreateReport::new(
                        &pod,
                        "Created PersistentVolumeClaim {}",
                        "Error creating PersistentVolumeClaim: ",
                    ),
                ),
                Some(found) => {
                    let owner = controller_of(&found.metadata);
                    if owner.is_none_or(|owner| owner.uid != pod.uid()) {
                        let message = format!(
                            "PVC {}/{name} was not created for pod {} (pod is not owner)",
                            pod.namespace(),
                            pod.name(),
                        );
                        plan.warn(&pod, "FailedBinding", message);
                    }
                }
            }
        }
        Ok(plan)
    }
}

fn templated(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    let has_template = |volume: &&Volume| {
        let source = volume.ephemeral.as_ref();
        source.is_some_and(|source| source.volume_claim_template.is_some())
    };
    volumes.into_iter().flatten().filter(has_template)
}

fn if_has_ephemeral_volumes(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !may_have_claims(object) {
        return Vec::new();
    }
    let pod = object.typed::<PartialPod>();
    let is_relevant =
        !object.header.deleting && pod.is_ok_and(|pod| templated(&pod).next().is_some());
    is_relevant.then(|| WorkKey::for_object(object)).into_iter().collect()
}

fn claim(pod: &Stored<Pod>, volume: &Volume) -> PersistentVolumeClaim {
    let source = volume.ephemeral.clone().unwrap_or_default();
    let template = source.volume_claim_template.unwrap_or_default();
    let metadata = template.metadata.unwrap_or_default();
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", pod.name(), volume.name)),
            namespace: Some(pod.namespace().to_owned()),
            labels: metadata.labels,
            annotations: metadata.annotations,
            owner_references: Some(vec![controller_ref(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec),
        status: None,
    }
}
