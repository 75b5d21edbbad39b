//! PersistentVolumeClaims, PersistentVolumes and StorageClasses, and the nodes that they restrict a
//! pod to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, PersistentVolume, PersistentVolumeClaim,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSINodeDriver, CSIStorageCapacity, StorageClass,
};
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::volumes::{
    SELECTED_NODE, claim_class_name, claim_volume_name, class_allows_node, failed_nodes,
    requested_storage,
};

use crate::cache::label_index::{Label, LabelIndex};
use crate::cache::set_or_remove;
use crate::pod_info::DecodedPod;
use crate::pod_info::selector::{Labels, Selector};

/// The provisioner of StorageClasses whose volumes are created manually.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

#[derive(Debug, Default)]
pub struct Volumes {
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// Volumes that can still be bound to a claim.
    free: LabelIndex<Arc<PersistentVolume>>,
    classes: BTreeMap<String, Arc<StorageClass>>,
    /// The maximum number of attached volumes, by node and CSI driver.
    limits: BTreeMap<String, BTreeMap<String, i64>>,
    /// The CSI drivers that publish CSIStorageCapacity objects.
    capacity_drivers: BTreeSet<String>,
    capacities: LabelIndex<StorageCapacity>,
}

/// A parsed CSIStorageCapacity.
#[derive(Debug)]
struct StorageCapacity {
    class: String,
    /// The size of the largest volume that can be provisioned.
    max_size: Quantity,
    nodes: Selector,
}

/// The binding state of one of a pod's claims.
#[derive(Debug, Clone)]
pub enum VolumeClaim {
    /// The claim is unbound, and its class has the binding mode `WaitForFirstConsumer`.
    Unbound(UnboundClaim),
    /// The claim is bound to this volume. `None` if the volume does not exist.
    Bound(Option<Arc<PersistentVolume>>),
}

/// A claim that waits for its first consumer.
#[derive(Debug, Clone)]
pub struct UnboundClaim {
    pub claim: Arc<PersistentVolumeClaim>,
    pub class: Arc<StorageClass>,
    /// The requested storage.
    size: Quantity,
}

impl UnboundClaim {
    /// The node that the scheduler has already selected for the claim, if any.
    pub fn selected_node(&self) -> Option<&str> {
        annotation(&self.claim.metadata, SELECTED_NODE)
    }

    /// Whether the claim's class provisions volumes dynamically.
    pub fn is_dynamic(&self) -> bool {
        self.class.provisioner != NO_PROVISIONER
    }

    /// Whether a volume can be provisioned for a node with these labels.
    pub fn can_provision(&self, labels: &Labels) -> bool {
        self.is_dynamic() && class_allows_node(&self.class, labels)
    }

    /// Whether provisioning has recently failed on this node.
    pub fn has_failed_on(&self, node: &str) -> bool {
        failed_nodes(&self.claim).1.contains(&node)
    }
}

impl Volumes {
    /// Adds, replaces or (with `None`) removes a claim. The other setters work likewise.
    pub fn set_claim(&mut self, key: (&str, &str), claim: Option<Arc<PersistentVolumeClaim>>) {
        let key = (key.0.to_owned(), key.1.to_owned());
        set_or_remove(&mut self.claims, key, claim);
    }

    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) {
        let free = volume
            .as_ref()
            .filter(|volume| is_free(volume))
            .map(|volume| (index_label(volume), volume.clone()));
        self.free.set(name, free);
        set_or_remove(&mut self.volumes, name.to_owned(), volume);
    }

    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        set_or_remove(&mut self.classes, name.to_owned(), class);
    }

    pub fn set_csi_node(&mut self, name: &str, node: Option<&CSINode>) {
        let drivers = node.into_iter().flat_map(|node| &node.spec.drivers);
        let limit = |driver: &CSINodeDriver| {
            let count = driver.allocatable.as_ref()?.count?;
            Some((driver.name.clone(), i64::from(count)))
        };
        let limits: BTreeMap<_, _> = drivers.filter_map(limit).collect();
        let limits = (!limits.is_empty()).then_some(limits);
        set_or_remove(&mut self.limits, name.to_owned(), limits);
    }

    pub fn set_driver(&mut self, name: &str, driver: Option<&CSIDriver>) {
        if driver.is_some_and(|driver| driver.spec.storage_capacity == Some(true)) {
            self.capacity_drivers.insert(name.to_owned());
        } else {
            self.capacity_drivers.remove(name);
        }
    }

    pub fn set_capacity(&mut self, key: (&str, &str), capacity: Option<&CSIStorageCapacity>) {
        let parsed = |capacity: &CSIStorageCapacity| {
            let max_size = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref())?;
            let topology = capacity.node_topology.as_ref()?;
            let first_label = topology.match_labels.iter().flatten().next();
            let label = first_label.map(|(key, value)| (key.clone(), value.clone()));
            let capacity = StorageCapacity {
                class: capacity.storage_class_name.clone(),
                max_size: max_size.0.parse().ok()?,
                nodes: Selector::new(Some(topology)),
            };
            Some((label.unwrap_or_default(), capacity))
        };
        let name = format!("{}/{}", key.0, key.1);
        self.capacities.set(&name, capacity.and_then(parsed));
    }

    /// Whether there is capacity for the claim on a node with these labels. True if the driver does
    /// not publish its capacity.
    pub fn has_capacity(&self, unbound: &UnboundClaim, labels: &Labels) -> bool {
        let class = unbound.class.metadata.name.as_deref().unwrap_or_default();
        let fits = |capacity: &StorageCapacity| {
            capacity.class == class
                && capacity.max_size >= unbound.size
                && capacity.nodes.matches(labels)
        };
        !self.capacity_drivers.contains(&unbound.class.provisioner)
            || self.capacities.candidates(labels).any(fits)
    }

    /// Volumes that can still be bound to a claim. Most of those that a node with these labels
    /// cannot access are omitted.
    pub fn free<'a>(&'a self, labels: &Labels) -> impl Iterator<Item = &'a PersistentVolume> {
        self.free.candidates(labels).map(|volume| &**volume)
    }

    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// A node's limits of attached volumes, by CSI driver.
    pub fn limits(&self, node: &str) -> Option<&BTreeMap<String, i64>> {
        self.limits.get(node)
    }

    /// The driver and the handle of a claim's volume, or a placeholder for the handle if the volume
    /// does not exist yet.
    pub fn handle(&self, claim: &PersistentVolumeClaim) -> Option<(String, String)> {
        if let Some(volume) = self.volumes.get(claim_volume_name(claim)) {
            let source = volume.spec.as_ref()?.csi.as_ref()?;
            return Some((source.driver.clone(), source.volume_handle.clone()));
        }
        let class = self.classes.get(claim_class_name(claim))?;
        let namespace = &claim.metadata.namespace;
        let name = &claim.metadata.name;
        let placeholder = format!("{}/{}", namespace.as_deref()?, name.as_deref()?);
        Some((class.provisioner.clone(), placeholder))
    }

    /// Looks up a pod's claims, ordered by ascending size. The error is the reason why the pod
    /// cannot run on any node.
    pub fn pod_claims(&self, pod: &DecodedPod) -> Result<Vec<VolumeClaim>, String> {
        let mut claims = Vec::new();
        for name in &pod.claims {
            let Some(claim) = self.claim(pod.namespace(), name) else {
                return Err(missing_claim_message(pod, name));
            };
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim \"{name}\" is being deleted"));
            }
            let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
            if phase == Some("Lost") {
                let volume = claim_volume_name(claim);
                return Err(format!(
                    "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
                ));
            }
            claims.push(claim);
        }
        claims.sort_by_key(|claim| requested_storage(claim));
        let states: Option<_> = claims.into_iter().map(|it| self.claim_state(it)).collect();
        states.ok_or_else(|| "pod has unbound immediate PersistentVolumeClaims".into())
    }

    /// `None` for a claim with the binding mode `Immediate` that is not bound yet.
    fn claim_state(&self, claim: &Arc<PersistentVolumeClaim>) -> Option<VolumeClaim> {
        let volume = claim_volume_name(claim);
        let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
        if !volume.is_empty() && phase != Some("Pending") {
            return Some(VolumeClaim::Bound(self.volumes.get(volume).cloned()));
        }
        let class = self.classes.get(claim_class_name(claim))?;
        let is_delayed = volume.is_empty()
            && class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
        is_delayed.then(|| {
            VolumeClaim::Unbound(UnboundClaim {
                claim: claim.clone(),
                class: class.clone(),
                size: requested_storage(claim),
            })
        })
    }
}

/// Whether a volume is not and was never bound. It may still be pre-bound through `claimRef`.
fn is_free(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|it| it.phase.as_deref());
    !matches!(phase, Some("Bound" | "Released" | "Failed"))
}

/// A label that every node with access to the volume has, usually its hostname or zone. Empty if
/// there is no such label.
fn index_label(volume: &PersistentVolume) -> Label {
    let affinity = volume.spec.as_ref().and_then(|it| it.node_affinity.as_ref());
    let required = affinity.and_then(|it| it.required.as_ref());
    let terms = required.map(|it| it.node_selector_terms.as_slice());
    let Some([term]) = terms else {
        return Label::default();
    };
    let label = |it: &NodeSelectorRequirement| match it.values.as_deref() {
        Some([value]) if it.operator == "In" => Some((it.key.clone(), value.clone())),
        _ => None,
    };
    let mut requirements = term.match_expressions.iter().flatten();
    requirements.find_map(label).unwrap_or_default()
}

fn missing_claim_message(pod: &DecodedPod, name: &str) -> String {
    let mut sources = pod.volumes().iter().flat_map(|it| &it.persistent_volume_claim);
    if sources.any(|source| source.claim_name == name) {
        return format!("persistentvolumeclaim \"{name}\" not found");
    }
    format!(
        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
    )
}
