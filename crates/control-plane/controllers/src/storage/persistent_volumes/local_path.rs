//! The built-in provisioner: volumes are directories of a node. The agent creates the directory at the first mount, and removes
//! it after the volume is deleted. Its StorageClass is the default as long as no other one is.
//!
//! A volume has a handle instead of a path, so that each agent decides where it stores its volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
    VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
pub use kontiki_apimachinery::volumes::LOCAL_PATH as PROVISIONER;
use kontiki_apimachinery::volumes::{
    NODE_ATTRIBUTE, capacity, claim_class_name, requested_storage,
};
use serde_json::{Value, json};

use super::{PROVISIONED_BY, annotation};
use crate::framework::prelude::*;

const HOSTNAME: &str = "kubernetes.io/hostname";
const CLASS: &str = "local-path";

/// The built-in StorageClass.
pub fn class() -> StorageClass {
    let default = "storageclass.kubernetes.io/is-default-class";
    StorageClass {
        metadata: ObjectMeta {
            name: Some(CLASS.into()),
            annotations: Some(BTreeMap::from([(default.into(), "true".into())])),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.into(),
        allow_volume_expansion: Some(true),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        ..StorageClass::default()
    }
}

/// The name of the volume that is provisioned for a claim.
pub fn name_for(claim_uid: &str) -> String {
    format!("pvc-{claim_uid}")
}

/// A new volume for a claim on the selected node. The error is the message of the `ProvisioningFailed` event.
pub fn volume(
    claim: &Stored<PersistentVolumeClaim>,
    class: &StorageClass,
    node: Option<&Node>,
) -> Result<PersistentVolume, String> {
    let spec = claim.spec.clone().unwrap_or_default();
    let Some(node) = node else {
        return Err(
            "no node has been selected: volumeBindingMode must be WaitForFirstConsumer".into(),
        );
    };
    let labels = node.metadata.labels.as_ref();
    let Some(host) = labels.and_then(|labels| labels.get(HOSTNAME)) else {
        return Err(format!("the selected node has no label {HOSTNAME}"));
    };
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err("a directory cannot be a volume of mode Block".into());
    }
    let shared = |mode: &&String| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
    if let Some(mode) = spec.access_modes.iter().flatten().find(shared) {
        return Err(format!(
            "a directory of one node cannot be mounted {mode}: ReadWriteOnce and ReadWriteOncePod are supported"
        ));
    }
    let requests = spec
        .resources
        .and_then(|it| it.requests)
        .unwrap_or_default();
    let name = name_for(claim.uid());
    let node = node.metadata.name.clone().unwrap_or_default();
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            annotations: Some(BTreeMap::from([(
                PROVISIONED_BY.into(),
                PROVISIONER.into(),
            )])),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            capacity: requests
                .get("storage")
                .map(|storage| BTreeMap::from([("storage".into(), storage.clone())])),
            access_modes: spec.access_modes,
            volume_mode: Some("Filesystem".into()),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: Some(claim_class_name(claim).to_owned()),
            mount_options: class.mount_options.clone(),
            claim_ref: Some(reference_to(claim)),
            csi: Some(CSIPersistentVolumeSource {
                driver: PROVISIONER.into(),
                volume_handle: name,
                volume_attributes: Some(BTreeMap::from([(NODE_ATTRIBUTE.into(), node)])),
                ..CSIPersistentVolumeSource::default()
            }),
            node_affinity: Some(node_affinity(host)),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

/// A volume's reference to its claim.
pub fn reference_to(claim: &Stored<PersistentVolumeClaim>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: Some(claim.namespace().into()),
        name: Some(claim.name().into()),
        uid: Some(claim.uid().into()),
        ..ObjectReference::default()
    }
}

fn node_affinity(host: &str) -> VolumeNodeAffinity {
    VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms: vec![NodeSelectorTerm {
                match_expressions: Some(vec![NodeSelectorRequirement {
                    key: HOSTNAME.into(),
                    operator: "In".into(),
                    values: Some(vec![host.into()]),
                }]),
                match_fields: None,
            }],
        }),
    }
}

/// Grants any expansion at once, since a directory is only limited by its disk.
pub fn expand(
    volume: &Stored<PersistentVolume>,
    claim: &Stored<PersistentVolumeClaim>,
    plan: &mut Plan,
) {
    let ours =
        annotation(volume.metadata.annotations.as_ref(), PROVISIONED_BY) == Some(PROVISIONER);
    if !ours || requested_storage(claim) <= capacity(volume) {
        return;
    }
    let spec = claim.spec.clone().unwrap_or_default();
    let requests = spec
        .resources
        .and_then(|it| it.requests)
        .unwrap_or_default();
    let Some(Quantity(desired)) = requests.get("storage") else {
        return;
    };
    plan.edit(&volume.object, |value: &mut Value| {
        value["spec"]["capacity"]["storage"] = json!(desired);
    });
    plan.edit_status(&claim.object, |value: &mut Value| {
        value["status"]["capacity"]["storage"] = json!(desired);
    });
    plan.atomic = true;
}
