//! The PersistentVolumes of the built-in provisioner, which are directories of a node.
//!
//! A volume has a handle instead of a path, so that each agent decides where it stores its volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
    VolumeNodeAffinity,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{LOCAL_PATH, NODE_ATTRIBUTE, claim_class_name, is_btrfs_handle};

/// The name of the built-in StorageClass.
pub const LOCAL_PATH_CLASS: &str = "local-path";
/// The annotation with the provisioner that created a volume.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The annotation of a local-path volume with its [`DirectoryState`].
pub const DIRECTORY_STATE: &str = "storage.kontiki.io/directory";
/// The label of nodes that run on the same machine and can use each other's volume directories.
/// Such nodes have the same value. Their data directories are named after the nodes, and have the
/// same parent directory.
pub const MACHINE_LABEL: &str = "storage.kontiki.io/machine";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The state of a local-path volume's directory, as far as the control plane knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryState {
    /// The volume is new, so its directory has yet to be created.
    Pending,
    /// The directory has existed. If it is missing, data has been lost.
    Created,
    /// The volume has no annotation, because a user or an older version created it.
    Unknown,
}

impl DirectoryState {
    pub const PENDING: &str = "Pending";
    pub const CREATED: &str = "Created";

    pub fn of(volume: &PersistentVolume) -> Self {
        match crate::meta::annotation(&volume.metadata, DIRECTORY_STATE) {
            Some(Self::PENDING) => Self::Pending,
            Some(Self::CREATED) => Self::Created,
            _ => Self::Unknown,
        }
    }
}

/// The node and the handle of a local-path volume; `None` for other volumes.
pub fn local_source(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    let node = source.volume_attributes.as_ref()?.get(NODE_ATTRIBUTE)?;
    (source.driver == LOCAL_PATH).then_some((node.as_str(), source.volume_handle.as_str()))
}

/// Why a directory cannot be the volume of a claim.
#[derive(Debug, thiserror::Error)]
pub enum LocalVolumeError {
    #[error("the selected node has no label {HOSTNAME}")]
    NoHostname,
    #[error("a directory cannot be a volume of mode Block")]
    Block,
    #[error(
        "a local volume is a directory on one node, and does not support the access mode {0}. Use \
         ReadWriteOnce, or a StorageClass for a network file system."
    )]
    AccessMode(String),
}

/// A `Pending` volume on a node, reserved for a claim and named like its directory. It has no
/// reclaim policy yet.
pub fn local_volume(
    claim: &PersistentVolumeClaim,
    node: &Node,
    handle: &str,
) -> Result<PersistentVolume, LocalVolumeError> {
    let spec = claim.spec.clone().unwrap_or_default();
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err(LocalVolumeError::Block);
    }
    let storage = spec.resources.and_then(|it| it.requests?.remove("storage"));
    let mut volume = PersistentVolume {
        metadata: ObjectMeta {
            name: Some(handle.into()),
            annotations: Some(BTreeMap::from([
                (PROVISIONED_BY.into(), LOCAL_PATH.into()),
                (DIRECTORY_STATE.into(), DirectoryState::PENDING.into()),
            ])),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            capacity: storage.map(|storage| BTreeMap::from([("storage".into(), storage)])),
            access_modes: spec.access_modes,
            volume_mode: Some("Filesystem".into()),
            storage_class_name: Some(claim_class_name(claim).to_owned()),
            claim_ref: Some(claim_reference(claim)),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    };
    relocate(&mut volume, node, handle)?;
    Ok(volume)
}

/// Points a volume at a directory of a node.
pub fn relocate(
    volume: &mut PersistentVolume,
    node: &Node,
    handle: &str,
) -> Result<(), LocalVolumeError> {
    let spec = volume.spec.get_or_insert_default();
    let label = |key: &str| node.metadata.labels.as_ref()?.get(key);
    let host = label(HOSTNAME).ok_or(LocalVolumeError::NoHostname)?;
    let shared = |mode: &&String| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
    let machine = if is_btrfs_handle(handle) { None } else { label(MACHINE_LABEL) };
    spec.node_affinity = Some(match (spec.access_modes.iter().flatten().find(shared), machine) {
        (None, _) => node_affinity(HOSTNAME, host),
        (Some(_), Some(machine)) => node_affinity(MACHINE_LABEL, machine),
        (Some(mode), None) => return Err(LocalVolumeError::AccessMode(mode.clone())),
    });
    let node = node.metadata.name.clone().unwrap_or_default();
    spec.csi = Some(CSIPersistentVolumeSource {
        driver: LOCAL_PATH.into(),
        volume_handle: handle.into(),
        volume_attributes: Some(BTreeMap::from([(NODE_ATTRIBUTE.into(), node)])),
        ..CSIPersistentVolumeSource::default()
    });
    Ok(())
}

/// A volume's reference to its claim.
pub fn claim_reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Whether a volume can be used by all nodes on its machine (see [`MACHINE_LABEL`]).
pub fn is_shared_on_machine(volume: &PersistentVolume) -> bool {
    let required = volume.spec.as_ref().and_then(|it| it.node_affinity.as_ref()?.required.as_ref());
    required
        .into_iter()
        .flat_map(|it| &it.node_selector_terms)
        .flat_map(|term| term.match_expressions.iter().flatten())
        .any(|it| it.key == MACHINE_LABEL)
}

fn node_affinity(label: &str, value: &str) -> VolumeNodeAffinity {
    VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms: vec![NodeSelectorTerm {
                match_expressions: Some(vec![NodeSelectorRequirement {
                    key: label.into(),
                    operator: "In".into(),
                    values: Some(vec![value.into()]),
                }]),
                match_fields: None,
            }],
        }),
    }
}
