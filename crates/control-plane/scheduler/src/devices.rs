//! Devices: what drivers offer (ResourceSlices), their classes (DeviceClasses), and who uses them (ResourceClaims).
//!
//! `allocate` finds devices for claims on a node; `selector` asks whether a device is one of those wanted.

mod allocate;
mod selector;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

pub use allocate::allocate;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequest, ResourceClaim, ResourceSlice,
};
use kontiki_apimachinery::volumes::NodeRef;
use kontiki_kinds::resource::devices::{Behind, CONSUMERS, behind, entries, is_reserved_for};
use selector::Selector;

use crate::pod_info::PodInfo;

/// Driver, pool and name of a device.
pub type DeviceId = (String, String, String);

/// All that is known.
#[derive(Debug, Default)]
pub struct Devices {
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// The slices as searches read them, sorted when one first asks.
    offers: OnceLock<Offers>,
    classes: BTreeMap<String, Class>,
    claims: BTreeMap<(String, String), Arc<Claim>>,
    /// Devices of claims whose allocation has not been stored yet.
    assumed: BTreeMap<(String, String), Assumed>,
}

/// Slices by the node that they are of, "" for those of several.
type Offers = BTreeMap<String, Vec<Offer>>;

/// A slice of the newest state of its pool.
#[derive(Debug)]
struct Offer {
    slice: Arc<ResourceSlice>,
    /// All slices of the pool are there; if not, its driver is replacing them.
    is_whole: bool,
}

/// A kind of device.
#[derive(Debug)]
pub struct Class {
    object: Arc<DeviceClass>,
    selectors: Vec<Selector>,
}

/// A claim with its requests as the search reads them.
#[derive(Debug)]
pub struct Claim {
    /// The object.
    pub object: Arc<ResourceClaim>,
    requests: Vec<Request>,
}

/// A request: one of its choices, the first that can be met.
#[derive(Debug)]
struct Request {
    choices: Vec<Choice>,
}

#[derive(Debug)]
struct Choice {
    /// `request` or `request/subrequest`.
    name: String,
    class: String,
    selectors: Vec<Selector>,
    /// How many; none for all that there are.
    count: Option<usize>,
    /// It looks at devices and takes them from nobody.
    is_admin: bool,
}

#[derive(Debug)]
struct Assumed {
    pod_uid: Arc<str>,
    devices: Vec<DeviceId>,
}

/// What a pod's claims ask of a node.
#[derive(Debug, Default)]
pub struct Needs {
    /// Claims that have devices already, perhaps on some nodes only.
    pub given: Vec<Arc<Claim>>,
    /// Claims that are yet to get some.
    pub open: Vec<Arc<Claim>>,
    /// Devices that others have.
    pub taken: BTreeSet<DeviceId>,
}

/// What is to be written of a claim when its pod is bound.
#[derive(Debug, Clone, PartialEq)]
pub struct Grant {
    /// The claim's name; it is in the pod's namespace.
    pub claim: String,
    /// What it gets; none where it has its devices already.
    pub allocation: Option<AllocationResult>,
}

impl Claim {
    fn new(object: Arc<ResourceClaim>) -> Self {
        let devices = object.spec.devices.as_ref();
        let requests = devices
            .into_iter()
            .flat_map(|it| it.requests.iter().flatten());
        let requests = requests.map(|request| Request {
            choices: choices(request),
        });
        Self {
            requests: requests.collect(),
            object,
        }
    }

    /// The nodes on which its devices can be reached; none for all.
    pub fn nodes(&self) -> Option<&NodeSelector> {
        self.allocation()?.node_selector.as_ref()
    }

    fn allocation(&self) -> Option<&AllocationResult> {
        self.object.status.as_ref()?.allocation.as_ref()
    }
}

fn choices(request: &DeviceRequest) -> Vec<Choice> {
    let count = |mode: &Option<String>, count: Option<i64>| match mode.as_deref() {
        Some("All") => None,
        _ => Some(usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX)),
    };
    if let Some(exactly) = &request.exactly {
        return vec![Choice {
            name: request.name.clone(),
            class: exactly.device_class_name.clone(),
            selectors: Selector::all(exactly.selectors.as_deref()),
            count: count(&exactly.allocation_mode, exactly.count),
            is_admin: exactly.admin_access == Some(true),
        }];
    }
    let alternatives = request.first_available.iter().flatten();
    let choice = |it: &k8s_openapi::api::resource::v1::DeviceSubRequest| Choice {
        name: format!("{}/{}", request.name, it.name),
        class: it.device_class_name.clone(),
        selectors: Selector::all(it.selectors.as_deref()),
        count: count(&it.allocation_mode, it.count),
        is_admin: false,
    };
    alternatives.map(choice).collect()
}

/// The devices of an allocation that nobody else may have.
fn held(allocation: &AllocationResult) -> impl Iterator<Item = DeviceId> {
    let devices = allocation.devices.as_ref();
    let results = devices
        .into_iter()
        .flat_map(|it| it.results.iter().flatten());
    let own = results.filter(|result| result.admin_access != Some(true));
    own.map(|it| (it.driver.clone(), it.pool.clone(), it.device.clone()))
}

impl Devices {
    /// A slice appeared, changed or went.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        self.offers = OnceLock::new();
        match slice {
            Some(slice) => drop(self.slices.insert(name.to_owned(), slice)),
            None => drop(self.slices.remove(name)),
        }
    }

    fn offers(&self) -> &Offers {
        self.offers.get_or_init(|| {
            let mut pools: BTreeMap<(&str, &str), Vec<&Arc<ResourceSlice>>> = BTreeMap::new();
            for slice in self.slices.values() {
                let (driver, told) = (&slice.spec.driver, &slice.spec.pool);
                let pool = pools.entry((driver, &told.name)).or_default();
                let known = pool.first().map_or(i64::MIN, |it| it.spec.pool.generation);
                if told.generation > known {
                    pool.clear();
                }
                if told.generation >= known {
                    pool.push(slice);
                }
            }
            let mut offers = Offers::new();
            for pool in pools.into_values() {
                for slice in &pool {
                    let node = slice.spec.node_name.clone().unwrap_or_default();
                    offers.entry(node).or_default().push(Offer {
                        slice: Arc::clone(slice),
                        is_whole: pool.len() as i64 == slice.spec.pool.resource_slice_count,
                    });
                }
            }
            offers
        })
    }

    /// A class appeared, changed or went.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<DeviceClass>>) {
        match class {
            Some(object) => {
                let selectors = Selector::all(object.spec.selectors.as_deref());
                let class = Class { object, selectors };
                self.classes.insert(name.to_owned(), class);
            }
            None => drop(self.classes.remove(name)),
        }
    }

    /// A claim appeared, changed or went. What was assumed of it holds until it has come, its pod is gone, or its binding
    /// failed: a change that is older than the allocation takes no device back.
    pub fn set_claim(&mut self, key: (&str, &str), claim: Option<Arc<ResourceClaim>>) {
        let key = (key.0.to_owned(), key.1.to_owned());
        let claim = claim.map(|claim| Arc::new(Claim::new(claim)));
        if claim
            .as_ref()
            .is_none_or(|claim| claim.allocation().is_some())
        {
            self.assumed.remove(&key);
        }
        match claim {
            Some(claim) => drop(self.claims.insert(key, claim)),
            None => drop(self.claims.remove(&key)),
        }
    }

    /// A pod's binding failed, or it is gone: nothing is on its way to its claims. Returns whether devices came free.
    pub fn forget(&mut self, pod_uid: &str) -> bool {
        let n_before = self.assumed.len();
        self.assumed.retain(|_, it| &*it.pod_uid != pod_uid);
        self.assumed.len() < n_before
    }

    /// What a pod's claims ask for, or why no node will do.
    pub fn needs(&self, pod: &PodInfo) -> Result<Needs, String> {
        let mut needs = Needs::default();
        let namespace = pod.namespace();
        for entry in entries(&pod.pod) {
            let name = match behind(&pod.pod, entry) {
                Behind::Claim(name) => name,
                Behind::Nothing => continue,
                Behind::Waiting => {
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
            if claim.allocation().is_some() {
                let status = claim.object.status.as_ref();
                let consumers = status.and_then(|it| it.reserved_for.as_ref());
                let n_consumers = consumers.map_or(0, Vec::len);
                if n_consumers >= CONSUMERS && !is_reserved_for(&claim.object, &pod.uid) {
                    return Err("resourceclaim in use".to_owned());
                }
                needs.given.push(claim.clone());
                continue;
            }
            if self.assumed.contains_key(&key) {
                return Err(format!(
                    "resource claim {namespace}/{name} is in the process of being allocated"
                ));
            }
            for choice in claim.requests.iter().flat_map(|request| &request.choices) {
                if !self.classes.contains_key(&choice.class) {
                    let (request, class) = (&choice.name, &choice.class);
                    return Err(format!(
                        "request {request}: device class {class} does not exist"
                    ));
                }
            }
            needs.open.push(claim.clone());
        }
        if !needs.open.is_empty() {
            let stored = self.claims.values().filter_map(|claim| claim.allocation());
            needs.taken = stored.flat_map(held).collect();
            let assumed = self.assumed.values().flat_map(|it| &it.devices);
            needs.taken.extend(assumed.cloned());
        }
        Ok(needs)
    }

    /// What is to be written of a pod's claims when it is bound to a node that its filters let pass.
    pub fn grants(&self, pod: &PodInfo, node: NodeRef<'_>) -> Vec<Grant> {
        let Ok(needs) = self.needs(pod) else {
            return Vec::new();
        };
        let name = |claim: &Claim| claim.object.metadata.name.clone().unwrap_or_default();
        let unreserved = |claim: &&Arc<Claim>| !is_reserved_for(&claim.object, &pod.uid);
        let given = needs.given.iter().filter(unreserved).map(|claim| Grant {
            claim: name(claim),
            allocation: None,
        });
        let mut grants: Vec<Grant> = given.collect();
        if let Ok(Some(results)) = allocate(self, &needs, node) {
            let new = needs.open.iter().zip(results);
            grants.extend(new.map(|(claim, result)| Grant {
                claim: name(claim),
                allocation: Some(result),
            }));
        }
        grants
    }

    /// Marks these devices as allocated to a pod.
    pub fn assume(&mut self, pod: &PodInfo, grants: &[Grant]) {
        for grant in grants {
            let Some(allocation) = &grant.allocation else {
                continue;
            };
            let key = (pod.namespace().to_owned(), grant.claim.clone());
            let (pod_uid, devices) = (pod.uid.clone(), held(allocation).collect());
            self.assumed.insert(key, Assumed { pod_uid, devices });
        }
    }
}
