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
use k8s_openapi::{Metadata, Resource};
use kontiki_base::resources::PERSISTENT_VOLUME_CLAIMS;
use serde_json::json;

use super::Reconciler;
use super::summary::Member;
use crate::framework::ownership::remove_owner;
use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;

/// Whether a pod should run, or is beyond `spec.replicas`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    Wanted,
    Condemned,
}

/// The object with which a claim is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClaimOwner {
    Nobody,
    Set,
    Pod,
}

/// The parts of a StatefulSet that decide which claims its pods have, and who owns them.
#[derive(Clone, Default, PartialEq)]
pub struct ClaimRules {
    namespace: String,
    set_name: String,
    set_uid: String,
    /// The names of the claim templates.
    templates: Vec<String>,
    deletes_when_scaled: bool,
    deletes_when_deleted: bool,
}

fn belongs_to<T: Resource>(claim: &PersistentVolumeClaim, uid: &str) -> bool {
    let mut owners =
        claim.metadata.owner_references.iter().flatten().filter(|owner| owner.kind == T::KIND);
    owners.any(|owner| owner.uid == uid)
}

impl ClaimRules {
    pub fn of(set: &Stored<StatefulSet>) -> Self {
        let templates = set.spec.volume_claim_templates.iter().flatten();
        let policy = set.spec.persistent_volume_claim_retention_policy.clone().unwrap_or_default();
        Self {
            namespace: set.namespace().to_owned(),
            set_name: set.name().to_owned(),
            set_uid: set.uid().to_owned(),
            templates: templates.filter_map(|template| template.metadata.name.clone()).collect(),
            deletes_when_scaled: policy.when_scaled.as_deref() == Some("Delete"),
            deletes_when_deleted: policy.when_deleted.as_deref() == Some("Delete"),
        }
    }

    fn owner(&self, membership: Membership) -> ClaimOwner {
        if self.deletes_when_scaled && membership == Membership::Condemned {
            ClaimOwner::Pod
        } else if self.deletes_when_deleted {
            ClaimOwner::Set
        } else {
            ClaimOwner::Nobody
        }
    }

    /// The template name and the claim name of each claim of an ordinal.
    fn names(&self, ordinal: i32) -> Vec<(String, String)> {
        let claim_name = |template: &String| format!("{template}-{}-{ordinal}", self.set_name);
        self.templates.iter().map(|template| (template.clone(), claim_name(template))).collect()
    }

    /// Adds a volume for each claim, replacing the template's volumes of the same names.
    pub fn mount(&self, spec: &mut PodSpec, ordinal: i32) {
        let names = self.names(ordinal);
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
    pub fn are_mounted(&self, pod: &Pod, ordinal: i32) -> bool {
        let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
        let mounted: BTreeSet<(&String, &String)> = (volumes.into_iter().flatten())
            .filter_map(|it| Some((&it.name, &it.persistent_volume_claim.as_ref()?.claim_name)))
            .collect();
        let names = self.names(ordinal);
        names.iter().all(|(template, claim)| mounted.contains(&(template, claim)))
    }

    /// Whether all claims of an ordinal exist, and none is being deleted.
    pub fn all_exist(&self, view: &View<'_>, ordinal: i32) -> bool {
        self.names(ordinal).iter().all(|(_, name)| {
            let claim = view.snapshot.find(PERSISTENT_VOLUME_CLAIMS, &self.namespace, name);
            claim.is_some_and(|claim| !claim.header.deleting)
        })
    }

    /// The claims of a pod whose owners do not follow the retention policy, each with the owner
    /// that it should have.
    pub fn owner_changes(
        &self,
        view: &View<'_>,
        pod: &Object,
        ordinal: i32,
        membership: Membership,
    ) -> Result<Vec<(Stored<PersistentVolumeClaim>, ClaimOwner)>, Error> {
        let pod_uid = &*pod.header.uid;
        let mut changes = Vec::new();
        for (_, name) in self.names(ordinal) {
            let Some(claim) = view.get::<PersistentVolumeClaim>(&self.namespace, &name)? else {
                continue;
            };
            let of_set = belongs_to::<StatefulSet>(&claim, &self.set_uid);
            let of_pod = belongs_to::<Pod>(&claim, pod_uid);
            let controller = controller_of(claim.metadata());
            // A claim that another controller manages must not be deleted with the set or the pod.
            let is_foreign =
                controller.is_some_and(|it| it.uid != self.set_uid && it.uid != pod_uid);
            let desired = if is_foreign { ClaimOwner::Nobody } else { self.owner(membership) };
            // Earlier versions of Kubernetes did not mark these owners as the controller.
            let lacks_controller = (of_set || of_pod) && controller.is_none();
            if of_set != (desired == ClaimOwner::Set)
                || of_pod != (desired == ClaimOwner::Pod)
                || lacks_controller
            {
                changes.push((claim, desired));
            }
        }
        Ok(changes)
    }
}

impl Reconciler<'_> {
    fn claim(&self, name: &str) -> Result<Option<Stored<PersistentVolumeClaim>>, Error> {
        self.view.get::<PersistentVolumeClaim>(self.set.namespace(), name)
    }

    /// Whether a claim is still owned by a previous pod of this ordinal, and so is about to be
    /// garbage collected.
    pub fn has_stale_claim(&self, ordinal: i32) -> Result<bool, Error> {
        if !self.pods.rules.claims.deletes_when_scaled {
            return Ok(false);
        }
        let pod = format!("{}-{ordinal}", self.set.name());
        for (_, name) in self.pods.rules.claims.names(ordinal) {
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
        let names = self.pods.rules.claims.names(ordinal);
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
            let claim = self.new_claim(template, &name);
            let description = format!("Claim {{}} Pod {pod} in StatefulSet {}", self.set.name());
            let success = format!("create {description} success");
            let failure = format!("create {} failed error: ", description.replacen("{}", &name, 1));
            self.plan.create_for_owner(&claim, CreateReport::new(&self.set, &success, &failure));
        }
        Ok(true)
    }

    fn new_claim(&self, template: PersistentVolumeClaim, name: &str) -> PersistentVolumeClaim {
        let mut claim = template;
        claim.metadata.name = Some(name.to_owned());
        claim.metadata.namespace = Some(self.set.namespace().to_owned());
        let labels = claim.metadata.labels.get_or_insert_default();
        labels.extend(self.spec.selector.match_labels.clone().unwrap_or_default());
        // Set the owner at creation, so that the claim is not leaked if the StatefulSet is deleted
        // before the next reconcile.
        let owner = self.pods.rules.claims.deletes_when_deleted.then(|| controller_ref(&self.set));
        claim.metadata.owner_references = owner.map(|owner| vec![owner]);
        claim.status = None;
        claim
    }

    /// Updates the owners of a pod's claims according to the retention policy. Returns whether
    /// anything had to be changed.
    pub fn update_claim_owners(
        &mut self,
        pod: &Member,
        membership: Membership,
    ) -> Result<bool, Error> {
        let rules = &self.pods.rules.claims;
        let changes = rules.owner_changes(self.view, &pod.object, pod.ordinal, membership)?;
        for (claim, owner) in &changes {
            let owner = match owner {
                ClaimOwner::Nobody => None,
                ClaimOwner::Set => Some(controller_ref(&self.set)),
                ClaimOwner::Pod => Some(controller_ref(&typed::<PartialPod>(pod.object.clone())?)),
            };
            self.plan.edit(&claim.object, |value| {
                remove_owner(value, &rules.set_uid);
                remove_owner(value, &pod.object.header.uid);
                if let Some(owner) = owner {
                    array_mut(&mut value["metadata"]["ownerReferences"]).push(json!(owner));
                }
            });
        }
        Ok(!changes.is_empty())
    }
}
