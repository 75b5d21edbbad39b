//! The phase of a volume, and what happens to it after its claim is deleted.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};
use kontiki_apimachinery::volumes::claim_volume_name;
use kontiki_base::resources::{
    CSI_DRIVERS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_ATTACHMENTS,
};
use serde_json::{Value, json};

use super::directories::volumes_of_node;
use super::{BY_CONTROLLER, PROVISIONED_BY, csi, directories, local_path};
use crate::framework::nodes::changes_reachability;
use crate::framework::prelude::*;
use crate::storage::csi::{volume_of_attachment, volumes_of_driver};

pub struct VolumePhases;

impl Controller for VolumePhases {
    fn name(&self) -> &'static str {
        "persistentvolume-binder"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PERSISTENT_VOLUMES => own_key,
            PERSISTENT_VOLUME_CLAIMS => volume_of_claim,
            // A volume can only be deleted after it has been detached.
            VOLUME_ATTACHMENTS => volume_of_attachment,
            CSI_DRIVERS => volumes_of_driver,
            // Only a ready node can create or delete a directory.
            NODES if changes_reachability => volumes_of_node,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(volume) = view.get::<PersistentVolume>("", &key.name)? else {
            return Ok(plan);
        };
        let spec = volume.spec.clone().unwrap_or_default();
        let reference = spec.claim_ref.unwrap_or_default();
        let uid = reference.uid.as_deref().unwrap_or("");
        if uid.is_empty() {
            set_phase(view, &volume, "Available", None, &mut plan);
            return Ok(plan);
        }
        let claim = view.get::<PersistentVolumeClaim>(
            reference.namespace.as_deref().unwrap_or_default(),
            reference.name.as_deref().unwrap_or_default(),
        )?;
        match claim.filter(|claim| claim.uid() == uid) {
            None => release(view, &volume, &mut plan)?,
            Some(claim) if claim_volume_name(&claim) == volume.name() => {
                directories::confirm(view, &volume, &mut plan)?;
            }
            // `ClaimBinder` writes both sides of the binding.
            Some(claim) if claim_volume_name(&claim).is_empty() => {}
            Some(_) => unbind(view, &volume, &mut plan)?,
        }
        Ok(plan)
    }
}

fn volume_of_claim(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Ok(claim) = object.typed::<PersistentVolumeClaim>() else {
        return Vec::new();
    };
    // Include the volume that may have been provisioned for the claim but is not bound yet.
    let made = local_path::name_for(&object.header.uid);
    let named = [claim_volume_name(&claim), &made]
        .map(str::to_owned)
        .into_iter()
        .filter(|name| !name.is_empty());
    named.map(|name| WorkKey::new("", name)).collect()
}

fn phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|it| it.phase.as_deref()).unwrap_or("")
}

fn set_phase(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
    phase: &str,
    message: Option<&str>,
    plan: &mut Plan,
) {
    if self::phase(volume) != phase {
        let status = PersistentVolumeStatus {
            phase: Some(phase.to_owned()),
            last_phase_transition_time: Some(view.now()),
            message: message.map(str::to_owned),
            reason: None,
        };
        plan.set_status(&volume.object, &status);
    }
}

fn is_released(volume: &PersistentVolume) -> bool {
    matches!(phase(volume), "Released" | "Failed")
}

/// Whether a released volume still has to be deleted by its driver.
pub fn is_left_to_driver(view: &View<'_>, volume: &PersistentVolume) -> Result<bool, Error> {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let is_over = is_released(volume) && policy == Some("Delete");
    Ok(is_over && (directories::is_provisioned(volume) || csi::deleter(view, volume)?.is_some()))
}

/// Marks a volume whose claim is gone as released, then applies its reclaim policy.
fn release(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
    plan: &mut Plan,
) -> Result<(), Error> {
    if !is_released(volume) {
        set_phase(view, volume, "Released", None, plan);
        return Ok(()); // the status change triggers the next reconcile
    }
    let spec = volume.spec.clone().unwrap_or_default();
    let provisioner = annotation(&volume.metadata, PROVISIONED_BY);
    match spec.persistent_volume_reclaim_policy.as_deref() {
        Some("Delete") if directories::is_provisioned(volume) => {
            directories::delete(view, volume, plan)?;
        }
        // The provisioner that has created a volume also deletes it. A CSI volume without a
        // provisioner stays released.
        Some("Delete") if provisioner.is_some() || spec.csi.is_some() => {
            csi::delete(view, volume, plan)?;
        }
        Some("Delete") => fail(
            view,
            volume,
            "VolumeFailedDelete",
            "error getting deleter volume plugin for volume",
            plan,
        ),
        Some("Recycle") => fail(
            view,
            volume,
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!",
            plan,
        ),
        _ => {}
    }
    Ok(())
}

fn fail(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
    reason: &str,
    message: &str,
    plan: &mut Plan,
) {
    if phase(volume) != "Failed" {
        set_phase(view, volume, "Failed", Some(message), plan);
        plan.warn(volume, reason, message);
    }
}

/// Frees a volume whose claim is bound to another one.
fn unbind(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let spec = volume.spec.clone().unwrap_or_default();
    let made = annotation(&volume.metadata, PROVISIONED_BY).is_some();
    if made && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete") {
        return release(view, volume, plan);
    }
    let ours = annotation(&volume.metadata, BY_CONTROLLER).is_some();
    let since = view.now();
    plan.edit(&volume.object, |value: &mut Value| {
        if ours {
            if let Some(spec) = value["spec"].as_object_mut() {
                spec.remove("claimRef");
            }
            if let Some(annotations) = value["metadata"]["annotations"].as_object_mut() {
                annotations.remove(BY_CONTROLLER);
            }
        } else if let Some(reference) = value["spec"]["claimRef"].as_object_mut() {
            // A volume that a user has reserved by name stays reserved.
            reference.remove("uid");
            reference.remove("resourceVersion");
        }
        value["status"] = json!({"phase": "Available", "lastPhaseTransitionTime": since});
    });
    Ok(())
}
