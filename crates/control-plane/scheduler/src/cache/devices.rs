//! Dynamic resource allocation: the cache of ResourceSlices, DeviceClasses and ResourceClaims.
//!
//! `allocate` picks devices for claims on a node, `selector` evaluates CEL device selectors, and
//! `extended` turns requests for extended resources into a claim.

mod allocate;
mod extended;
mod selector;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

pub use allocate::{Error as AllocationError, allocate};
pub use extended::ExtendedClaim;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequest, DeviceSubRequest, DeviceTaint, DeviceTaintRule,
    DeviceToleration, ResourceClaim, ResourceSlice,
};
use kontiki_apimachinery::devices::taints::{NO_EXECUTE, selects, tolerated_seconds};
use kontiki_apimachinery::devices::{MAX_CONSUMERS, ResolvedClaim, is_reserved_for, resolve_claim};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::volumes::NodeRef;
use selector::Selector;

use crate::cache::set_or_remove;
use crate::pod_info::DecodedPod;

/// Driver, pool and name of a device.
pub type DeviceId = (String, String, String);

#[derive(Debug, Default)]
pub struct Devices {
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// An index of `slices`, built on first use after a change.
    slices_by_node: OnceLock<SlicesByNode>,
    classes: BTreeMap<String, ParsedClass>,
    /// The name of the class that backs each extended resource.
    classes_by_resource: BTreeMap<String, String>,
    rules: BTreeMap<String, Arc<DeviceTaintRule>>,
    claims: BTreeMap<(String, String), Arc<Claim>>,
    /// Devices of claims whose allocation has not been stored yet.
    assumed: BTreeMap<(String, String), AssumedAllocation>,
}

/// Slices by node name. Slices that several nodes can access are under the empty name.
type SlicesByNode = BTreeMap<String, Vec<PoolSlice>>;

/// A slice of its pool's latest generation.
#[derive(Debug)]
struct PoolSlice {
    slice: Arc<ResourceSlice>,
    /// Whether all slices of the pool exist. If not, the driver is updating the pool.
    is_pool_complete: bool,
}

/// A DeviceClass with compiled selectors.
#[derive(Debug)]
pub struct ParsedClass {
    object: Arc<DeviceClass>,
    selectors: Vec<Selector>,
}

/// A ResourceClaim with parsed requests.
#[derive(Debug)]
pub struct Claim {
    pub object: Arc<ResourceClaim>,
    /// For each request, its alternatives. The first one that can be satisfied is used.
    requests: Vec<Vec<Alternative>>,
}

#[derive(Debug)]
struct Alternative {
    /// `request` or `request/subrequest`.
    name: String,
    class: String,
    selectors: Vec<Selector>,
    /// Number of devices. `None` requests all matching devices.
    count: Option<usize>,
    /// Whether this is admin access, which does not take devices away from other claims.
    is_admin: bool,
    tolerations: Vec<DeviceToleration>,
}

#[derive(Debug)]
struct AssumedAllocation {
    pod_uid: Arc<str>,
    devices: Vec<DeviceId>,
}

/// The ResourceClaims of a pending pod.
#[derive(Debug, Default)]
pub struct PodResourceClaims {
    /// Claims that are already allocated, which may restrict the pod to certain nodes.
    pub allocated: Vec<Arc<Claim>>,
    /// Claims that still need an allocation.
    pub pending: Vec<Arc<Claim>>,
    /// Devices that are allocated to other claims.
    pub taken: BTreeSet<DeviceId>,
}

/// An update of a ResourceClaim that must be stored together with its pod's binding.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimUpdate {
    /// The name of the claim, in the pod's namespace.
    pub claim: String,
    /// The new allocation. `None` if the claim is already allocated and only has to be reserved for
    /// the pod.
    pub allocation: Option<AllocationResult>,
    /// Set if the claim does not exist yet, because it is for the extended resources of the pod.
    pub extended: Option<ExtendedClaim>,
}

impl Claim {
    fn new(object: Arc<ResourceClaim>) -> Self {
        let devices = object.spec.as_ref().and_then(|it| it.devices.as_ref());
        let requests = devices.and_then(|it| it.requests.as_deref());
        Self { requests: requests.into_iter().flatten().map(alternatives).collect(), object }
    }

    /// Selects the nodes that can access the allocated devices. `None` means all nodes.
    pub fn nodes(&self) -> Option<&NodeSelector> {
        self.allocation()?.node_selector.as_ref()
    }

    fn allocation(&self) -> Option<&AllocationResult> {
        self.object.status.as_ref()?.allocation.as_ref()
    }
}

fn alternatives(request: &DeviceRequest) -> Vec<Alternative> {
    let count = |mode: &Option<String>, count: Option<i64>| match mode.as_deref() {
        Some("All") => None,
        _ => Some(usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX)),
    };
    if let Some(exactly) = &request.exactly {
        return vec![Alternative {
            name: request.name.clone(),
            class: exactly.device_class_name.clone(),
            selectors: Selector::compile_all(exactly.selectors.as_deref()),
            count: count(&exactly.allocation_mode, exactly.count),
            is_admin: exactly.admin_access == Some(true),
            tolerations: exactly.tolerations.clone().unwrap_or_default(),
        }];
    }
    let alternatives = request.first_available.iter().flatten();
    let alternative = |it: &DeviceSubRequest| Alternative {
        name: format!("{}/{}", request.name, it.name),
        class: it.device_class_name.clone(),
        selectors: Selector::compile_all(it.selectors.as_deref()),
        count: count(&it.allocation_mode, it.count),
        is_admin: false,
        tolerations: it.tolerations.clone().unwrap_or_default(),
    };
    alternatives.map(alternative).collect()
}

/// The devices that an allocation holds exclusively.
fn exclusive_devices(allocation: &AllocationResult) -> impl Iterator<Item = DeviceId> {
    let devices = allocation.devices.as_ref();
    let results = devices.and_then(|it| it.results.as_deref()).unwrap_or_default();
    let exclusive = results.iter().filter(|it| it.admin_access != Some(true));
    exclusive.map(|it| (it.driver.clone(), it.pool.clone(), it.device.clone()))
}

impl Devices {
    /// Adds, replaces or (with `None`) removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        self.slices_by_node = OnceLock::new();
        set_or_remove(&mut self.slices, name.to_owned(), slice);
    }

    fn slices_by_node(&self) -> &SlicesByNode {
        self.slices_by_node.get_or_init(|| {
            let mut pools: BTreeMap<(&str, &str), Vec<&Arc<ResourceSlice>>> = BTreeMap::new();
            for slice in self.slices.values() {
                let driver = &slice.spec.driver;
                let slice_pool = &slice.spec.pool;
                let pool = pools.entry((driver, &slice_pool.name)).or_default();
                let latest = pool.first().map_or(i64::MIN, |it| it.spec.pool.generation);
                if slice_pool.generation > latest {
                    pool.clear();
                }
                if slice_pool.generation >= latest {
                    pool.push(slice);
                }
            }
            let mut slices_by_node = SlicesByNode::new();
            for pool in pools.into_values() {
                for slice in &pool {
                    let node = slice.spec.node_name.clone().unwrap_or_default();
                    slices_by_node.entry(node).or_default().push(PoolSlice {
                        slice: Arc::clone(slice),
                        is_pool_complete: pool.len() as i64 == slice.spec.pool.resource_slice_count,
                    });
                }
            }
            slices_by_node
        })
    }

    /// Adds, replaces or (with `None`) removes a DeviceClass. Returns whether that changes the
    /// extended resources.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<DeviceClass>>) -> bool {
        let class = class.map(|object| ParsedClass {
            selectors: Selector::compile_all(
                object.spec.as_ref().and_then(|it| it.selectors.as_deref()),
            ),
            object,
        });
        set_or_remove(&mut self.classes, name.to_owned(), class);
        let resources = extended::classes_by_resource(&self.classes);
        std::mem::replace(&mut self.classes_by_resource, resources) != self.classes_by_resource
    }

    /// Adds, replaces or (with `None`) removes a DeviceTaintRule.
    pub fn set_rule(&mut self, name: &str, rule: Option<Arc<DeviceTaintRule>>) {
        set_or_remove(&mut self.rules, name.to_owned(), rule);
    }

    /// The taints that rules put on the device with this driver, pool and name.
    fn rule_taints(&self, id: [&str; 3]) -> impl Iterator<Item = &DeviceTaint> {
        self.rules.values().filter(move |rule| selects(rule, id)).map(|rule| &rule.spec.taint)
    }

    /// Whether the pods of an allocation are evicted, now or later, because of a taint on one of
    /// its devices.
    fn is_evicting(&self, allocation: &AllocationResult) -> bool {
        let mut results = allocation.devices.iter().flat_map(|it| it.results.or_empty());
        results.any(|result| {
            let specs = self.slices_by_node().values().flatten().map(|it| &it.slice.spec);
            let published = specs
                .filter(|spec| spec.driver == result.driver && spec.pool.name == result.pool)
                .flat_map(|spec| spec.devices.or_empty())
                .filter(|device| device.name == result.device)
                .flat_map(|device| device.taints.or_empty());
            let mut taints =
                published.chain(self.rule_taints([&result.driver, &result.pool, &result.device]));
            taints.any(|taint| {
                taint.effect == NO_EXECUTE
                    && tolerated_seconds(taint, result.tolerations.or_empty()).is_some()
            })
        })
    }

    /// Adds, replaces or (with `None`) removes a ResourceClaim. An assumed allocation is kept until
    /// the stored one is observed, the pod is deleted or its binding fails, so that an older update
    /// of the claim does not free the devices.
    pub fn set_claim(&mut self, key: (&str, &str), claim: Option<Arc<ResourceClaim>>) {
        let key = (key.0.to_owned(), key.1.to_owned());
        let claim = claim.map(|claim| Arc::new(Claim::new(claim)));
        if claim.as_ref().is_none_or(|it| it.allocation().is_some()) {
            self.assumed.remove(&key);
        }
        set_or_remove(&mut self.claims, key, claim);
    }

    /// Forgets the assumed allocations of a pod that was deleted or failed to bind. Returns whether
    /// any devices were freed.
    pub fn forget(&mut self, pod_uid: &str) -> bool {
        let n_before = self.assumed.len();
        self.assumed.retain(|_, it| &*it.pod_uid != pod_uid);
        self.assumed.len() < n_before
    }

    /// Looks up a pod's claims. The error is the reason why the pod cannot run on any node.
    pub fn pod_claims(&self, pod: &DecodedPod) -> Result<PodResourceClaims, String> {
        let mut pod_claims = PodResourceClaims::default();
        let namespace = pod.namespace();
        for entry in kontiki_apimachinery::devices::pod_claims(&pod.pod) {
            let name = match resolve_claim(&pod.pod, entry) {
                ResolvedClaim::Claim(name) => name,
                ResolvedClaim::NotNeeded => continue,
                ResolvedClaim::Pending => {
                    let name = pod.name();
                    return Err(format!(
                        "pod \"{namespace}/{name}\": ResourceClaim not created yet"
                    ));
                }
            };
            let key = (namespace.to_owned(), name.to_owned());
            let Some(claim) = self.claims.get(&key) else {
                return Err(format!("resourceclaim \"{name}\" not found"));
            };
            if claim.object.metadata.deletion_timestamp.is_some() {
                return Err(format!("resourceclaim \"{name}\" is being deleted"));
            }
            if let Some(allocation) = claim.allocation() {
                if self.is_evicting(allocation) {
                    return Err(format!(
                        "resourceclaim \"{name}\" has a device with a NoExecute taint"
                    ));
                }
                let status = claim.object.status.as_ref();
                let consumers = status.and_then(|it| it.reserved_for.as_ref());
                let n_consumers = consumers.map_or(0, Vec::len);
                if n_consumers >= MAX_CONSUMERS && !is_reserved_for(&claim.object, &pod.uid) {
                    return Err("resourceclaim in use".to_owned());
                }
                pod_claims.allocated.push(claim.clone());
                continue;
            }
            if self.assumed.contains_key(&key) {
                return Err(format!(
                    "resource claim {namespace}/{name} is in the process of being allocated"
                ));
            }
            for alternative in claim.requests.iter().flatten() {
                if !self.classes.contains_key(&alternative.class) {
                    let request = &alternative.name;
                    let class = &alternative.class;
                    return Err(format!("request {request}: device class {class} does not exist"));
                }
            }
            pod_claims.pending.push(claim.clone());
        }
        if !pod_claims.pending.is_empty() || self.backs_a_request_of(pod) {
            let stored = self.claims.values().filter_map(|claim| claim.allocation());
            pod_claims.taken = stored.flat_map(exclusive_devices).collect();
            let assumed = self.assumed.values().flat_map(|it| &it.devices);
            pod_claims.taken.extend(assumed.cloned());
        }
        Ok(pod_claims)
    }

    /// Computes the claim updates for binding a pod to a node that has passed the filters.
    pub fn claim_updates(
        &self,
        pod: &DecodedPod,
        node: NodeRef<'_>,
        extended: Option<ExtendedClaim>,
    ) -> Vec<ClaimUpdate> {
        let Ok(pod_claims) = self.pod_claims(pod) else {
            return Vec::new();
        };
        let mut updates = Vec::new();
        let mut push = |claim: &Claim, allocation| {
            let claim = claim.object.metadata.name.clone().unwrap_or_default();
            updates.push(ClaimUpdate { claim, allocation, extended: None });
        };
        for claim in &pod_claims.allocated {
            if !is_reserved_for(&claim.object, &pod.uid) {
                push(claim, None);
            }
        }
        if let Ok(Some(results)) = allocate(self, &pod_claims, extended.as_ref(), node) {
            let mut results = results.into_iter();
            for claim in &pod_claims.pending {
                push(claim, results.next());
            }
            updates.extend(extended.map(|extended| ClaimUpdate {
                claim: extended.object.metadata.name.clone().unwrap_or_default(),
                allocation: results.next(),
                extended: Some(extended),
            }));
        }
        updates
    }

    /// Marks these devices as allocated to a pod.
    pub fn assume(&mut self, pod: &DecodedPod, claim_updates: &[ClaimUpdate]) {
        for update in claim_updates {
            let Some(allocation) = &update.allocation else {
                continue;
            };
            let key = (pod.namespace().to_owned(), update.claim.clone());
            let pod_uid = pod.uid.clone();
            let devices = exclusive_devices(allocation).collect();
            self.assumed.insert(key, AssumedAllocation { pod_uid, devices });
        }
    }
}
