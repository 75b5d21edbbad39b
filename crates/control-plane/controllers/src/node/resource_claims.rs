//! ResourceClaims: creates them from the templates of pods, releases the reservations of finished
//! pods, and deallocates the devices of unused claims (upstream's `resourceclaim` controller). The
//! scheduler allocates the devices.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_apimachinery::devices::{
    CLAIMS, FINALIZER, POD_CLAIM_ANNOTATION, ResolvedClaim, extended, pod_claims, resolve_claim,
};
use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_base::resources::{PODS, RESOURCE_CLAIM_TEMPLATES};
use serde_json::{Value, json};

use crate::framework::ownership::controller_keys;
use crate::framework::pods::{controller_ref, header_phase, is_finished, may_have_claims};
use crate::framework::prelude::*;

/// The maximum length of a claim's `generateName`.
const MAX_PREFIX_LEN: usize = 57;

/// Creates claims from the templates of pods. Its work keys are pods.
pub struct PodClaims;

/// Releases the reservations and devices of claims, and deletes the claims of finished pods.
pub struct ClaimConsumers;

impl Controller for PodClaims {
    fn name(&self) -> &'static str {
        "resourceclaim-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PODS => if_templated,
            CLAIMS => |_, claim| controller_keys::<Pod>(claim),
            RESOURCE_CLAIM_TEMPLATES => waiting_pods,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if is_done(&pod) || pod.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        let claims = view.controlled::<ResourceClaim>(pod.as_owner())?;
        let mut statuses: Vec<Value> = Vec::new();
        for entry in pod_claims(&pod) {
            let Some(template) = &entry.resource_claim_template_name else {
                continue;
            };
            let own = |claim: &&Stored<ResourceClaim>| {
                annotation(&claim.metadata, POD_CLAIM_ANNOTATION) == Some(entry.name.as_str())
            };
            match claims.iter().find(own) {
                Some(claim) => {
                    statuses.push(json!({"name": entry.name, "resourceClaimName": claim.name()}));
                }
                None => create_claim(view, &pod, entry, template, &mut plan)?,
            }
        }
        // Only written when all claims exist. The creation of each one triggers another reconcile.
        if !statuses.is_empty() && plan.writes.is_empty() && plan.events.is_empty() {
            plan.edit_status(&pod.object, |value| {
                value["status"]["resourceClaimStatuses"] = json!(statuses);
            });
        }
        Ok(plan)
    }
}

fn create_claim(
    view: &View<'_>,
    pod: &Stored<Pod>,
    entry: &PodResourceClaim,
    template: &str,
    plan: &mut Plan,
) -> Result<(), Error> {
    let Some(found) = view.get::<ResourceClaimTemplate>(pod.namespace(), template)? else {
        let message = format!(
            "PodResourceClaim {}: resource claim template {template:?}: \
             resourceclaimtemplate.resource.k8s.io {template:?} not found",
            entry.name
        );
        plan.warn(pod, "FailedResourceClaimCreation", message);
        return Ok(());
    };
    let wanted = found.spec.clone().unwrap_or_default();
    let metadata = wanted.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_ANNOTATION.into(), entry.name.clone());
    let claim = ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(base_name(pod.name(), &entry.name)),
            namespace: Some(pod.namespace().to_owned()),
            labels: metadata.labels,
            annotations: Some(annotations),
            // As upstream, a claim does not block the foreground deletion of its pod.
            owner_references: Some(vec![OwnerReference {
                block_owner_deletion: None,
                ..controller_ref(pod)
            }]),
            ..ObjectMeta::default()
        },
        spec: Some(wanted.spec.unwrap_or_default()),
        status: None,
    };
    plan.create(&claim);
    Ok(())
}

/// `POD-CLAIM-`, with both parts truncated in proportion if that is too long.
fn base_name(pod: &str, claim: &str) -> String {
    let whole = format!("{pod}-{claim}-");
    if whole.len() <= MAX_PREFIX_LEN {
        return whole;
    }
    let cut = |text: &str| text[..text.len() * (MAX_PREFIX_LEN - 2) / whole.len()].to_owned();
    format!("{}-{}-", cut(pod), cut(claim))
}

/// Whether none of the pod's containers is running or ever will.
fn is_done(pod: &Pod) -> bool {
    is_finished(pod)
        || (pod.metadata.deletion_timestamp.is_some() && !crate::framework::pods::is_bound(pod))
}

fn if_templated(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !may_have_claims(object) {
        return Vec::new();
    }
    let pod = object.typed::<PartialPod>();
    let wants = |entry: &PodResourceClaim| entry.resource_claim_template_name.is_some();
    let is_relevant = pod.is_ok_and(|pod| pod_claims(&pod).iter().any(wants));
    is_relevant.then(|| WorkKey::for_object(object)).into_iter().collect()
}

/// Maps a template to the pods that refer to it and have no claim yet.
fn waiting_pods(view: &View<'_>, template: &Object) -> Vec<WorkKey> {
    let pods = view.snapshot.list(PODS, Some(&template.key.namespace), None);
    let waits = |pod: &std::sync::Arc<Object>| {
        let name = Some(&*template.key.name);
        let pod = pod.typed::<Pod>();
        pod.is_ok_and(|pod| {
            let mut own = pod_claims(&pod).iter();
            own.any(|entry| {
                entry.resource_claim_template_name.as_deref() == name
                    && resolve_claim(&pod, entry) == ResolvedClaim::Pending
            })
        })
    };
    let candidates = pods.filter(|pod| may_have_claims(pod));
    candidates.filter(waits).map(|pod| WorkKey::for_object(&pod)).collect()
}

impl Controller for ClaimConsumers {
    fn name(&self) -> &'static str {
        "resourceclaim-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CLAIMS => own_key, PODS => claims_of_finished_pod]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(claim) = view.get::<ResourceClaim>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let is_running = |name: &str, uid: &str| -> Result<bool, Error> {
            let pod = view.get::<Pod>(&key.namespace, name)?;
            Ok(pod.is_some_and(|pod| pod.uid() == uid && !is_done(&pod)))
        };
        let status = claim.status.clone().unwrap_or_default();
        let reserved = status.reserved_for.unwrap_or_default();
        let mut valid = Vec::new();
        for consumer in &reserved {
            if consumer.resource != "pods" || is_running(&consumer.name, &consumer.uid)? {
                valid.push(consumer.clone());
            }
        }
        let is_idle = valid.is_empty() && (!reserved.is_empty() || claim.object.header.deleting);
        if valid.len() < reserved.len() || is_idle {
            plan.edit(&claim.object, |value| {
                if let Some(status) = value["status"].as_object_mut() {
                    if is_idle {
                        status.remove("reservedFor");
                        status.remove("allocation");
                        status.remove("devices");
                    } else {
                        status.insert("reservedFor".into(), json!(valid));
                    }
                }
                if is_idle {
                    remove_finalizer(value, FINALIZER);
                }
            });
        }
        // A claim that was generated for a pod is deleted as soon as the pod is done.
        let owner = controller_of(&claim.metadata).filter(|owner| owner.kind == "Pod");
        if let Some(owner) = owner
            && plan.writes.is_empty()
            && valid.is_empty()
            && !claim.object.header.deleting
            && !is_running(&owner.name, &owner.uid)?
        {
            plan.delete(&claim.object);
        }
        Ok(plan)
    }
}

/// Maps a finished or deleted pod to its claims.
fn claims_of_finished_pod(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    // `may_have_claims` does not help here, because the claim for extended resources is only named
    // in the status.
    let may_be_done = header_phase(object).is_terminal() || object.header.deleting;
    if view.snapshot.count(CLAIMS) == 0 || !(may_be_done || view.is_gone(object)) {
        return Vec::new();
    }
    let Ok(pod) = object.typed::<PartialPod>() else {
        return Vec::new();
    };
    let own = pod_claims(&pod);

    let extended = extended::claim_name(&pod).map(str::to_owned);
    if (own.is_empty() && extended.is_none()) || !(is_done(&pod) || view.is_gone(object)) {
        return Vec::new();
    }
    let names = own.iter().filter_map(|entry| match resolve_claim(&pod, entry) {
        ResolvedClaim::Claim(name) => Some(name.to_owned()),
        _ => None,
    });
    names.chain(extended).map(|name| WorkKey::new(object.key.namespace.clone(), name)).collect()
}

#[cfg(test)]
mod tests {
    use super::base_name;

    #[test]
    fn long_names_are_truncated_in_proportion() {
        assert_eq!(base_name("web", "gpu"), "web-gpu-");
        let long = base_name(&"p".repeat(60), &"c".repeat(30));
        assert!(long.len() <= 57 && long.contains("p-c"), "{long}");
    }
}
