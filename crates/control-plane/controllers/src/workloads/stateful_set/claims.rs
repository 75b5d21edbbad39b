//! The claims of a StatefulSet's pods: created from templates, and kept or deleted according to
//! `persistentVolumeClaimRetentionPolicy`.
//!
//! The garbage collector does the deleting. A claim that should be deleted with the StatefulSet is
//! owned by it. A claim that should be deleted on scale-down is handed over to its pod at that
//! time.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::{Metadata, Resource};
use serde_json::json;

use super::Reconciler;
use super::identity::ordinal;
use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;

/// The desired owners of a claim.
struct Owners {
    set: bool,
    pod: bool,
}

fn belongs_to<T: Resource>(claim: &PersistentVolumeClaim, uid: &str) -> bool {
    let mut owners =
        claim.metadata.owner_references.iter().flatten().filter(|owner| owner.kind == T::KIND);
    owners.any(|owner| owner.uid == uid)
}

impl Reconciler<'_> {
    fn deletes(&self, when: &str) -> bool {
        let policy = (self.spec.persistent_volume_claim_retention_policy).as_ref();
        let value = policy.and_then(|policy| match when {
            "scaled" => policy.when_scaled.as_deref(),
            _ => policy.when_deleted.as_deref(),
        });
        value == Some("Delete")
    }

    fn owners(&self, ordinal: i32) -> Owners {
        let pod = self.deletes("scaled") && !self.in_range(ordinal);
        Owners { set: self.deletes("deleted") && !pod, pod }
    }

    /// The template name and the claim name of each claim of an ordinal.
    fn claim_names(&self, ordinal: i32) -> Vec<(String, String)> {
        let templates = self.spec.volume_claim_templates.iter().flatten();
        let names = templates.filter_map(|template| template.metadata.name.clone());
        names.map(|name| (name.clone(), format!("{name}-{}-{ordinal}", self.set.name()))).collect()
    }

    /// Adds a volume for each claim, replacing the template's volumes of the same names.
    pub fn mount_claims(&self, spec: &mut PodSpec, ordinal: i32) {
        let names = self.claim_names(ordinal);
        let mut volumes: Vec<Volume> = Vec::new();
        for (template, claim_name) in &names {
            volumes.push(Volume {
                name: template.clone(),
                persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                    claim_name: claim_name.clone(),
                    read_only: None,
                }),
                ..Volume::default()
            });
        }
        let others = spec.volumes.take().into_iter().flatten();
        let replaced: BTreeSet<&String> = names.iter().map(|(template, _)| template).collect();
        volumes.extend(others.filter(|it| !replaced.contains(&it.name)));
        spec.volumes = (!volumes.is_empty()).then_some(volumes);
    }

    /// Whether a pod has the volumes of its claims. They cannot be added later.
    pub fn has_claims(&self, pod: &Pod) -> bool {
        let Some(ordinal) = ordinal(pod) else {
            return false;
        };
        let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
        let mounted: BTreeSet<(&String, &String)> = (volumes.into_iter().flatten())
            .filter_map(|it| Some((&it.name, &it.persistent_volume_claim.as_ref()?.claim_name)))
            .collect();
        let names = self.claim_names(ordinal);
        names.iter().all(|(template, claim)| mounted.contains(&(template, claim)))
    }

    fn claim(&self, name: &str) -> Result<Option<Stored<PersistentVolumeClaim>>, Error> {
        self.view.get::<PersistentVolumeClaim>(self.set.namespace(), name)
    }

    /// Whether a claim is still owned by a previous pod of this ordinal, and so is about to be
    /// garbage collected.
    pub fn has_stale_claim(&self, ordinal: i32) -> Result<bool, Error> {
        if !self.deletes("scaled") {
            return Ok(false);
        }
        let pod = format!("{}-{ordinal}", self.set.name());
        for (_, name) in self.claim_names(ordinal) {
            let Some(claim) = self.claim(&name)? else {
                continue;
            };
            let mut owners = claim
                .metadata
                .owner_references
                .iter()
                .flatten()
                .filter(|owner| owner.kind == Pod::KIND);
            if owners.any(|owner| owner.name == pod) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Creates the missing claims of an ordinal. Returns false if a claim is being deleted, so that
    /// the pod must wait. Claims are created together with their pod, because a claim without a pod
    /// would be left behind on scale-down.
    pub fn create_claims(&mut self, ordinal: i32) -> Result<bool, Error> {
        let names = self.claim_names(ordinal);
        let templates = self.spec.volume_claim_templates.clone();
        let pod = format!("{}-{ordinal}", self.set.name());
        for (template, (_, name)) in templates.into_iter().flatten().zip(names) {
            if let Some(claim) = self.claim(&name)? {
                if claim.metadata.deletion_timestamp.is_some() {
                    let message = format!(
                        "create Pod {pod} in StatefulSet {} failed error: pvc {name} is being deleted",
                        self.set.name()
                    );
                    self.plan.warn(&self.set, "FailedCreate", message);
                    return Ok(false);
                }
                continue;
            }
            let claim = self.new_claim(template, &name, ordinal);
            let description = format!("Claim {{}} Pod {pod} in StatefulSet {}", self.set.name());
            let success = format!("create {description} success");
            let failure = format!("create {} failed error: ", description.replacen("{}", &name, 1));
            self.plan.create_for_owner(&claim, CreateReport::new(&self.set, &success, &failure));
        }
        Ok(true)
    }

    fn new_claim(
        &self,
        template: PersistentVolumeClaim,
        name: &str,
        ordinal: i32,
    ) -> PersistentVolumeClaim {
        let mut claim = template;
        claim.metadata.name = Some(name.to_owned());
        claim.metadata.namespace = Some(self.set.namespace().to_owned());
        let labels = claim.metadata.labels.get_or_insert_default();
        labels.extend(self.spec.selector.match_labels.clone().unwrap_or_default());
        // Set the owner at creation, so that the claim is not leaked if the StatefulSet is deleted
        // before the next reconcile.
        let owner = self.owners(ordinal).set.then(|| controller_ref(&self.set));
        claim.metadata.owner_references = owner.map(|owner| vec![owner]);
        claim.status = None;
        claim
    }

    /// Updates the owners of a pod's claims according to the retention policy. Returns whether
    /// anything had to be changed.
    pub fn update_claim_owners(&mut self, pod: &Stored<Pod>) -> Result<bool, Error> {
        let Some(ordinal) = ordinal(pod) else {
            return Ok(false);
        };
        let desired = self.owners(ordinal);
        let set_uid = self.set.uid().to_owned();
        let pod_uid = pod.uid().to_owned();
        let mut changed = false;
        for (_, name) in self.claim_names(ordinal) {
            let Some(claim) = self.claim(&name)? else {
                continue;
            };
            let of_set = belongs_to::<StatefulSet>(&claim, &set_uid);
            let of_pod = belongs_to::<Pod>(&claim, &pod_uid);
            let foreign = controller_of(claim.metadata())
                .is_some_and(|owner| owner.uid != set_uid && owner.uid != pod_uid);
            // A claim that another controller manages must not be deleted with the set or the pod.
            let desired = (desired.set && !foreign, desired.pod && !foreign);
            // Earlier versions of Kubernetes did not mark these owners as the controller.
            let lacks_controller = (of_set || of_pod) && controller_of(claim.metadata()).is_none();
            if (of_set, of_pod) == desired && !lacks_controller {
                continue;
            }
            let owner: Option<OwnerReference> = match desired {
                (true, _) => Some(controller_ref(&self.set)),
                (_, true) => Some(controller_ref(pod)),
                _ => None,
            };
            self.plan.edit(&claim.object, |value| {
                for uid in [&set_uid, &pod_uid] {
                    crate::framework::ownership::remove_owner(value, uid);
                }
                if let Some(owner) = owner {
                    array_mut(&mut value["metadata"]["ownerReferences"]).push(json!(owner));
                }
            });
            changed = true;
        }
        Ok(changed)
    }
}
