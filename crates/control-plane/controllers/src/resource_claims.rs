//! ResourceClaims: creates them from the templates of pods, releases the reservations of finished pods, and deallocates the
//! devices of unused claims (upstream's `resourceclaim` controller). The scheduler allocates the devices.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_kinds::resource::devices::{Behind, CLAIMS, FINALIZER, POD_CLAIM, behind, entries};
use kontiki_state::Object;
use serde_json::{Value, json};

use crate::owned::controller_keys;
use crate::plan::Plan;
use crate::pods::{controller_ref, is_finished};
use crate::view::{Found, View, controller_of};
use crate::{Controller, Error, PartialPod, Watch, WorkKey, itself};

/// Longest base of a generated name.
const BASE: usize = 57;

/// Makes claims. Its keys are pods.
pub struct PodClaims;

/// Looks after claims that there are.
pub struct ClaimConsumers;

impl Controller for PodClaims {
    fn name(&self) -> &'static str {
        "resourceclaim-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "pods",
                map: if_templated,
            },
            Watch {
                resource: CLAIMS,
                map: |_, claim| controller_keys::<Pod>(claim),
            },
            Watch {
                resource: "resourceclaimtemplates.resource.k8s.io",
                map: pods_that_wait,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if is_over(&pod) || pod.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        let claims = view.controlled::<ResourceClaim>(pod.uid())?;
        let mut statuses: Vec<Value> = Vec::new();
        for entry in entries(&pod) {
            let Some(template) = &entry.resource_claim_template_name else {
                continue;
            };
            let own = |claim: &&Found<ResourceClaim>| {
                let annotations = claim.metadata.annotations.as_ref();
                annotations.and_then(|it| it.get(POD_CLAIM)) == Some(&entry.name)
            };
            match claims.iter().find(own) {
                Some(claim) => {
                    statuses.push(json!({"name": entry.name, "resourceClaimName": claim.name()}));
                }
                None => make(view, &pod, entry, template, &mut plan)?,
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

fn make(
    view: &View<'_>,
    pod: &Found<Pod>,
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
    let metadata = found.spec.metadata.clone().unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM.into(), entry.name.clone());
    let claim = ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(base_name(pod.name(), &entry.name)),
            namespace: Some(pod.namespace().to_owned()),
            labels: metadata.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_ref(pod)]),
            ..ObjectMeta::default()
        },
        spec: found.spec.spec.clone(),
        status: None,
    };
    plan.create(&claim);
    Ok(())
}

/// `POD-CLAIM-`; both are cut in proportion where that is too long.
fn base_name(pod: &str, claim: &str) -> String {
    let whole = format!("{pod}-{claim}-");
    if whole.len() <= BASE {
        return whole;
    }
    let cut = |text: &str| text[..text.len() * (BASE - 2) / whole.len()].to_owned();
    format!("{}-{}-", cut(pod), cut(claim))
}

/// None of its containers runs or ever will.
fn is_over(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    let is_bound = node.is_some_and(|node| !node.is_empty());
    is_finished(pod) || (pod.metadata.deletion_timestamp.is_some() && !is_bound)
}

fn if_templated(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let pod = object.typed::<PartialPod>();
    let wants = |entry: &PodResourceClaim| entry.resource_claim_template_name.is_some();
    let concerned = pod.is_ok_and(|pod| entries(&pod).iter().any(wants));
    concerned.then(|| WorkKey::of(object)).into_iter().collect()
}

/// Template → pods that name it and have no claim yet.
fn pods_that_wait(view: &View<'_>, template: &Object) -> Vec<WorkKey> {
    let pods = view
        .snapshot
        .list("pods", Some(&template.key.namespace), None);
    let waits = |pod: &std::sync::Arc<Object>| {
        let name = Some(&*template.key.name);
        let pod = pod.typed::<Pod>();
        pod.is_ok_and(|pod| {
            let mut own = entries(&pod).iter();
            own.any(|entry| {
                entry.resource_claim_template_name.as_deref() == name
                    && behind(&pod, entry) == Behind::Waiting
            })
        })
    };
    pods.filter(waits).map(|pod| WorkKey::of(&pod)).collect()
}

impl Controller for ClaimConsumers {
    fn name(&self) -> &'static str {
        "resourceclaim-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: CLAIMS,
                map: itself,
            },
            Watch {
                resource: "pods",
                map: claims_of_ended,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(claim) = view.get::<ResourceClaim>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let lives = |name: &str, uid: &str| -> Result<bool, Error> {
            let pod = view.get::<Pod>(&key.namespace, name)?;
            Ok(pod.is_some_and(|pod| pod.uid() == uid && !is_over(&pod)))
        };
        let status = claim.status.clone().unwrap_or_default();
        let reserved = status.reserved_for.unwrap_or_default();
        let mut valid = Vec::new();
        for consumer in &reserved {
            if consumer.resource != "pods" || lives(&consumer.name, &consumer.uid)? {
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
                        drop(status.insert("reservedFor".into(), json!(valid)))
                    }
                }
                if is_idle {
                    remove_finalizer(value, FINALIZER);
                }
            });
        }
        // One that was made for a pod which has ended goes before the pod does.
        let owner = controller_of(&claim.metadata).filter(|owner| owner.kind == "Pod");
        if let Some(owner) = owner
            && plan.writes.is_empty()
            && valid.is_empty()
            && !claim.object.header.deleting
            && !lives(&owner.name, &owner.uid)?
        {
            plan.delete(&claim.object);
        }
        Ok(plan)
    }
}

/// Pod that has ended or is gone → its claims.
fn claims_of_ended(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Ok(pod) = object.typed::<PartialPod>() else {
        return Vec::new();
    };
    let own = entries(&pod);
    let is_gone = || {
        let stored = view.snapshot.get(&object.key);
        stored.is_none_or(|stored| stored.header.uid != object.header.uid)
    };
    if own.is_empty() || !(is_over(&pod) || is_gone()) {
        return Vec::new();
    }
    let names = own.iter().filter_map(|entry| match behind(&pod, entry) {
        Behind::Claim(name) => Some(name.to_owned()),
        _ => None,
    });
    names
        .map(|name| WorkKey::new(object.key.namespace.clone(), name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::base_name;

    #[test]
    fn long_names_are_cut_in_proportion() {
        assert_eq!(base_name("web", "gpu"), "web-gpu-");
        let long = base_name(&"p".repeat(60), &"c".repeat(30));
        assert!(long.len() <= 57 && long.contains("p-c"), "{long}");
    }
}
