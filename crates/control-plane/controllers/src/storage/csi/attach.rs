//! Decides which volumes have to be attached to which nodes, and writes a VolumeAttachment for each
//! such pair (upstream's `attachdetach` controller). The attacher of the driver acts on these
//! objects.
//!
//! A pod is normally removed only after its node has unmounted its volumes, but it can be
//! force-deleted. So a volume also stays attached while it is listed in the `volumesInUse` of a
//! live node.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{
    CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec,
};
use kontiki_apimachinery::pod::node_name;
use kontiki_apimachinery::volumes::{
    attachment_name, claim_volume_name, is_attachment_name, is_reserved_for, pod_claim_names,
    unique_volume_name,
};
use kontiki_base::resources::{
    CSI_DRIVERS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, VOLUME_ATTACHMENTS,
};

use super::{attachments_of, driver_of, volume_of_attachment, volumes_of_driver};
use crate::framework::nodes::is_out_of_service;
use crate::framework::pods::{is_finished, may_have_claims};
use crate::framework::prelude::*;
use crate::storage::claim_users::claim_users;

/// After a node has been unreachable for this long, its volumes are considered unused (upstream's
/// `maxWaitForUnmountDuration`).
const MAX_UNMOUNT_WAIT_MS: u64 = 360_000;

/// The controller has one work key for each PersistentVolume.
pub struct AttachDetach;

impl Controller for AttachDetach {
    fn name(&self) -> &'static str {
        "persistentvolume-attach-detach-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PODS => volumes_of_pod,
            PERSISTENT_VOLUME_CLAIMS => volume_of_claim,
            PERSISTENT_VOLUMES => own_key,
            VOLUME_ATTACHMENTS => volume_of_attachment,
            NODES => volumes_of_node,
            CSI_DRIVERS => volumes_of_driver,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let volume = view.get::<PersistentVolume>("", &key.name)?;
        if volume.as_ref().is_some_and(|volume| driver_of(volume).is_none()) {
            return Ok(plan);
        }
        let mut attached = attachments_of(view, &key.name)?;
        // VolumeAttachments that other components have created are unrelated to pods.
        attached.retain(|it| is_attachment_name(it.name()));
        let users = match &volume {
            Some(volume) if needs_attaching(view, volume)? => users(view, volume)?,
            _ => Vec::new(),
        };
        for attachment in &attached {
            let node = &attachment.spec.node_name;
            let is_desired = users.iter().any(|(desired, _)| desired == node);
            if !is_desired
                && attachment.metadata.deletion_timestamp.is_none()
                && !is_used(view, volume.as_ref(), node, &mut plan)?
            {
                plan.delete(&attachment.object);
            }
        }
        if let Some(volume) = &volume {
            attach(volume, &attached, &users, &mut plan);
        }
        Ok(plan)
    }
}

/// Creates missing VolumeAttachments. A single-node volume is attached to a new node only after it
/// has left the old one.
fn attach(
    volume: &Stored<PersistentVolume>,
    attached: &[Stored<VolumeAttachment>],
    users: &[(String, Stored<PartialPod>)],
    plan: &mut Plan,
) {
    let Some((driver, handle)) = driver_of(volume) else {
        return;
    };
    let spec = volume.spec.as_ref();
    let mut modes = spec.and_then(|it| it.access_modes.as_ref()).into_iter().flatten();
    let is_shared = modes.any(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany"));
    let mut is_attached_elsewhere = !attached.is_empty();
    for (node, pod) in users {
        if let Some(existing) = attached.iter().find(|it| it.spec.node_name == *node) {
            if let Some(message) = error(existing) {
                let name = volume.name();
                let message = format!("AttachVolume.Attach failed for volume {name:?} : {message}");
                plan.warn(pod, "FailedAttachVolume", message);
            }
            continue;
        }
        if !is_shared && is_attached_elsewhere {
            let message = format!(
                "Multi-Attach error for volume {:?} Volume is already exclusively attached to one node and can't be \
                 attached to another",
                volume.name()
            );
            plan.warn(pod, "FailedAttachVolume", message);
            continue;
        }
        is_attached_elsewhere = true;
        plan.create(&VolumeAttachment {
            metadata: ObjectMeta {
                name: Some(attachment_name(handle, driver, node)),
                ..ObjectMeta::default()
            },
            spec: VolumeAttachmentSpec {
                attacher: driver.to_owned(),
                node_name: node.clone(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: Some(volume.name().to_owned()),
                    inline_volume_spec: None,
                },
            },
            status: None,
        });
    }
}

fn error(attachment: &VolumeAttachment) -> Option<&str> {
    let status = attachment.status.as_ref().filter(|it| !it.attached)?;
    status.attach_error.as_ref()?.message.as_deref()
}

/// Volumes must be attached unless their CSIDriver sets `attachRequired: false`.
fn needs_attaching(view: &View<'_>, volume: &PersistentVolume) -> Result<bool, Error> {
    let Some((driver, _)) = driver_of(volume) else {
        return Ok(false);
    };
    let found = view.get::<CSIDriver>("", driver)?;
    Ok(found.is_none_or(|found| found.spec.attach_required != Some(false)))
}

/// The nodes of the pods that use a volume, each with one of them.
fn users(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
) -> Result<Vec<(String, Stored<PartialPod>)>, Error> {
    let spec = volume.spec.as_ref();
    let Some(claim) = spec.and_then(|spec| spec.claim_ref.as_ref()) else {
        return Ok(Vec::new());
    };
    let [namespace, name] = [&claim.namespace, &claim.name].map(|it| it.as_deref().unwrap_or(""));
    let claim = view.get::<PersistentVolumeClaim>(namespace, name)?;
    if !claim.is_some_and(|claim| {
        is_reserved_for(volume, &claim) && claim_volume_name(&claim) == volume.name()
    }) {
        return Ok(Vec::new());
    }
    let mut users: Vec<(String, Stored<PartialPod>)> = Vec::new();
    let mut nodes = BTreeSet::new();
    // The volumes of an undecodable pod are still protected by its node's `volumesInUse`.
    for pod in claim_users(view, namespace).of(view, namespace, name) {
        if let Some(node) = node_name(&pod)
            && !is_finished(&pod)
            && nodes.insert(node.to_owned())
        {
            users.push((node.to_owned(), pod));
        }
    }
    Ok(users)
}

/// Whether a node still reports the volume as in use, and has not been unready for too long.
fn is_used(
    view: &View<'_>,
    volume: Option<&Stored<PersistentVolume>>,
    node: &str,
    plan: &mut Plan,
) -> Result<bool, Error> {
    let Some((driver, handle)) = volume.and_then(|volume| driver_of(volume)) else {
        return Ok(false);
    };
    let found = view.get::<Node>("", node)?.filter(|found| !is_out_of_service(found));
    let Some(status) = found.as_ref().and_then(|found| found.status.as_ref()) else {
        return Ok(false);
    };
    let name = unique_volume_name(driver, handle);
    if !status.volumes_in_use.iter().flatten().any(|used| *used == name) {
        return Ok(false);
    }
    let ready = status.conditions.iter().flatten().find(|it| it.type_ == "Ready");
    let Some(unready) = ready.filter(|ready| ready.status != "True") else {
        return Ok(true);
    };
    let since_ms = unready.last_transition_time.as_ref().map_or(0, unix_ms);
    let left_ms = (since_ms + MAX_UNMOUNT_WAIT_MS).saturating_sub(view.now_ms);
    if left_ms > 0 {
        plan.requeue_after_ms(left_ms);
    }
    Ok(left_ms > 0)
}

fn volume_of_claim(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let claim = object.typed::<PersistentVolumeClaim>().ok();
    let name =
        claim.map(|claim| claim_volume_name(&claim).to_owned()).filter(|name| !name.is_empty());
    name.map(|name| WorkKey::new("", name)).into_iter().collect()
}

fn volumes_of_pod(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !may_have_claims(object) {
        return Vec::new();
    }
    let Ok(pod) = object.typed::<PartialPod>() else {
        return Vec::new();
    };
    if node_name(&pod).is_none() {
        return Vec::new();
    }
    pod_claim_names(&pod)
        .into_iter()
        .filter_map(|name| {
            view.snapshot.find(PERSISTENT_VOLUME_CLAIMS, &object.key.namespace, &name)
        })
        .flat_map(|claim| volume_of_claim(view, &claim))
        .collect()
}

/// Maps a node to the volumes attached to it, because it may have unmounted some.
fn volumes_of_node(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let own = view.indexes.attachments.borrow_mut().of_node(view, &object.key.name);
    own.iter().flat_map(|it| volume_of_attachment(view, it)).collect()
}
