//! The interface of the scheduler. `decide` contains the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::budgets::Budgets;
use crate::cache::Cache;
use crate::class::Classes;
use crate::devices::Grant;
use crate::framework::Event;
use crate::labels::{Labels, Selector};
use crate::pod_info::PodInfo;
use crate::profile::{DEFAULT, Profile};
use crate::queue::Queue;
use crate::workloads::Owner;

/// The scheduler.
#[derive(Debug)]
pub struct Scheduler {
    pub(crate) cache: Cache,
    pub(crate) queue: Queue,
    pub(crate) classes: Classes,
    pub(crate) budgets: Budgets,
    /// Pods that wait for room, with the node on which it is made.
    pub(crate) nominated: BTreeMap<Arc<str>, (String, Arc<PodInfo>)>,
    pub(crate) next_start: usize,
    /// What pods on their way to a node get of devices.
    pub(crate) grants: BTreeMap<Arc<str>, Vec<Grant>>,
    /// Pods that have a node and wait for their volumes there.
    pub(crate) waiting: BTreeSet<Arc<str>>,
    /// Something that they wait for may have happened.
    pub(crate) volumes_changed: bool,
    /// The previous pod. Pods with the same template often arrive one after another, and can share data.
    last: Option<Arc<PodInfo>>,
    profiles: BTreeMap<String, Arc<Profile>>,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Scheduler {
    /// Without nodes or pods. It takes pods of the default profile and of `profiles`.
    pub fn new(profiles: Vec<Profile>) -> Self {
        let all = [Profile::default()].into_iter().chain(profiles);
        Self {
            cache: Cache::default(),
            queue: Queue::default(),
            classes: Classes::default(),
            budgets: Budgets::default(),
            nominated: BTreeMap::new(),
            next_start: 0,
            grants: BTreeMap::new(),
            waiting: BTreeSet::new(),
            volumes_changed: false,
            last: None,
            profiles: all.map(|it| (it.name.clone(), Arc::new(it))).collect(),
        }
    }

    /// The profile that a pod asks for, if there is one.
    pub(crate) fn profile(&self, pod: &PodInfo) -> Option<&Arc<Profile>> {
        let name = pod.spec().and_then(|spec| spec.scheduler_name.as_deref());
        self.profiles.get(name.unwrap_or(DEFAULT))
    }

    pub(crate) fn wake(&mut self, event: Event, now_ms: u64) {
        self.volumes_changed |= event == Event::Volume;
        self.queue.wake(event.wakes(), now_ms);
    }

    /// A node appeared or changed.
    pub fn node_upserted(&mut self, node: Arc<Node>, now_ms: u64) {
        if self.cache.table.upsert(node) {
            self.wake(Event::Node, now_ms);
        }
    }

    /// A node is gone.
    pub fn node_removed(&mut self, name: &str, now_ms: u64) {
        self.cache.table.remove(name);
        self.nominated.retain(|_, (node, _)| node != name);
        self.volumes_changed = true; // those for this node
        // Its zone may have been the one with the fewest pods.
        self.wake(Event::PodPlaced, now_ms);
    }

    /// A namespace was created, or its labels changed.
    pub fn namespace_upserted(&mut self, name: &str, labels: Labels, now_ms: u64) {
        self.cache.counters.set_namespace(name, labels);
        self.wake(Event::Namespace, now_ms);
    }

    /// A Service was created, changed, or deleted (no selector).
    pub fn service_changed(&mut self, namespace: &str, name: &str, selector: Option<Labels>) {
        let selector = selector.filter(|selector| !selector.is_empty());
        self.cache.workloads.set_service(namespace, name, selector);
    }

    /// A controller that creates pods was created, changed, or deleted (no selector).
    pub fn owner_changed(
        &mut self,
        owner: Owner,
        namespace: &str,
        name: &str,
        selector: Option<&LabelSelector>,
    ) {
        let selector = selector.map(|selector| Selector::new(Some(selector)));
        let workloads = &mut self.cache.workloads;
        workloads.set_owner(owner, namespace, name, selector);
    }

    /// A PodDisruptionBudget was created, changed, or deleted (`None`).
    pub fn budget_changed(
        &mut self,
        namespace: &str,
        name: &str,
        budget: Option<Arc<PodDisruptionBudget>>,
    ) {
        self.budgets.set((namespace, name), budget);
    }

    /// A PersistentVolumeClaim was created, changed, or deleted (`None`).
    pub fn claim_changed(
        &mut self,
        namespace: &str,
        name: &str,
        claim: Option<Arc<PersistentVolumeClaim>>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_claim((namespace, name), claim);
        self.wake(Event::Volume, now_ms);
    }

    /// A PersistentVolume was created, changed, or deleted (`None`).
    pub fn volume_changed(
        &mut self,
        name: &str,
        volume: Option<Arc<PersistentVolume>>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_volume(name, volume);
        self.wake(Event::Volume, now_ms);
    }

    /// A StorageClass was created, changed, or deleted (`None`).
    pub fn storage_class_changed(
        &mut self,
        name: &str,
        class: Option<Arc<StorageClass>>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_class(name, class);
        self.wake(Event::Volume, now_ms);
    }

    /// A CSINode, which lists the storage drivers of a node, was created, changed, or deleted (`None`).
    pub fn csi_node_changed(&mut self, name: &str, drivers: Option<&CSINode>, now_ms: u64) {
        self.cache.volumes.set_drivers(name, drivers);
        self.wake(Event::Volume, now_ms);
    }

    /// A CSIDriver was created, changed, or deleted (`None`).
    pub fn csi_driver_changed(&mut self, name: &str, driver: Option<&CSIDriver>, now_ms: u64) {
        self.cache.volumes.set_driver(name, driver);
        self.wake(Event::Volume, now_ms);
    }

    /// A CSIStorageCapacity was created, changed, or deleted (`None`).
    pub fn storage_capacity_changed(
        &mut self,
        namespace: &str,
        name: &str,
        space: Option<&CSIStorageCapacity>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_space((namespace, name), space);
        self.wake(Event::Volume, now_ms);
    }

    /// A pod was created or changed. A pod whose `schedulerName` has no profile is ignored until it is bound.
    pub fn pod_upserted(&mut self, pod: Arc<Pod>, now_ms: u64) {
        let status = pod.status.as_ref();
        let phase = status.and_then(|status| status.phase.as_deref());
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if matches!(phase, Some("Succeeded" | "Failed")) {
            self.pod_removed(uid, now_ms);
            return;
        }
        let itself = self.cache.pod(uid).or_else(|| self.queue.get(uid));
        let known = itself.into_iter().chain(&self.last);
        let info = Arc::new(PodInfo::like(pod.clone(), known));
        self.last = Some(info.clone());
        let uid = info.uid.clone();
        if let Some(node) = info.bound_node().map(str::to_owned) {
            self.queue.forget(&uid);
            self.nominated.remove(&uid);
            let known = self.cache.node_of(&uid) == Some(node.as_str());
            let old = self.cache.pod(&uid).filter(|_| known).cloned();
            // One that was only reserved is news to those who want to be near it.
            let is_new = old.as_ref().is_none_or(|old| old.bound_node().is_none());
            // The labels that a pod gets when it is bound are no news.
            let moved = !is_new && old.as_ref().is_some_and(|old| old.group != info.group);
            let smaller = old.is_some_and(|old| old.requests != info.requests);
            self.cache.place(info, &node);
            if is_new || moved {
                self.wake(Event::PodPlaced, now_ms);
            }
            if smaller || moved {
                self.wake(Event::PodGone, now_ms);
            }
            return;
        }
        if let Some(node) = self.cache.node_of(&uid).map(str::to_owned) {
            // Reserved; the binding is on its way. Should it fail, the pod is tried as it is now.
            self.cache.place(info, &node);
            return;
        }
        let gates = info.spec().and_then(|spec| spec.scheduling_gates.as_ref());
        let gated = gates.is_some_and(|gates| !gates.is_empty());
        if info.terminating() || gated || self.profile(&info).is_none() {
            self.queue.forget(&uid);
            self.drop_nomination(&uid, now_ms);
            return;
        }
        // A new leader learns from the pods where its predecessor was making room.
        let nominated = status.and_then(|status| status.nominated_node_name.clone());
        if self.queue.get(&uid).is_none()
            && let Some(node) = nominated.filter(|node| self.cache.table.find(node).is_some())
        {
            self.nominated.insert(uid, (node, info.clone()));
        }
        self.queue.upsert(info);
    }

    /// A pod is gone or has ended.
    pub fn pod_removed(&mut self, uid: &str, now_ms: u64) {
        self.queue.forget(uid);
        self.drop_nomination(uid, now_ms);
        self.forget_devices(uid, now_ms);
        if self.cache.unplace(uid).is_some() {
            self.wake(Event::PodGone, now_ms);
        }
    }

    fn forget_devices(&mut self, uid: &str, now_ms: u64) {
        if self.cache.devices.forget(uid) {
            self.wake(Event::Device, now_ms);
        }
    }

    fn drop_nomination(&mut self, uid: &str, now_ms: u64) {
        if self.nominated.remove(uid).is_some() {
            self.wake(Event::PodGone, now_ms);
        }
    }

    /// A binding has definitely failed. Its resources are free again, and the pod is retried later unless there is a newer
    /// state of it. This must not be called if the outcome is unknown, because the pod may still need the resources.
    pub fn bind_failed(&mut self, uid: &str, now_ms: u64) {
        self.grants.remove(uid);
        self.forget_devices(uid, now_ms);
        let placed = self.cache.pod(uid);
        let still_pending = placed.is_some_and(|info| info.bound_node().is_none());
        if still_pending && let Some((info, _)) = self.cache.unplace(uid) {
            if !info.terminating() {
                self.queue.put_back(info, 0, u32::MAX, now_ms);
            }
            self.wake(Event::PodGone, now_ms);
        }
    }

    /// A preemption has failed. The pods that are waiting for it have to be scheduled again.
    pub fn preemption_failed(&mut self, now_ms: u64) {
        self.wake(Event::PodGone, now_ms);
    }

    /// What is to be written of a pod's ResourceClaims together with its binding; asked once.
    pub fn take_grants(&mut self, uid: &str) -> Vec<Grant> {
        self.grants.remove(uid).unwrap_or_default()
    }

    /// Whether `schedule` would do something now.
    pub fn has_work(&self) -> bool {
        self.queue.has_active()
    }

    /// When to call `schedule` even if nothing changes.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.queue.next_deadline_ms()
    }

    /// Pods that fit nowhere for now.
    pub fn n_unschedulable(&self) -> usize {
        self.queue.n_unschedulable()
    }
}
