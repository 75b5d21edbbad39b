//! The `Scheduler` type and its handlers for cluster changes. The scheduling cycle is in
//! `schedule_one`.

pub(crate) mod event_handlers;
pub(crate) mod report;
pub(crate) mod schedule_one;
pub(crate) mod volume_wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::pod::HasPhase as _;

use crate::cache::Cache;
use crate::cache::devices::ClaimUpdate;
use crate::cache::workloads::Owner;
use crate::framework::ClusterEvent;
use crate::framework::equivalence::EquivalenceCache;
use crate::framework::profile::{DEFAULT_SCHEDULER_NAME, Profile};
use crate::pod_info::PodInfo;
use crate::pod_info::interner::PodInterner;
use crate::pod_info::selector::{Labels, Selector};
use crate::pod_info::source::{PodHeader, PodSource};
use crate::preemption::budgets::Budgets;
use crate::queue::SchedulingQueue;

#[derive(Debug)]
pub struct Scheduler {
    pub(crate) cache: Cache,
    pub(crate) queue: SchedulingQueue,
    pub(crate) classes: EquivalenceCache,
    pub(crate) budgets: Budgets,
    /// Pods that wait for their victims to terminate, by uid, with their nominated node.
    pub(crate) nominated: BTreeMap<Arc<str>, (String, Arc<PodInfo>)>,
    /// The slot after the last selected one. Ties between nodes are broken round-robin from here.
    pub(crate) next_start: usize,
    /// The ResourceClaim updates of assumed pods, by uid.
    pub(crate) claim_updates: BTreeMap<Arc<str>, Vec<ClaimUpdate>>,
    /// Assumed pods that wait for their volumes before they are bound.
    pub(crate) waiting: BTreeSet<Arc<str>>,
    /// Whether the pods in `waiting` must be checked again.
    pub(crate) volumes_changed: bool,
    pub(crate) interner: PodInterner,
    profiles: BTreeMap<String, Arc<Profile>>,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Scheduler {
    /// Creates an empty scheduler with the default profile and `profiles`.
    pub fn new(profiles: Vec<Profile>) -> Self {
        let all = [Profile::default()].into_iter().chain(profiles);
        Self {
            cache: Cache::default(),
            queue: SchedulingQueue::default(),
            classes: EquivalenceCache::default(),
            budgets: Budgets::default(),
            nominated: BTreeMap::new(),
            next_start: 0,
            claim_updates: BTreeMap::new(),
            waiting: BTreeSet::new(),
            volumes_changed: false,
            interner: PodInterner::default(),
            profiles: all.map(|it| (it.name.clone(), Arc::new(it))).collect(),
        }
    }

    /// Makes room for the pods of the initial load. Growing the map step by step would rehash each
    /// pod's uid.
    pub fn reserve(&mut self, n_pods: usize) {
        self.cache.reserve(n_pods);
    }

    /// The profile that the pod's `schedulerName` selects, if it exists.
    pub(crate) fn profile(&self, pod: &PodInfo) -> Option<&Arc<Profile>> {
        let name = pod.scheduler_name.as_deref();
        self.profiles.get(name.unwrap_or(DEFAULT_SCHEDULER_NAME))
    }

    pub(crate) fn requeue(&mut self, event: ClusterEvent, now_ms: u64) {
        self.volumes_changed |= event == ClusterEvent::Volume;
        self.queue.requeue(event.requeue_mask(), now_ms);
    }

    pub fn node_upserted(&mut self, node: Arc<Node>, now_ms: u64) {
        if self.cache.table.upsert(node) {
            self.requeue(ClusterEvent::Node, now_ms);
        }
    }

    pub fn node_removed(&mut self, name: &str, now_ms: u64) {
        self.cache.table.remove(name);
        self.nominated.retain(|_, (node, _)| node != name);
        self.volumes_changed = true; // pods may be waiting for volumes on this node
        // The removed node's zone may have been the zone with the fewest pods.
        self.requeue(ClusterEvent::PodAssigned, now_ms);
    }

    /// A namespace was created, or its labels changed.
    pub fn namespace_upserted(&mut self, name: &str, labels: Labels, now_ms: u64) {
        self.cache.counters.set_namespace(name, labels);
        self.requeue(ClusterEvent::Namespace, now_ms);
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
        self.cache.workloads.set_owner(owner, namespace, name, selector);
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
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A PersistentVolume was created, changed, or deleted (`None`).
    pub fn volume_changed(
        &mut self,
        name: &str,
        volume: Option<Arc<PersistentVolume>>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_volume(name, volume);
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A StorageClass was created, changed, or deleted (`None`).
    pub fn storage_class_changed(
        &mut self,
        name: &str,
        class: Option<Arc<StorageClass>>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_class(name, class);
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A CSINode, which lists the storage drivers of a node, was created, changed, or deleted
    /// (`None`).
    pub fn csi_node_changed(&mut self, name: &str, drivers: Option<&CSINode>, now_ms: u64) {
        self.cache.volumes.set_csi_node(name, drivers);
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A CSIDriver was created, changed, or deleted (`None`).
    pub fn csi_driver_changed(&mut self, name: &str, driver: Option<&CSIDriver>, now_ms: u64) {
        self.cache.volumes.set_driver(name, driver);
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A CSIStorageCapacity was created, changed, or deleted (`None`).
    pub fn storage_capacity_changed(
        &mut self,
        namespace: &str,
        name: &str,
        capacity: Option<&CSIStorageCapacity>,
        now_ms: u64,
    ) {
        self.cache.volumes.set_capacity((namespace, name), capacity);
        self.requeue(ClusterEvent::Volume, now_ms);
    }

    /// A pod was created or changed. A pod whose `schedulerName` has no profile is ignored until it
    /// is bound.
    pub fn pod_upserted(&mut self, pod: Arc<Pod>, now_ms: u64) {
        if pod.phase().is_terminal() {
            self.pod_removed(pod.metadata.uid.as_deref().unwrap_or_default(), now_ms);
            return;
        }
        let info = self.interner.intern_decoded(&pod);
        let node = pod.spec.as_ref().and_then(|it| it.node_name.as_deref());
        let nominated = pod.status.as_ref().and_then(|it| it.nominated_node_name.as_deref());
        self.upsert(info, node.unwrap_or_default(), nominated.unwrap_or_default(), now_ms);
    }

    /// Like `pod_upserted`, but the pod is not kept in decoded form, and not decoded at all if its
    /// digest is known. If decoding fails, the pod keeps its last known state.
    pub fn stored_pod_upserted(
        &mut self,
        header: &PodHeader<'_>,
        source: Box<dyn PodSource>,
        now_ms: u64,
    ) {
        if header.phase.is_terminal() {
            self.pod_removed(header.uid, now_ms);
        } else if let Some(info) = self.interner.intern(header, source) {
            self.upsert(info, header.node, header.nominated_node, now_ms);
        }
    }

    fn upsert(&mut self, info: Arc<PodInfo>, node: &str, nominated: &str, now_ms: u64) {
        let uid = info.uid.clone();
        if info.is_bound {
            self.queue.forget(&uid);
            self.drop_nomination(&uid, now_ms);
            let on_same_node = self.cache.node_of(&uid) == Some(node);
            let old = if on_same_node { self.cache.pod(&uid).cloned() } else { None };
            // A pod that was only assumed so far counts as new for pods with affinity to it.
            let is_new = old.as_ref().is_none_or(|old| !old.is_bound);
            // The labels that binding adds do not count as a change.
            let relabeled = !is_new && old.as_ref().is_some_and(|old| old.group != info.group);
            let resized = old.is_some_and(|old| old.requests != info.requests);
            self.cache.add_pod(info, node);
            if is_new || relabeled {
                self.requeue(ClusterEvent::PodAssigned, now_ms);
            }
            if resized || relabeled {
                self.requeue(ClusterEvent::PodReleased, now_ms);
            }
            return;
        }
        if let Some(node) = self.cache.node_of(&uid).map(str::to_owned) {
            // The pod is assumed and its binding is in flight. If that fails, this version of the
            // pod is retried.
            self.cache.add_pod(info, &node);
            return;
        }
        // A gated pod is not queued, but keeps the room that it is nominated for.
        let is_gated_without_node = info.is_gated && nominated.is_empty();
        if info.is_terminating() || is_gated_without_node || self.profile(&info).is_none() {
            self.queue.forget(&uid);
            self.drop_nomination(&uid, now_ms);
            return;
        }
        // A new leader restores the previous leader's nominations from the pods' statuses.
        if !nominated.is_empty()
            && self.queue.get(&uid).is_none()
            && self.cache.table.find(nominated).is_some()
        {
            self.nominated.insert(uid, (nominated.to_owned(), info.clone()));
        }
        if !info.is_gated {
            self.queue.upsert(info);
        }
    }

    /// A pod was deleted or has terminated.
    pub fn pod_removed(&mut self, uid: &str, now_ms: u64) {
        self.queue.forget(uid);
        self.drop_nomination(uid, now_ms);
        self.forget_devices(uid, now_ms);
        if self.cache.remove_pod(uid).is_some() {
            self.cache.counters.collect_garbage();
            self.requeue(ClusterEvent::PodReleased, now_ms);
        }
    }

    fn forget_devices(&mut self, uid: &str, now_ms: u64) {
        if self.cache.devices.forget(uid) {
            self.requeue(ClusterEvent::Device, now_ms);
        }
    }

    fn drop_nomination(&mut self, uid: &str, now_ms: u64) {
        if self.nominated.remove(uid).is_some() {
            self.requeue(ClusterEvent::PodReleased, now_ms);
        }
    }

    /// A binding has definitely failed. Its resources are free again, and the pod is retried later
    /// unless there is a newer state of it. This must not be called if the outcome is unknown,
    /// because the pod may still need the resources.
    pub fn bind_failed(&mut self, uid: &str, now_ms: u64) {
        self.claim_updates.remove(uid);
        self.forget_devices(uid, now_ms);
        let still_pending = self.cache.pod(uid).is_some_and(|info| !info.is_bound);
        if still_pending && let Some((info, _)) = self.cache.remove_pod(uid) {
            if !info.is_terminating() {
                self.queue.add_unschedulable(info, 0, u32::MAX, now_ms);
            }
            self.requeue(ClusterEvent::PodReleased, now_ms);
        }
    }

    /// A preemption has failed. The pods that are waiting for it have to be scheduled again.
    pub fn preemption_failed(&mut self, now_ms: u64) {
        self.requeue(ClusterEvent::PodReleased, now_ms);
    }

    /// Takes the ResourceClaim updates that must be stored together with a pod's binding.
    pub fn take_claim_updates(&mut self, uid: &str) -> Vec<ClaimUpdate> {
        self.claim_updates.remove(uid).unwrap_or_default()
    }

    /// Whether `schedule` would do something now.
    pub fn has_work(&self) -> bool {
        self.queue.has_active()
    }

    /// The time at which `schedule` must be called even if nothing changes.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.queue.next_deadline_ms()
    }

    /// The number of pods that are unschedulable or in backoff.
    pub fn n_unschedulable(&self) -> usize {
        self.queue.n_unschedulable()
    }
}
