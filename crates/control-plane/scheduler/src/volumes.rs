//! PersistentVolumeClaims, PersistentVolumes and StorageClasses, and the nodes that they restrict a pod to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, PersistentVolume, PersistentVolumeClaim,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::volumes::{
    SELECTED_NODE, allows, class_of, refusing_nodes, requested, volume_of,
};

use crate::by_label::{ByLabel, Label};
use crate::labels::{Labels, Selector};
use crate::pod_info::PodInfo;

/// What volumes that nobody makes by themselves name as their provisioner.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// All that is known.
#[derive(Debug, Default)]
pub struct Volumes {
    claims: BTreeMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    /// Volumes that can still be bound to a claim.
    free: ByLabel<Arc<PersistentVolume>>,
    classes: BTreeMap<String, Arc<StorageClass>>,
    /// How many volumes of each driver a node takes.
    limits: BTreeMap<String, BTreeMap<String, i64>>,
    /// Drivers that tell how much space is left.
    telling: BTreeSet<String>,
    /// What they tell.
    spaces: ByLabel<Space>,
}

/// Where a driver can make volumes of a class.
#[derive(Debug)]
struct Space {
    class: String,
    /// How large one may be.
    most: Quantity,
    nodes: Selector,
}

/// What one claim of a pod asks of a node.
#[derive(Debug, Clone)]
pub enum Need {
    /// It waits for the pod's node.
    Waiting(Waiting),
    /// It is bound; none where its volume is gone.
    Bound(Option<Arc<PersistentVolume>>),
}

/// A claim that waits for its first consumer.
#[derive(Debug, Clone)]
pub struct Waiting {
    /// The claim.
    pub claim: Arc<PersistentVolumeClaim>,
    /// Its class.
    pub class: Arc<StorageClass>,
    /// Bytes that it asks for.
    size: Quantity,
}

impl Waiting {
    /// The node that was chosen for it before.
    pub fn node(&self) -> Option<&str> {
        let annotations = self.claim.metadata.annotations.as_ref()?;
        annotations.get(SELECTED_NODE).map(String::as_str)
    }

    /// Whether somebody makes volumes for it.
    pub fn is_made(&self) -> bool {
        self.class.provisioner != NO_PROVISIONER
    }

    /// Whether a volume can be made for it on a node with these labels.
    pub fn can_be_made(&self, labels: &Labels) -> bool {
        self.is_made() && allows(&self.class, labels)
    }

    /// Whether this node could not have its volume when it was asked last.
    pub fn is_refused_by(&self, node: &str) -> bool {
        refusing_nodes(&self.claim).1.contains(&node)
    }
}

impl Volumes {
    /// A claim appeared, changed or went.
    pub fn set_claim(&mut self, key: (&str, &str), claim: Option<Arc<PersistentVolumeClaim>>) {
        set(
            &mut self.claims,
            (key.0.to_owned(), key.1.to_owned()),
            claim,
        );
    }

    /// A volume appeared, changed or went.
    pub fn set_volume(&mut self, name: &str, volume: Option<Arc<PersistentVolume>>) {
        let free = volume.as_ref().filter(|volume| is_free(volume));
        let free = free.map(|volume| (label_of(volume), volume.clone()));
        self.free.set(name, free);
        set(&mut self.volumes, name.to_owned(), volume);
    }

    /// A class appeared, changed or went.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        set(&mut self.classes, name.to_owned(), class);
    }

    /// The drivers of a node appeared, changed or went.
    pub fn set_drivers(&mut self, name: &str, node: Option<&CSINode>) {
        let drivers = node.into_iter().flat_map(|node| &node.spec.drivers);
        let limit = |driver: &k8s_openapi::api::storage::v1::CSINodeDriver| {
            let count = driver.allocatable.as_ref()?.count?;
            Some((driver.name.clone(), i64::from(count)))
        };
        let limits: BTreeMap<_, _> = drivers.filter_map(limit).collect();
        let limits = (!limits.is_empty()).then_some(limits);
        set(&mut self.limits, name.to_owned(), limits);
    }

    /// A driver appeared, changed or went.
    pub fn set_driver(&mut self, name: &str, driver: Option<&CSIDriver>) {
        if driver.is_some_and(|driver| driver.spec.storage_capacity == Some(true)) {
            self.telling.insert(name.to_owned());
        } else {
            self.telling.remove(name);
        }
    }

    /// Updates or removes a driver's storage capacity.
    pub fn set_space(&mut self, key: (&str, &str), space: Option<&CSIStorageCapacity>) {
        let parsed = |space: &CSIStorageCapacity| {
            let most = space.maximum_volume_size.as_ref();
            let most = most.or(space.capacity.as_ref())?;
            let topology = space.node_topology.as_ref()?;
            let label = topology.match_labels.iter().flatten().next();
            let label = label.map(|(key, value)| (key.clone(), value.clone()));
            let space = Space {
                class: space.storage_class_name.clone(),
                most: most.0.parse().ok()?,
                nodes: Selector::new(Some(topology)),
            };
            Some((label.unwrap_or_default(), space))
        };
        let name = format!("{}/{}", key.0, key.1);
        self.spaces.set(&name, space.and_then(parsed));
    }

    /// Whether there is space to make the volume of a claim for a node with these labels, as far as its driver tells.
    pub fn has_space(&self, waiting: &Waiting, labels: &Labels) -> bool {
        let class = waiting.class.metadata.name.as_deref().unwrap_or_default();
        let suits = |space: &Space| {
            space.class == class && space.most >= waiting.size && space.nodes.matches(labels)
        };
        !self.telling.contains(&waiting.class.provisioner) || self.spaces.near(labels).any(suits)
    }

    /// Volumes that can still be bound to a claim. Most of those that a node with these labels cannot access are omitted.
    pub fn free<'a>(&'a self, labels: &Labels) -> impl Iterator<Item = &'a PersistentVolume> {
        self.free.near(labels).map(|volume| &**volume)
    }

    /// A claim.
    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// How many volumes of each driver a node takes, where there is a limit.
    pub fn limits(&self, node: &str) -> Option<&BTreeMap<String, i64>> {
        self.limits.get(node)
    }

    /// The driver and the handle of a claim's volume, or a placeholder for the handle if the volume does not exist yet.
    pub fn handle(&self, claim: &PersistentVolumeClaim) -> Option<(String, String)> {
        if let Some(volume) = self.volumes.get(volume_of(claim)) {
            let source = volume.spec.as_ref()?.csi.as_ref()?;
            return Some((source.driver.clone(), source.volume_handle.clone()));
        }
        let class = self.classes.get(class_of(claim))?;
        let (namespace, name) = (&claim.metadata.namespace, &claim.metadata.name);
        let stand_in = format!("{}/{}", namespace.as_deref()?, name.as_deref()?);
        Some((class.provisioner.clone(), stand_in))
    }

    /// What a pod's claims ask for, the smallest first; or why no node will do.
    pub fn needs(&self, pod: &PodInfo) -> Result<Vec<Need>, String> {
        let mut claims = Vec::new();
        for name in &pod.claims {
            let Some(claim) = self.claim(pod.namespace(), name) else {
                return Err(missing(pod, name));
            };
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim \"{name}\" is being deleted"));
            }
            let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
            if phase == Some("Lost") {
                let volume = volume_of(claim);
                return Err(format!(
                    "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
                ));
            }
            claims.push(claim);
        }
        claims.sort_by_key(|claim| requested(claim));
        let needs = claims.into_iter().map(|claim| self.need(claim));
        let needs: Option<Vec<Need>> = needs.collect();
        needs.ok_or_else(|| "pod has unbound immediate PersistentVolumeClaims".into())
    }

    /// None for a claim that is bound without regard to its consumers, when that has not happened yet.
    fn need(&self, claim: &Arc<PersistentVolumeClaim>) -> Option<Need> {
        let volume = volume_of(claim);
        let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
        if !volume.is_empty() && phase != Some("Pending") {
            return Some(Need::Bound(self.volumes.get(volume).cloned()));
        }
        let class = self.classes.get(class_of(claim))?;
        let waits = volume.is_empty()
            && class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
        waits.then(|| {
            Need::Waiting(Waiting {
                claim: claim.clone(),
                class: class.clone(),
                size: requested(claim),
            })
        })
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

/// Whether no claim has a volume or had it: it may still name one.
fn is_free(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|it| it.phase.as_deref());
    !matches!(phase, Some("Bound" | "Released" | "Failed"))
}

/// A label that all nodes have from which a volume can be reached: that of its host or its zone, as a rule.
fn label_of(volume: &PersistentVolume) -> Label {
    let spec = volume.spec.as_ref();
    let affinity = spec.and_then(|it| it.node_affinity.as_ref());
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

fn missing(pod: &PodInfo, name: &str) -> String {
    let volumes = pod.spec().and_then(|spec| spec.volumes.as_ref());
    let mut volumes = volumes.into_iter().flatten();
    let named =
        |it: &k8s_openapi::api::core::v1::PersistentVolumeClaimVolumeSource| it.claim_name == name;
    if volumes.any(|volume| volume.persistent_volume_claim.as_ref().is_some_and(named)) {
        return format!("persistentvolumeclaim \"{name}\" not found");
    }
    format!(
        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
    )
}
