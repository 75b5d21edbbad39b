//! Extended resources that are backed by a DeviceClass. A node that has such a resource from a
//! device plugin provides it as usual. On other nodes, the pod gets a ResourceClaim for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, Node};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_apimachinery::devices::extended::{CLAIM_ANNOTATION, CLASS_PREFIX};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::requests::Resources;
use kontiki_apimachinery::pod::sidecars::is_sidecar;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::version::is_agent_of_1_35;

use super::{Devices, ParsedClass};
use crate::cache::Cache;
use crate::pod_info::DecodedPod;

/// How much of a pod's name goes into its claim's name, which leaves room for the suffix.
const MAX_POD_NAME_CHARS: usize = 200;
const UID_CHARS: usize = 8;

/// A claim that is created together with a pod's binding.
#[derive(Debug, Clone, PartialEq)]
pub struct ExtendedClaim {
    pub object: Arc<ResourceClaim>,
    /// For the pod's status: which request serves which resource of which container.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
    pub node: String,
}

/// The class of each extended resource. Of two classes with the same resource, the newer one wins,
/// or the first by name if they are equally old.
pub(super) fn classes_by_resource(
    classes: &BTreeMap<String, ParsedClass>,
) -> BTreeMap<String, String> {
    let mut by_age: Vec<_> = classes.iter().rev().collect();
    by_age.sort_by_key(|(_, class)| class.object.metadata.creation_timestamp.clone());
    let resources = by_age.into_iter().flat_map(|(name, class)| {
        let explicit = class.object.spec.as_ref().and_then(|it| it.extended_resource_name.clone());
        let all = explicit.into_iter().chain([format!("{CLASS_PREFIX}{name}")]);
        all.map(move |resource| (resource, name.clone()))
    });
    resources.collect()
}

impl Devices {
    /// The DeviceClass that provides an extended resource on a node. `None` if there is no such
    /// class, if the node has the resource from a device plugin, or if its agent is too old.
    pub fn class_for(
        &self,
        resource: &str,
        node: Option<&Node>,
        allocatable: &Resources,
    ) -> Option<&str> {
        let class = self.classes_by_resource.get(resource)?;
        let info = node.and_then(|node| node.status.as_ref()?.node_info.as_ref());
        let is_too_old = info.is_some_and(|info| is_agent_of_1_35(&info.kubelet_version));
        let is_own = allocatable.other.get(resource).is_some_and(|count| *count > 0);
        (!is_own && !is_too_old).then_some(class.as_str())
    }

    /// Whether a pod may need a claim for its extended resources on some node.
    pub fn backs_a_request_of(&self, pod: &DecodedPod) -> bool {
        pod.requests.other.keys().any(|resource| self.classes_by_resource.contains_key(&**resource))
    }

    fn extended_claim(
        &self,
        pod: &DecodedPod,
        node: Option<&Node>,
        allocatable: &Resources,
    ) -> Option<ExtendedClaim> {
        if !self.backs_a_request_of(pod) {
            return None;
        }
        let spec = pod.spec()?;
        let inits = spec.init_containers.or_empty();
        let mut needs = Vec::new();
        for (position, container) in inits.iter().chain(&spec.containers).enumerate() {
            let amounts = container.resources.iter().flat_map(|it| it.requests.iter().flatten());
            let wanted = amounts.filter_map(|(resource, amount)| {
                let count = i64::try_from(amount.0.parse::<Quantity>().ok()?.value()).ok()?;
                if count <= 0 {
                    return None;
                }
                Some((resource, count, self.class_for(resource, node, allocatable)?))
            });
            needs.extend(wanted.enumerate().map(|(n, (resource, count, class))| Need {
                container: &container.name,
                position,
                runs_alone: position < inits.len() && !is_sidecar(container),
                resource,
                class,
                count,
                request: format!("container-{position}-request-{n}"),
            }));
        }
        let (requests, mappings) = requests_for(&needs);
        (!requests.is_empty()).then(|| ExtendedClaim {
            object: Arc::new(claim(pod, requests)),
            mappings,
            node: node.and_then(|it| it.metadata.name.clone()).unwrap_or_default(),
        })
    }
}

/// The devices of one resource that one container needs.
struct Need<'a> {
    container: &'a str,
    /// The container's position among all containers, with the init containers first.
    position: usize,
    /// Whether it is an init container that ends before the next container starts.
    runs_alone: bool,
    resource: &'a str,
    class: &'a str,
    count: i64,
    /// The name of the container's own request, if it gets one.
    request: String,
}

impl Need<'_> {
    fn served_by(&self, request: &str) -> ContainerExtendedResourceRequest {
        ContainerExtendedResourceRequest {
            container_name: self.container.to_owned(),
            resource_name: self.resource.to_owned(),
            request_name: request.to_owned(),
        }
    }
}

/// The requests of a claim, and the containers that use them. An init container that runs alone
/// borrows the devices of containers that start later. For what is then missing, all such init
/// containers share one request per resource.
fn requests_for(needs: &[Need<'_>]) -> (Vec<DeviceRequest>, Vec<ContainerExtendedResourceRequest>) {
    let (inits, lasting): (Vec<&Need<'_>>, Vec<&Need<'_>>) =
        needs.iter().partition(|need| need.runs_alone);
    let mut requests: Vec<_> =
        lasting.iter().map(|need| request(&need.request, need.class, need.count)).collect();
    let mut mappings: Vec<_> = lasting.iter().map(|need| need.served_by(&need.request)).collect();
    let mut shortages: BTreeMap<&str, Vec<(i64, &Need<'_>)>> = BTreeMap::new();
    for init in inits {
        let mut missing = init.count;
        for lender in &lasting {
            if missing > 0 && lender.resource == init.resource && lender.position > init.position {
                missing -= lender.count;
                mappings.push(init.served_by(&lender.request));
            }
        }
        if missing > 0 {
            shortages.entry(init.resource).or_default().push((missing, init));
        }
    }
    for short in shortages.values() {
        if let Some((missing, largest)) = short.iter().max_by_key(|(missing, _)| *missing) {
            requests.push(request(&largest.request, largest.class, *missing));
            mappings.extend(short.iter().map(|(_, init)| init.served_by(&largest.request)));
        }
    }
    (requests, mappings)
}

impl Cache {
    /// The claim that a pod needs for its extended resources on the node in a slot, if any.
    pub fn extended_claim(&self, pod: &DecodedPod, slot: usize) -> Option<ExtendedClaim> {
        self.devices.extended_claim(
            pod,
            self.table.nodes[slot].as_deref(),
            &self.table.allocatable[slot],
        )
    }
}

fn request(name: &str, class: &str, count: i64) -> DeviceRequest {
    DeviceRequest {
        name: name.to_owned(),
        exactly: Some(ExactDeviceRequest {
            device_class_name: class.to_owned(),
            allocation_mode: Some("ExactCount".to_owned()),
            count: Some(count),
            ..ExactDeviceRequest::default()
        }),
        first_available: None,
    }
}

fn claim(pod: &DecodedPod, requests: Vec<DeviceRequest>) -> ResourceClaim {
    let stem: String = pod.name().chars().take(MAX_POD_NAME_CHARS).collect();
    let suffix: String =
        pod.uid.chars().filter(char::is_ascii_alphanumeric).take(UID_CHARS).collect();
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.name().to_owned(),
        uid: pod.uid.to_string(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    ResourceClaim {
        metadata: ObjectMeta {
            name: Some(format!("{}-extended-resources-{suffix}", stem.trim_end_matches('.'))),
            namespace: Some(pod.namespace().to_owned()),
            annotations: Some([(CLAIM_ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(ResourceClaimSpec {
            devices: Some(DeviceClaim { requests: Some(requests), ..DeviceClaim::default() }),
        }),
        status: None,
    }
}
