//! Finds or provisions a volume for a claim, and maintains the claim's status.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_apimachinery::volumes::{
    NodeRef, SELECTED_NODE, best, class_of, is_for, mismatch, volume_of,
};
use kontiki_state::Object;
use serde_json::{Value, json};

use super::{BY_CONTROLLER, COMPLETED, annotate, annotation, csi, local_path, refusals};
use crate::csi::Driver;
use crate::plan::Plan;
use crate::view::{Found, View, typed};
use crate::{Controller, Error, Watch, WorkKey, itself};

const CLAIMS: &str = "persistentvolumeclaims";
/// What volumes that nobody makes by themselves name as their provisioner.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Annotations by which a provisioner outside learns that a volume is wanted of it.
const PROVISIONER: [&str; 2] = [
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];

/// The controller of claims.
pub struct ClaimBinder;

struct Work<'a> {
    view: &'a View<'a>,
    claim: Found<PersistentVolumeClaim>,
    plan: Plan,
}

impl Controller for ClaimBinder {
    fn name(&self) -> &'static str {
        "persistentvolume-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: CLAIMS,
                map: itself,
            },
            Watch {
                resource: "persistentvolumes",
                map: claims_of_volume,
            },
            Watch {
                resource: "storageclasses.storage.k8s.io",
                map: open_claims,
            },
            Watch {
                resource: "csidrivers.storage.k8s.io",
                map: open_claims,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(claim) = view.get::<PersistentVolumeClaim>(&key.namespace, &key.name)? else {
            return Ok(Plan::none());
        };
        let completed = annotation(claim.metadata.annotations.as_ref(), COMPLETED).is_some();
        let mut work = Work {
            view,
            claim,
            plan: Plan::none(),
        };
        if completed {
            work.check_bound()?;
        } else if csi::is_being_made(&work.claim) || !work.claim.object.header.deleting {
            work.find_volume()?;
        }
        Ok(work.plan)
    }
}

/// Volume → the claim that it is for, or all that look for one.
fn claims_of_volume(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Ok(volume) = object.typed::<PersistentVolume>() else {
        return Vec::new();
    };
    let reference = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref());
    match reference {
        Some(claim) => vec![WorkKey::new(
            claim.namespace.as_deref().unwrap_or_default(),
            claim.name.as_deref().unwrap_or_default(),
        )],
        None => open_claims(view, object),
    }
}

/// All claims that are not bound.
fn open_claims(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let claims = view.snapshot.list(CLAIMS, None, None);
    let claims = claims.filter_map(|claim| typed::<PersistentVolumeClaim>(claim).ok());
    let open =
        claims.filter(|claim| annotation(claim.metadata.annotations.as_ref(), COMPLETED).is_none());
    open.map(|claim| WorkKey::of(&claim.object)).collect()
}

/// Whether a volume is not to be empty but a copy, a snapshot, or what somebody else fills.
fn has_source(claim: &PersistentVolumeClaim) -> bool {
    let spec = claim.spec.as_ref();
    spec.is_some_and(|spec| spec.data_source.is_some() || spec.data_source_ref.is_some())
}

impl Work<'_> {
    fn volume(&self) -> Result<Option<Found<PersistentVolume>>, Error> {
        self.view.get("", volume_of(&self.claim))
    }

    /// A claim that was bound stays so, or has lost its volume.
    fn check_bound(&mut self) -> Result<(), Error> {
        if volume_of(&self.claim).is_empty() {
            let why =
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
            self.lose("ClaimLost", why);
            return Ok(());
        }
        match self.volume()? {
            None => {
                let why = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
                self.lose("ClaimLost", why);
            }
            Some(volume) => {
                let free = volume
                    .spec
                    .as_ref()
                    .is_some_and(|it| it.claim_ref.is_none());
                if free || is_for(&volume, &self.claim) {
                    local_path::grow(&volume, &self.claim, &mut self.plan);
                    csi::grow(self.view, &volume, &self.claim, &mut self.plan)?;
                    self.bind(&volume);
                } else {
                    let why =
                        "Two claims are bound to the same volume, this one is bound incorrectly";
                    self.lose("ClaimMisbound", why);
                }
            }
        }
        Ok(())
    }

    fn lose(&mut self, reason: &str, why: &str) {
        if self.set_phase("Lost") {
            self.plan.warn(&self.claim, reason, why);
        }
    }

    /// Whether the phase is news.
    fn set_phase(&mut self, phase: &str) -> bool {
        let before = self.plan.writes.len();
        self.plan.edit_status(&self.claim.object, |value| {
            value["status"]["phase"] = json!(phase);
            if phase != "Bound"
                && let Some(status) = value["status"].as_object_mut()
            {
                status.remove("capacity");
                status.remove("accessModes");
            }
        });
        self.plan.writes.len() > before
    }

    fn find_volume(&mut self) -> Result<(), Error> {
        let is_being_made = csi::is_being_made(&self.claim);
        if !is_being_made && !volume_of(&self.claim).is_empty() {
            return self.take_named();
        }
        let class = class_of(&self.claim).to_owned();
        let class = self.view.get::<StorageClass>("", &class)?;
        let annotations = self.claim.metadata.annotations.clone();
        let node = annotation(annotations.as_ref(), SELECTED_NODE);
        let node = match node {
            Some(name) => self.view.get::<Node>("", name)?,
            None => None,
        };
        if is_being_made {
            // Whatever else there is by now: nobody else knows of that volume.
            return self.provision(class, node.as_ref());
        }
        let first = "WaitForFirstConsumer";
        let binding = class
            .as_ref()
            .and_then(|it| it.volume_binding_mode.as_deref());
        let waits = binding == Some(first) && node.is_none();
        let (volumes, odd) = self.view.sift::<PersistentVolume>(None);
        // One that is kept for this claim is waited for also when it cannot be read.
        let is_kept = |volume: &Arc<Object>| {
            let value = volume.value();
            let claim = &value["spec"]["claimRef"];
            claim["namespace"] == self.claim.namespace() && claim["name"] == self.claim.name()
        };
        if let Some(volume) = odd.into_iter().find(is_kept) {
            typed::<PersistentVolume>(volume)?;
        }
        let labels = node.as_ref().and_then(|node| node.metadata.labels.clone());
        let labels = labels.unwrap_or_default();
        let from = node.as_ref().map(|node| NodeRef {
            name: node.name(),
            labels: &labels,
        });
        let all = volumes.iter().map(|volume| &**volume);
        let chosen = best(all, &self.claim, from, waits);
        let chosen = chosen.and_then(|it| it.metadata.name.as_deref());
        if let Some(volume) = volumes.iter().find(|it| Some(it.name()) == chosen) {
            self.bind(volume);
            return Ok(());
        }
        self.set_phase("Pending");
        if waits {
            let why = "waiting for first consumer to be created before binding";
            self.plan.event(&self.claim, first, why);
            refusals::forget_old(self.view, &self.claim, &mut self.plan);
        } else if class_of(&self.claim).is_empty() {
            let why = "no persistent volumes available for this claim and no storage class is set";
            self.plan.event(&self.claim, "FailedBinding", why);
        } else {
            self.provision(class, node.as_ref())?;
        }
        Ok(())
    }

    /// A claim that names its volume waits for that one.
    fn take_named(&mut self) -> Result<(), Error> {
        let name = volume_of(&self.claim).to_owned();
        let Some(volume) = self.volume()? else {
            self.set_phase("Pending");
            let why = format!("volume \"{name}\" not found");
            self.plan.warn(&self.claim, "FailedBinding", why);
            return Ok(());
        };
        let free = volume
            .spec
            .as_ref()
            .is_some_and(|it| it.claim_ref.is_none());
        if !free && !is_for(&volume, &self.claim) {
            self.set_phase("Pending");
            let why = format!("volume \"{name}\" already bound to a different claim.");
            self.plan.warn(&self.claim, "FailedBinding", why);
        } else if let Some(why) = mismatch(&volume, &self.claim) {
            self.set_phase("Pending");
            let why = format!("Cannot bind to requested volume \"{name}\": {why}");
            self.plan.warn(&self.claim, "VolumeMismatch", why);
        } else {
            self.bind(&volume);
        }
        Ok(())
    }

    /// Writes both sides.
    fn bind(&mut self, volume: &Found<PersistentVolume>) {
        let reserved = volume
            .spec
            .as_ref()
            .is_some_and(|it| it.claim_ref.is_some());
        let chosen = volume_of(&self.claim).is_empty();
        let (claim, spec) = (&self.claim, volume.spec.clone().unwrap_or_default());
        let reference = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "namespace": claim.namespace(), "name": claim.name(), "uid": claim.uid(),
            "resourceVersion": claim.object.revision.to_string(),
        });
        let known = spec.claim_ref.as_ref().and_then(|it| it.uid.as_deref()) == Some(claim.uid());
        let since = self.view.now();
        self.plan.edit(&volume.object, |value: &mut Value| {
            if !known {
                value["spec"]["claimRef"] = reference;
            }
            if !reserved {
                annotate(value, BY_CONTROLLER);
            }
            if value["status"]["phase"] != "Bound" {
                value["status"]["phase"] = json!("Bound");
                value["status"]["lastPhaseTransitionTime"] = json!(since);
            }
        });
        self.plan.edit(&claim.object, |value: &mut Value| {
            value["spec"]["volumeName"] = json!(volume.name());
            if chosen {
                annotate(value, BY_CONTROLLER);
            }
            annotate(value, COMPLETED);
            refusals::forget(value);
            value["status"]["phase"] = json!("Bound");
            value["status"]["accessModes"] = json!(spec.access_modes);
            if value["status"]["capacity"]["storage"].is_null() {
                value["status"]["capacity"] = json!(spec.capacity);
            }
        });
        self.plan.atomic = true;
    }

    fn provision(
        &mut self,
        class: Option<Found<StorageClass>>,
        node: Option<&Found<Node>>,
    ) -> Result<(), Error> {
        let Some(class) = class else {
            let name = class_of(&self.claim);
            let why = format!("storageclass.storage.k8s.io \"{name}\" not found");
            self.plan.warn(&self.claim, "ProvisioningFailed", why);
            if self.claim.object.header.deleting {
                // The StorageClass is gone, so its provisioner is unknown.
                self.plan.edit(&self.claim.object, |value| {
                    remove_finalizer(value, csi::BEING_MADE);
                });
            }
            return Ok(());
        };
        let driver = Driver::served(self.view, &class.provisioner)?;
        let is_ours = driver.is_some() || class.provisioner == local_path::PROVISIONER;
        if is_ours && has_source(&self.claim) {
            let why = "volumes with content from elsewhere are made by drivers with sidecars only";
            self.plan.warn(&self.claim, "ProvisioningFailed", why);
            return Ok(());
        }
        if let Some(driver) = driver {
            return csi::make(
                self.view,
                &driver,
                &self.claim,
                &class,
                node,
                &mut self.plan,
            );
        }
        if csi::is_being_made(&self.claim) {
            // Its driver has sidecars by now, which know the volume by the same name.
            self.plan.edit(&self.claim.object, |value| {
                remove_finalizer(value, csi::BEING_MADE);
            });
            return Ok(());
        }
        match class.provisioner.as_str() {
            NO_PROVISIONER => {}
            local_path::PROVISIONER => self.create_local(&class, node),
            outside => self.wait_for_provisioner(outside),
        }
        Ok(())
    }

    fn create_local(&mut self, class: &StorageClass, node: Option<&Found<Node>>) {
        match local_path::volume(&self.claim, class, node.map(|node| &**node)) {
            Ok(volume) => {
                self.plan.create(&volume);
                let name = volume.metadata.name.unwrap_or_default();
                let message = format!("Successfully provisioned volume {name}");
                let reason = "ProvisioningSucceeded";
                self.plan.event(&self.claim, reason, message);
            }
            Err(why) => self.plan.warn(&self.claim, "ProvisioningFailed", why),
        }
    }

    /// Tells a provisioner outside of the cluster's own controllers that the claim is its to serve.
    fn wait_for_provisioner(&mut self, name: &str) {
        self.plan.writes.clear();
        self.plan.edit(&self.claim.object, |value| {
            for annotation in PROVISIONER {
                value["metadata"]["annotations"][annotation] = json!(name);
            }
            value["status"]["phase"] = json!("Pending");
        });
        let why = format!(
            "Waiting for a volume to be created either by the external provisioner '{name}' or manually by \
             the system administrator. If volume creation is delayed, please verify that the provisioner is \
             running and correctly registered."
        );
        self.plan.event(&self.claim, "ExternalProvisioning", why);
    }
}
