//! Reads the API objects that the scheduler needs, wherever they are stored.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_kinds::resource::devices::CLAIMS as RESOURCE_CLAIMS;
use serde::de::DeserializeOwned;

use crate::framework::Event;
use crate::scheduler::Scheduler;
use crate::workloads::Owner;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const STORAGE_CLASSES: &str = "storageclasses.storage.k8s.io";
const CSI_NODES: &str = "csinodes.storage.k8s.io";
const CSI_DRIVERS: &str = "csidrivers.storage.k8s.io";
const STORAGE_CAPACITIES: &str = "csistoragecapacities.storage.k8s.io";
const RESOURCE_SLICES: &str = "resourceslices.resource.k8s.io";
const DEVICE_CLASSES: &str = "deviceclasses.resource.k8s.io";
const DISRUPTION_BUDGETS: &str = "poddisruptionbudgets.policy";
const REPLICATION_CONTROLLERS: &str = "replicationcontrollers";
const REPLICA_SETS: &str = "replicasets.apps";
const STATEFUL_SETS: &str = "statefulsets.apps";

/// The resources that the scheduler looks at; pods last, for they need the rest.
pub const RESOURCES: [&str; 17] = [
    "nodes",
    "namespaces",
    "services",
    REPLICATION_CONTROLLERS,
    REPLICA_SETS,
    STATEFUL_SETS,
    DISRUPTION_BUDGETS,
    CSI_NODES,
    CSI_DRIVERS,
    STORAGE_CAPACITIES,
    STORAGE_CLASSES,
    VOLUMES,
    CLAIMS,
    DEVICE_CLASSES,
    RESOURCE_SLICES,
    RESOURCE_CLAIMS,
    "pods",
];

/// An object of the API.
pub trait Object {
    /// Its resource, as in `RESOURCES`.
    fn resource(&self) -> &str;
    /// Its namespace; empty for none.
    fn namespace(&self) -> &str;
    /// Its name.
    fn name(&self) -> &str;
    /// Its uid.
    fn uid(&self) -> &str;
    /// The object as its type; none if it is not of it.
    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>>;
    /// The pod that it is. Its specification may be without what the scheduler does not read, where that is less work.
    fn pod(&self) -> Option<Arc<Pod>> {
        self.typed()
    }
}

/// Decodes an object. The inner `None` means that it was deleted, the outer one that it is of another type.
fn typed<T>(object: &impl Object, is_there: bool) -> Option<Option<Arc<T>>>
where
    T: DeserializeOwned + Send + Sync + 'static,
{
    if is_there {
        object.typed().map(Some)
    } else {
        Some(None)
    }
}

impl Scheduler {
    /// Informs the scheduler that an object has changed or was deleted. An object that cannot be decoded keeps its last known
    /// state: if it counted as deleted, its resources or devices would be given away.
    pub fn observe(&mut self, object: &impl Object, is_there: bool, now_ms: u64) {
        // The caller has logged the error.
        let _ = self.dispatch(object, is_there, now_ms);
    }

    /// Hands an object to the part of the scheduler that works with it. `None` if it cannot be decoded.
    fn dispatch(&mut self, object: &impl Object, is_there: bool, now_ms: u64) -> Option<()> {
        let (namespace, name) = (object.namespace(), object.name());
        match object.resource() {
            "pods" => {
                if is_there {
                    self.pod_upserted(object.pod()?, now_ms)
                } else {
                    self.pod_removed(object.uid(), now_ms)
                }
            }
            "nodes" => match typed::<Node>(object, is_there)? {
                Some(node) => self.node_upserted(node, now_ms),
                None => self.node_removed(name, now_ms),
            },
            "namespaces" => {
                if let Some(home) = typed::<Namespace>(object, is_there)? {
                    let labels = home.metadata.labels.clone().unwrap_or_default();
                    self.namespace_upserted(name, labels, now_ms);
                }
            }
            "services" => {
                let service = typed::<Service>(object, is_there)?;
                let selector = service.and_then(|it| it.spec.as_ref()?.selector.clone());
                self.service_changed(namespace, name, selector);
            }
            REPLICATION_CONTROLLERS => {
                let owner = typed::<ReplicationController>(object, is_there)?;
                let selector = owner.and_then(|it| it.spec.as_ref()?.selector.clone());
                let selector = selector.map(|labels| LabelSelector {
                    match_labels: Some(labels),
                    match_expressions: None,
                });
                let owner = Owner::ReplicationController;
                self.owner_changed(owner, namespace, name, selector.as_ref());
            }
            REPLICA_SETS => {
                let owner = typed::<ReplicaSet>(object, is_there)?;
                let spec = owner.as_ref().and_then(|it| it.spec.as_ref());
                let selector = spec.map(|spec| &spec.selector);
                self.owner_changed(Owner::ReplicaSet, namespace, name, selector);
            }
            STATEFUL_SETS => {
                let owner = typed::<StatefulSet>(object, is_there)?;
                let spec = owner.as_ref().and_then(|it| it.spec.as_ref());
                let selector = spec.map(|spec| &spec.selector);
                self.owner_changed(Owner::StatefulSet, namespace, name, selector);
            }
            DISRUPTION_BUDGETS => {
                let budget = typed::<PodDisruptionBudget>(object, is_there)?;
                self.budget_changed(namespace, name, budget);
            }
            CSI_DRIVERS => {
                let driver = typed::<CSIDriver>(object, is_there)?;
                self.csi_driver_changed(name, driver.as_deref(), now_ms);
            }
            STORAGE_CAPACITIES => {
                let capacity = typed::<CSIStorageCapacity>(object, is_there)?;
                self.storage_capacity_changed(namespace, name, capacity.as_deref(), now_ms);
            }
            CSI_NODES => {
                let drivers = typed::<CSINode>(object, is_there)?;
                self.csi_node_changed(name, drivers.as_deref(), now_ms);
            }
            STORAGE_CLASSES => {
                let class = typed::<StorageClass>(object, is_there)?;
                self.storage_class_changed(name, class, now_ms);
            }
            VOLUMES => {
                let volume = typed::<PersistentVolume>(object, is_there)?;
                self.volume_changed(name, volume, now_ms);
            }
            CLAIMS => {
                let claim = typed::<PersistentVolumeClaim>(object, is_there)?;
                self.claim_changed(namespace, name, claim, now_ms);
            }
            RESOURCE_SLICES => {
                let slice = typed::<ResourceSlice>(object, is_there)?;
                self.cache.devices.set_slice(name, slice);
                self.wake(Event::Device, now_ms);
            }
            DEVICE_CLASSES => {
                let class = typed::<DeviceClass>(object, is_there)?;
                self.cache.devices.set_class(name, class);
                self.wake(Event::Device, now_ms);
            }
            RESOURCE_CLAIMS => {
                let claim = typed::<ResourceClaim>(object, is_there)?;
                self.cache.devices.set_claim((namespace, name), claim);
                self.wake(Event::Device, now_ms);
            }
            _ => {}
        }
        Some(())
    }
}
