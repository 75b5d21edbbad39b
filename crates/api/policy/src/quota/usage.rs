//! Computes how much a single object counts against a ResourceQuota.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, Pod, Service, ServicePort};
use k8s_openapi::api::resource::v1::{DeviceRequest, ResourceClaim};
use kontiki_apimachinery::pod::HasPhase;
use kontiki_apimachinery::pod::resources::is_hugepages;
use kontiki_apimachinery::pod::totals::{Amounts, limits, parse_list, requests};
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_apimachinery::time;
use kontiki_apimachinery::volumes::claim_class_name;
use kontiki_base::resources::{RESOURCE_CLAIMS, ResourceId};

use super::names::{self, DEVICE_CLASS, STORAGE_CLASS, count_of};

const STORAGE: &str = "storage";
/// The maximum number of devices that a claim can get (upstream's `AllocationResultsMaxSize`).
const MAX_ALLOCATED_DEVICES: i64 = 32;

fn number(n: usize) -> Quantity {
    Quantity::from_units(i64::try_from(n).unwrap_or(i64::MAX), Format::DecimalSi)
}

/// The usage of an object that is only counted.
pub(super) fn object_count_usage(resource: &ResourceId) -> Amounts {
    let alias = names::alias_of(resource).map(str::to_owned);
    alias.into_iter().chain([count_of(resource)]).map(|name| (name, number(1))).collect()
}

/// A terminated pod only counts against `count/pods`.
pub(super) fn pod_usage(pod: &Pod, now_ms: u64) -> Amounts {
    let mut usage = Amounts::from([("count/pods".to_owned(), number(1))]);
    if !is_charged(pod, now_ms) {
        return usage;
    }
    let Some(spec) = &pod.spec else {
        return usage;
    };
    usage.insert("pods".to_owned(), number(1));
    usage.extend(compute_usage(&requests(spec), &limits(spec)));
    usage
}

/// Whether a pod still uses resources: it is neither terminated nor stuck in deletion beyond its
/// grace period.
pub fn is_charged(pod: &Pod, now_ms: u64) -> bool {
    !pod.phase().is_terminal() && charged_until_ms(pod).is_none_or(|end_ms| now_ms <= end_ms)
}

/// The last moment at which a pod that is being deleted is charged.
pub fn charged_until_ms(pod: &Pod) -> Option<u64> {
    let deleted = pod.metadata.deletion_timestamp.as_ref()?;
    let grace = pod.metadata.deletion_grace_period_seconds?;
    Some(time::unix_ms(deleted).saturating_add(grace.max(0).unsigned_abs().saturating_mul(1000)))
}

/// Translates requests and limits into quota resource names.
fn compute_usage(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut usage = Amounts::new();
    for (name, amount) in requests {
        let is_compute = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage");
        let is_extended = name.contains('/') && !name.contains("kubernetes.io/");
        if is_compute || is_hugepages(name) {
            usage.insert(name.clone(), *amount);
        }
        if is_compute || is_hugepages(name) || is_extended {
            usage.insert(format!("requests.{name}"), *amount);
        }
    }
    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(amount) = limits.get(name) {
            usage.insert(format!("limits.{name}"), *amount);
        }
    }
    usage
}

/// If a quota limits one of these, every container must specify it.
const MUST_BE_SPECIFIED: [&str; 6] =
    ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// Rejects a pod with a container that omits a request or limit that the quota constrains.
pub fn require_constrained_resources(pod: &Pod, required: &BTreeSet<&str>) -> Result<(), String> {
    let required = || MUST_BE_SPECIFIED.iter().copied().filter(|name| required.contains(name));
    let Some(spec) = &pod.spec else { return Ok(()) };
    let pod_level = spec.resources.as_ref();
    let pod_level = compute_usage(
        &parse_list(pod_level.and_then(|resources| resources.requests.as_ref())),
        &parse_list(pod_level.and_then(|resources| resources.limits.as_ref())),
    );
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let init = spec.init_containers.iter().flatten();
    for container in spec.containers.iter().chain(init) {
        let specified = container_usage(container);
        for name in required()
            .filter(|name| !specified.contains_key(*name) && !pod_level.contains_key(*name))
        {
            missing.entry(name).or_default().insert(&container.name);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let details = missing.iter().map(|(name, containers)| {
        let containers: Vec<&str> = containers.iter().copied().collect();
        format!("{name} for: {}", containers.join(","))
    });
    Err(format!("must specify {}", details.collect::<Vec<_>>().join("; ")))
}

fn container_usage(container: &Container) -> Amounts {
    let resources = container.resources.as_ref();
    compute_usage(
        &parse_list(resources.and_then(|resources| resources.requests.as_ref())),
        &parse_list(resources.and_then(|resources| resources.limits.as_ref())),
    )
}

pub(super) fn service_usage(service: &Service) -> Amounts {
    let spec = service.spec.as_ref();
    let ports = spec.and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let kind = spec.and_then(|spec| spec.type_.as_deref()).unwrap_or_default();
    let allocates = spec.and_then(|spec| spec.allocate_load_balancer_node_ports);
    let has_port = |port: &&ServicePort| port.node_port.is_some_and(|port| port != 0);
    let (balancers, node_ports) = match kind {
        "NodePort" => (0, ports.len()),
        "LoadBalancer" if allocates == Some(false) => (1, ports.iter().filter(has_port).count()),
        "LoadBalancer" => (1, ports.len()),
        _ => (0, 0),
    };
    [
        ("count/services", 1),
        ("services", 1),
        ("services.loadbalancers", balancers),
        ("services.nodeports", node_ports),
    ]
    .map(|(name, n)| (name.to_owned(), number(n)))
    .into()
}

pub(super) fn claim_usage(claim: &PersistentVolumeClaim) -> Amounts {
    let mut usage = Amounts::new();
    let class = claim_class_name(claim);
    let mut put = |name: &str, amount| {
        usage.insert(name.to_owned(), amount);
        if !class.is_empty() {
            usage.insert(format!("{class}{STORAGE_CLASS}{name}"), amount);
        }
    };
    put("persistentvolumeclaims", number(1));
    if let Some(storage) = storage_of(claim) {
        put("requests.storage", storage);
    }
    usage.insert("count/persistentvolumeclaims".to_owned(), number(1));
    usage
}

/// The larger of the requested and the allocated storage, rounded up to whole bytes.
fn storage_of(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let spec = claim.spec.as_ref()?.resources.as_ref();
    let requested = parse_list(spec.and_then(|resources| resources.requests.as_ref()));
    let status = claim.status.as_ref();
    let allocated = parse_list(status.and_then(|status| status.allocated_resources.as_ref()));
    let requested = *requested.get(STORAGE)?;
    let larger = allocated.get(STORAGE).map_or(requested, |allocated| requested.max(*allocated));
    Some(larger.round_up())
}

/// The usage of a ResourceClaim: the maximum number of devices of each class that the claim can
/// get.
pub(super) fn device_usage(claim: &ResourceClaim) -> Amounts {
    let mut usage = object_count_usage(RESOURCE_CLAIMS);
    let devices = claim.spec.as_ref().and_then(|spec| spec.devices.as_ref());
    let requests = devices.and_then(|devices| devices.requests.as_ref());
    for (class, count) in requests.into_iter().flatten().flat_map(most_devices_by_class) {
        let total = usage.entry(format!("{class}{DEVICE_CLASS}")).or_default();
        *total = total.saturating_add(Quantity::from_units(count, Format::DecimalSi));
    }
    usage
}

/// The maximum number of devices of each class that a request can get. Only one of its alternatives
/// is allocated, so the largest alternative of each class counts.
fn most_devices_by_class(request: &DeviceRequest) -> BTreeMap<&str, i64> {
    let exact =
        request.exactly.iter().map(|it| (&it.device_class_name, &it.allocation_mode, it.count));
    let alternatives = request.first_available.iter().flatten();
    let alternatives =
        alternatives.map(|it| (&it.device_class_name, &it.allocation_mode, it.count));
    let mut most = BTreeMap::new();
    for (class, mode, count) in exact.chain(alternatives) {
        let count = match mode.as_deref() {
            Some("All") => MAX_ALLOCATED_DEVICES,
            _ => count.unwrap_or(1),
        };
        let entry = most.entry(class.as_str()).or_default();
        *entry = count.max(*entry);
    }
    most
}
