//! Event handlers: decodes the API objects that the scheduler watches, and passes them to the cache
//! and the queue.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::{self, ResourceId};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::cache::workloads::Owner;
use crate::framework::ClusterEvent;
use crate::framework::equivalence::EquivalenceCache;
use crate::pod_info::selector::Labels;
use crate::scheduler::Scheduler;

/// The resources that the scheduler watches, in the order of the initial load. Pods come last
/// because they refer to the rest.
pub const WATCHED_RESOURCES: [&ResourceId; 18] = [
    resources::NODES,
    resources::NAMESPACES,
    resources::SERVICES,
    resources::REPLICATION_CONTROLLERS,
    resources::REPLICA_SETS,
    resources::STATEFUL_SETS,
    resources::POD_DISRUPTION_BUDGETS,
    resources::CSI_NODES,
    resources::CSI_DRIVERS,
    resources::CSI_STORAGE_CAPACITIES,
    resources::STORAGE_CLASSES,
    resources::PERSISTENT_VOLUMES,
    resources::PERSISTENT_VOLUME_CLAIMS,
    resources::DEVICE_CLASSES,
    resources::DEVICE_TAINT_RULES,
    resources::RESOURCE_SLICES,
    resources::RESOURCE_CLAIMS,
    resources::PODS,
];

/// An API object in any representation, which is decoded on demand.
pub trait Object {
    /// The object's resource, such as `replicasets.apps`.
    fn resource(&self) -> &ResourceId;
    /// Empty for a cluster-scoped object.
    fn namespace(&self) -> &str;
    fn name(&self) -> &str;
    fn uid(&self) -> &str;
    /// Decodes the object. `None` if it is not a valid `T`.
    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>>;
}

/// The selector of a Service or a controller. Other fields are not decoded, because there may be
/// one such object for every few pods.
#[derive(Deserialize)]
struct Selecting<T> {
    spec: Option<SelectingSpec<T>>,
}

#[derive(Deserialize)]
struct SelectingSpec<T> {
    selector: Option<T>,
}

impl<T> Selecting<T> {
    fn selector(&self) -> Option<&T> {
        self.spec.as_ref()?.selector.as_ref()
    }
}

/// Decodes an object. The inner `None` means that it was deleted, and the outer one that decoding
/// failed.
fn typed<T>(object: &impl Object, exists: bool) -> Option<Option<Arc<T>>>
where
    T: DeserializeOwned + Send + Sync + 'static,
{
    if exists { object.typed().map(Some) } else { Some(None) }
}

impl Scheduler {
    /// Informs the scheduler that an object has changed or was deleted. An object that cannot be
    /// decoded keeps its last known state: if it counted as deleted, its resources or devices would
    /// be given away.
    pub fn observe(&mut self, object: &impl Object, exists: bool, now_ms: u64) {
        // The caller has logged the error.
        let _ = self.dispatch(object, exists, now_ms);
    }

    /// Passes an object to the handler of its resource. `None` if it cannot be decoded.
    fn dispatch(&mut self, object: &impl Object, exists: bool, now_ms: u64) -> Option<()> {
        let namespace = object.namespace();
        let name = object.name();
        match object.resource() {
            resources::PODS if exists => self.pod_upserted(object.typed::<Pod>()?, now_ms),
            resources::PODS => self.pod_removed(object.uid(), now_ms),
            resources::NODES => match typed::<Node>(object, exists)? {
                Some(node) => self.node_upserted(node, now_ms),
                None => self.node_removed(name, now_ms),
            },
            resources::NAMESPACES => {
                if let Some(decoded) = typed::<Namespace>(object, exists)? {
                    let labels = decoded.metadata.labels.clone().unwrap_or_default();
                    self.namespace_upserted(name, labels, now_ms);
                }
            }
            resources::SERVICES => {
                let service = typed::<Selecting<Labels>>(object, exists)?;
                let selector = service.and_then(|it| it.selector().cloned());
                self.service_changed(namespace, name, selector);
            }
            resources::REPLICATION_CONTROLLERS => {
                let owner = typed::<Selecting<Labels>>(object, exists)?;
                let labels = owner.and_then(|it| it.selector().cloned());
                let selector = labels.map(|labels| LabelSelector {
                    match_labels: Some(labels),
                    match_expressions: None,
                });
                let owner = Owner::ReplicationController;
                self.owner_changed(owner, namespace, name, selector.as_ref());
            }
            resources::REPLICA_SETS => {
                let owner = typed::<Selecting<LabelSelector>>(object, exists)?;
                let selector = owner.as_ref().and_then(|it| it.selector());
                self.owner_changed(Owner::ReplicaSet, namespace, name, selector);
            }
            resources::STATEFUL_SETS => {
                let owner = typed::<Selecting<LabelSelector>>(object, exists)?;
                let selector = owner.as_ref().and_then(|it| it.selector());
                self.owner_changed(Owner::StatefulSet, namespace, name, selector);
            }
            resources::POD_DISRUPTION_BUDGETS => {
                let budget = typed::<PodDisruptionBudget>(object, exists)?;
                self.budget_changed(namespace, name, budget);
            }
            resources::CSI_DRIVERS => {
                let driver = typed::<CSIDriver>(object, exists)?;
                self.csi_driver_changed(name, driver.as_deref(), now_ms);
            }
            resources::CSI_STORAGE_CAPACITIES => {
                let capacity = typed::<CSIStorageCapacity>(object, exists)?;
                self.storage_capacity_changed(namespace, name, capacity.as_deref(), now_ms);
            }
            resources::CSI_NODES => {
                let drivers = typed::<CSINode>(object, exists)?;
                self.csi_node_changed(name, drivers.as_deref(), now_ms);
            }
            resources::STORAGE_CLASSES => {
                let class = typed::<StorageClass>(object, exists)?;
                self.storage_class_changed(name, class, now_ms);
            }
            resources::PERSISTENT_VOLUMES => {
                let volume = typed::<PersistentVolume>(object, exists)?;
                self.volume_changed(name, volume, now_ms);
            }
            resources::PERSISTENT_VOLUME_CLAIMS => {
                let claim = typed::<PersistentVolumeClaim>(object, exists)?;
                self.claim_changed(namespace, name, claim, now_ms);
            }
            resources::RESOURCE_SLICES => {
                let slice = typed::<ResourceSlice>(object, exists)?;
                self.cache.devices.set_slice(name, slice);
                self.requeue(ClusterEvent::Device, now_ms);
            }
            resources::DEVICE_CLASSES => {
                let class = typed::<DeviceClass>(object, exists)?;
                if self.cache.devices.set_class(name, class) {
                    // Cached results may say that nodes lack a resource which now has a class, or
                    // the reverse.
                    self.classes = EquivalenceCache::default();
                    self.requeue(ClusterEvent::Node, now_ms);
                }
                self.requeue(ClusterEvent::Device, now_ms);
            }
            resources::DEVICE_TAINT_RULES => {
                let rule = typed::<DeviceTaintRule>(object, exists)?;
                self.cache.devices.set_rule(name, rule);
                self.requeue(ClusterEvent::Device, now_ms);
            }
            resources::RESOURCE_CLAIMS => {
                let claim = typed::<ResourceClaim>(object, exists)?;
                self.cache.devices.set_claim((namespace, name), claim);
                self.requeue(ClusterEvent::Device, now_ms);
            }
            _ => {}
        }
        Some(())
    }
}
