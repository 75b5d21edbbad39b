//! Rules about volumes and claims that controllers, the scheduler, the dispatcher and agents share:
//! what a claim requests, which volumes satisfy it, and from which nodes a volume can be accessed.
//!
//! Not here: binding decisions, and the validation of volumes and claims.

mod local_path;
mod standby;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, Pod, TopologySelectorTerm,
};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub use self::local_path::{
    DIRECTORY_STATE, DirectoryState, LOCAL_PATH_CLASS, LocalVolumeError, MACHINE_LABEL,
    PROVISIONED_BY, claim_reference, is_shared_on_machine, local_source, local_volume, relocate,
};
pub use self::standby::{
    BTRFS_SUFFIX, LEASE_PORT, STANDBY_CLASS, STANDBY_PROVISIONER, is_btrfs_handle, is_btrfs_volume,
};
use crate::meta::annotation;
use crate::pod::resources;
use crate::quantity::Quantity;
use crate::scheduling::node_terms_match;
use crate::{label_selector, time};

/// Provisioner and driver name of the local directories that agents manage.
pub const LOCAL_PATH: &str = "local-path.kontiki.io";
/// The volume attribute that names the node of a local-path volume.
pub const NODE_ATTRIBUTE: &str = "node";
/// The deprecated predecessor of `spec.storageClassName`.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Annotation of a claim with the node that the scheduler chose for its first consumer.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Claim annotation with the nodes that recently failed to provision its volume: the time of the
/// last failure and then the node names, separated by spaces.
pub const FAILED_NODES: &str = "storage.kontiki.io/refusing-nodes";
/// Finalizer that protects a claim while a pod uses it.
pub const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// Finalizer that protects a volume while a claim or node uses it, or a driver has yet to delete
/// it.
pub const PV_PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";
/// Finalizer that protects a VolumeAttributesClass while a claim or volume refers to it.
pub const VAC_PROTECTION_FINALIZER: &str = "kubernetes.io/vac-protection";

/// The properties of a node that volume topology depends on.
#[derive(Debug, Clone, Copy)]
pub struct NodeRef<'a> {
    pub name: &'a str,
    pub labels: &'a BTreeMap<String, String>,
}

/// The names of the claims that a pod uses, including those of ephemeral volumes.
pub fn pod_claim_names(pod: &Pod) -> Vec<String> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let spec = pod.spec.as_ref();
    let volumes = spec.and_then(|spec| spec.volumes.as_ref());
    let claim = |volume: &k8s_openapi::api::core::v1::Volume| {
        if let Some(claim) = &volume.persistent_volume_claim {
            return Some(claim.claim_name.clone());
        }
        let ephemeral = volume.ephemeral.as_ref()?.volume_claim_template.as_ref();
        ephemeral.map(|_| format!("{name}-{}", volume.name))
    };
    volumes.into_iter().flatten().filter_map(claim).collect()
}

/// The storage class that a claim requests; empty if it has none.
pub fn claim_class_name(claim: &PersistentVolumeClaim) -> &str {
    annotation(&claim.metadata, CLASS_ANNOTATION)
        .or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref())
        .unwrap_or_default()
}

/// Whether the `allowedTopologies` of a class include a node with these labels.
pub fn class_allows_node(class: &StorageClass, labels: &BTreeMap<String, String>) -> bool {
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    let matches = |term: &TopologySelectorTerm| {
        term.match_label_expressions.iter().flatten().all(|requirement| {
            labels.get(&requirement.key).is_some_and(|value| requirement.values.contains(value))
        })
    };
    topologies.is_empty() || topologies.iter().any(matches)
}

/// The time of the last provisioning failure of a claim, in Unix milliseconds, and the nodes that
/// recently failed.
pub fn failed_nodes(claim: &PersistentVolumeClaim) -> (u64, Vec<&str>) {
    let value = annotation(&claim.metadata, FAILED_NODES);
    let mut words = value.into_iter().flat_map(|value| value.split(' '));
    let at_ms = words.next().and_then(time::parse).unwrap_or(0);
    (at_ms, words.collect())
}

/// The claim's `spec.volumeName`, or an empty string.
pub fn claim_volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or("")
}

/// Whether a volume's `claimRef` refers to this claim: by name, and also by uid if it has one.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let spec = volume.spec.as_ref();
    let reference = spec.and_then(|spec| spec.claim_ref.as_ref());
    reference.is_some_and(|reference| {
        let uid = reference.uid.as_deref().unwrap_or("");
        reference.name == claim.metadata.name
            && reference.namespace == claim.metadata.namespace
            && (uid.is_empty() || claim.metadata.uid.as_deref() == Some(uid))
    })
}

/// The node of a local-path volume; `None` for other volumes.
pub fn local_node(volume: &Value) -> Option<&str> {
    let source = &volume["spec"]["csi"];
    if source["driver"] != LOCAL_PATH {
        return None;
    }
    source["volumeAttributes"][NODE_ATTRIBUTE].as_str()
}

/// The name of the VolumeAttachment of a volume and a node (upstream's `getAttachmentName`).
pub fn attachment_name(handle: &str, driver: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}").as_bytes());
    format!("csi-{}", hex::encode(digest))
}

/// Whether `name` has the form that [`attachment_name`] produces. Other VolumeAttachments belong to
/// other components.
pub fn is_attachment_name(name: &str) -> bool {
    let digest = name.strip_prefix("csi-").unwrap_or_default();
    digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The name of a CSI volume in a node's `status.volumesInUse`.
pub fn unique_volume_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Converts access modes to CSI's `VolumeCapability.AccessMode.Mode`.
pub fn csi_access_mode(modes: &[String]) -> i32 {
    let has = |name: &str| modes.iter().any(|mode| mode == name);
    match (has("ReadWriteMany"), has("ReadOnlyMany"), has("ReadWriteOnce")) {
        (true, _, _) => 5,
        (false, true, true) => 4,
        (false, true, false) => 3,
        (false, false, _) => 1,
    }
}

pub fn requested_storage(claim: &PersistentVolumeClaim) -> Quantity {
    let spec = claim.spec.as_ref();
    let requests = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let storage = requests.and_then(|requests| requests.get("storage"));
    storage.and_then(resources::parse).unwrap_or_default()
}

pub fn capacity(volume: &PersistentVolume) -> Quantity {
    let spec = volume.spec.as_ref();
    let storage = spec.and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    storage.and_then(resources::parse).unwrap_or_default()
}

/// The reason why a volume cannot be bound to a claim, if there is one. A volume that is reserved
/// for the claim may have any class.
pub fn mismatch_reason(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<&'static str> {
    let (Some(volume_spec), Some(claim_spec)) = (&volume.spec, &claim.spec) else {
        return Some("the volume or the claim has no spec");
    };
    let mode = |mode: &Option<String>| mode.clone().unwrap_or_else(|| "Filesystem".into());
    let modes = volume_spec.access_modes.as_deref().unwrap_or_default();
    let mut requested_modes = claim_spec.access_modes.iter().flatten();
    let class = volume_spec.storage_class_name.as_deref().unwrap_or("");
    if capacity(volume) < requested_storage(claim) {
        Some("requested PV is too small")
    } else if class != claim_class_name(claim) && !is_reserved_for(volume, claim) {
        Some("storageClassName does not match")
    } else if mode(&volume_spec.volume_mode) != mode(&claim_spec.volume_mode) {
        Some("incompatible volumeMode")
    } else if !requested_modes.all(|mode| modes.contains(mode)) {
        Some("incompatible accessMode")
    } else {
        None
    }
}

/// Whether a node satisfies the volume's node affinity.
pub fn is_accessible_from(volume: &PersistentVolume, node: NodeRef<'_>) -> bool {
    let spec = volume.spec.as_ref();
    let affinity = spec.and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    affinity.is_none_or(|required| {
        node_terms_match(&required.node_selector_terms, node.labels, node.name)
    })
}

/// The best volume for a claim, accessible from `node` if one is given: a volume that is reserved
/// for the claim, or else the smallest that is large enough. With `delay_binding`, only a reserved
/// volume matches (upstream's `FindMatchingVolume`).
pub fn find_matching_volume<'a>(
    volumes: impl Iterator<Item = &'a PersistentVolume>,
    claim: &PersistentVolumeClaim,
    node: Option<NodeRef<'_>>,
    delay_binding: bool,
) -> Option<&'a PersistentVolume> {
    let selector = claim.spec.as_ref()?.selector.as_ref();
    let mut found: Option<&PersistentVolume> = None;
    for volume in volumes {
        if volume.metadata.deletion_timestamp.is_some() || mismatch_reason(volume, claim).is_some()
        {
            continue;
        }
        let spec = volume.spec.as_ref();
        if spec.is_some_and(|spec| spec.claim_ref.is_some()) {
            if is_reserved_for(volume, claim) {
                return Some(volume);
            }
            continue;
        }
        let status = volume.status.as_ref();
        let available = status.and_then(|status| status.phase.as_deref()) == Some("Available");
        let labels = volume.metadata.labels.as_ref();
        let matches = available
            && !delay_binding
            && selector.is_none_or(|selector| label_selector::matches(selector, labels))
            && node.is_none_or(|node| is_accessible_from(volume, node));
        if matches && found.is_none_or(|best| capacity(volume) < capacity(best)) {
            found = Some(volume);
        }
    }
    found
}

/// Normalizes a path by removing `.`, `..` and extra slashes. A relative path is resolved against
/// the root.
pub fn clean_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(name: &str, size: &str, host: Option<&str>) -> PersistentVolume {
        let mut volume = json!({
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"],
                "storageClassName": "disk"},
            "status": {"phase": "Available"},
        });
        if let Some(host) = host {
            volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": "host", "operator": "In", "values": [host]}]},
            ]}});
        }
        serde_json::from_value(volume).unwrap()
    }

    fn claim(size: &str) -> PersistentVolumeClaim {
        serde_json::from_value(json!({
            "metadata": {"name": "c", "namespace": "d", "uid": "u"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "disk",
                "resources": {"requests": {"storage": size}}},
        }))
        .unwrap()
    }

    fn pick(
        volumes: &[PersistentVolume],
        host: Option<&str>,
        delay_binding: bool,
    ) -> Option<String> {
        let labels = BTreeMap::from([("host".to_owned(), host.unwrap_or_default().to_owned())]);
        let node = host.map(|name| NodeRef { name, labels: &labels });
        let found = find_matching_volume(volumes.iter(), &claim("2Gi"), node, delay_binding);
        found.and_then(|volume| volume.metadata.name.clone())
    }

    #[test]
    fn smallest_accessible_volume_is_chosen() {
        let volumes = [
            volume("small", "1Gi", None),
            volume("large", "9Gi", None),
            volume("near", "3Gi", Some("n1")),
            volume("far", "2Gi", Some("n2")),
        ];
        assert_eq!(pick(&volumes, None, false).as_deref(), Some("far"));
        assert_eq!(pick(&volumes, Some("n1"), false).as_deref(), Some("near"));
        assert_eq!(pick(&volumes, Some("n3"), false).as_deref(), Some("large"));
        assert_eq!(pick(&volumes, None, true), None, "no volume is reserved");
    }

    #[test]
    fn reserved_volume_only_matches_its_claim() {
        let mut reserved = volume("reserved", "9Gi", None);
        let spec = reserved.spec.as_mut().unwrap();
        spec.claim_ref = serde_json::from_value(json!({"namespace": "d", "name": "c"})).unwrap();
        let other = volume("other", "2Gi", None);
        let both = [other, reserved.clone()];
        assert_eq!(pick(&both, None, true).as_deref(), Some("reserved"));
        let spec = reserved.spec.as_mut().unwrap();
        spec.claim_ref.as_mut().unwrap().uid = Some("former".into());
        assert_eq!(pick(&[reserved], None, false), None);
    }

    #[test]
    fn mismatch_reports_the_reason() {
        let small = volume("v", "1Gi", None);
        assert_eq!(mismatch_reason(&small, &claim("2Gi")), Some("requested PV is too small"));
        let mut other = claim("1Gi");
        other.spec.as_mut().unwrap().storage_class_name = None;
        assert_eq!(mismatch_reason(&small, &other), Some("storageClassName does not match"));
    }

    #[test]
    fn paths_become_absolute_and_clean() {
        for (path, expected) in [
            ("data", "/data"),
            ("./a//b/", "/a/b"),
            ("/a/../../b/.", "/b"),
            ("/a:b,c", "/a:b,c"),
            (".", "/"),
        ] {
            assert_eq!(clean_path(path), expected);
        }
    }
}
