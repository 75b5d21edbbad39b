//! The resources of pods and nodes, as integers.
//!
//! The sum follows `resourcehelper.PodRequests`: containers plus sidecars, or the peak of the init
//! sequence if that is higher. Pod-level requests override the sum, and the overhead is added.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::pod::sidecars::is_sidecar;
use crate::pod::totals::is_pod_level;
use crate::quantity;

/// CPU that scoring assumes for a container without a request, in millicores.
const DEFAULT_CPU_MILLI: i64 = 100;
/// Memory that scoring assumes for a container without a request, in bytes.
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;
/// Upper bound of an amount: more than any node has, yet 100 times the sum of thousands of pods
/// does not overflow.
const MAX_AMOUNT: i64 = 1 << 50;

type Quantities = BTreeMap<String, Quantity>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resources {
    pub cpu_milli: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes.
    pub ephemeral_storage: i64,
    /// All other resources, in whole units or bytes.
    pub other: BTreeMap<Arc<str>, i64>,
}

impl Resources {
    /// Converts a resource list. `pods` is omitted, because pods do not request it.
    pub fn from_quantities(quantities: Option<&Quantities>) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in quantities.into_iter().flatten() {
            match name.as_str() {
                "cpu" => resources.cpu_milli = cpu_milli(quantity),
                "memory" => resources.memory = units(quantity),
                "ephemeral-storage" => resources.ephemeral_storage = units(quantity),
                "pods" => {}
                other => drop(resources.other.insert(other.into(), units(quantity))),
            }
        }
        resources
    }

    /// All amounts in a serializable form.
    pub fn to_serializable(&self) -> impl serde::Serialize + '_ {
        let other: Vec<_> = self.other.iter().map(|(name, amount)| (&**name, amount)).collect();
        (self.cpu_milli, self.memory, self.ephemeral_storage, other)
    }

    pub fn is_zero(&self) -> bool {
        (self.cpu_milli, self.memory, self.ephemeral_storage) == (0, 0, 0)
            && self.other.values().all(|amount| *amount == 0)
    }

    /// Adds `other` times `sign`.
    pub fn add(&mut self, other: &Self, sign: i64) {
        self.cpu_milli += sign * other.cpu_milli;
        self.memory += sign * other.memory;
        self.ephemeral_storage += sign * other.ephemeral_storage;
        for (name, amount) in &other.other {
            *self.other.entry(name.clone()).or_default() += sign * amount;
        }
    }

    /// Adds the requests of another part of a pod. The sum saturates, because a pod that requests
    /// more than `MAX_AMOUNT` cannot be scheduled anyway.
    fn saturating_add(&mut self, more: &Self) {
        self.add(more, 1);
        let amounts = [&mut self.cpu_milli, &mut self.memory, &mut self.ephemeral_storage];
        for amount in amounts.into_iter().chain(self.other.values_mut()) {
            *amount = (*amount).min(MAX_AMOUNT);
        }
    }

    /// Raises each amount to at least that of `other`.
    fn raise_to(&mut self, other: &Self) {
        self.cpu_milli = self.cpu_milli.max(other.cpu_milli);
        self.memory = self.memory.max(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.max(other.ephemeral_storage);
        for (name, amount) in &other.other {
            let entry = self.other.entry(name.clone()).or_default();
            *entry = (*entry).max(*amount);
        }
    }
}

fn clamp_amount(amount: i128) -> i64 {
    amount.clamp(0, i128::from(MAX_AMOUNT)) as i64
}

/// Millicores of a quantity, or 0 if it does not parse, which the API server has ruled out.
pub fn cpu_milli(quantity: &Quantity) -> i64 {
    quantity::cpu_milli(&quantity.0).map_or(0, clamp_amount)
}

/// Whole units of a quantity.
pub fn units(quantity: &Quantity) -> i64 {
    quantity::memory_bytes(&quantity.0).map_or(0, clamp_amount)
}

/// A pod's requests: as declared, and with the defaults that scoring assumes.
pub fn pod_requests(pod: &Pod) -> (Resources, Resources) {
    let Some(spec) = &pod.spec else {
        return Default::default();
    };
    let declared = total(pod, spec, None);
    // Containers get no default for a resource that has a pod-level request.
    let pod_level = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let has_pod_level =
        pod_level.is_some_and(|pod_level| pod_level.keys().any(|name| is_pod_level(name)));
    let defaults = Resources {
        cpu_milli: if has_pod_level && declared.cpu_milli > 0 { 0 } else { DEFAULT_CPU_MILLI },
        memory: if has_pod_level && declared.memory > 0 { 0 } else { DEFAULT_MEMORY },
        ..Resources::default()
    };
    let assumed = total(pod, spec, Some(&defaults));
    (declared, assumed)
}

fn total(pod: &Pod, spec: &PodSpec, defaults: Option<&Resources>) -> Resources {
    // A node allocates and applies a resize for all containers at once, so the pod needs the
    // highest of the sums, not the sum of each container's highest value.
    let sum_at = |stage| sum(spec, |container| requests(pod, container, stage, defaults));
    let mut total = sum_at(ResizeStage::Allocated);
    total.raise_to(&sum_at(ResizeStage::Actual));
    if !is_resize_infeasible(pod) {
        total.raise_to(&sum_at(ResizeStage::Desired));
    }
    let pod_level = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    for (name, quantity) in pod_level.into_iter().flatten() {
        match name.as_str() {
            "cpu" => total.cpu_milli = cpu_milli(quantity),
            "memory" => total.memory = units(quantity),
            name if is_pod_level(name) => drop(total.other.insert(name.into(), units(quantity))),
            _ => {}
        }
    }
    if let Some(overhead) = &spec.overhead {
        total.saturating_add(&Resources::from_quantities(Some(overhead)));
    }
    total
}

/// The stages that new requests pass through in a resize.
#[derive(Clone, Copy)]
enum ResizeStage {
    Desired,
    Allocated,
    Actual,
}

/// A container's requests at one stage. What its status lacks is taken from the other stages.
fn requests(
    pod: &Pod,
    container: &Container,
    stage: ResizeStage,
    defaults: Option<&Resources>,
) -> Resources {
    let mut statuses = pod.status.iter().flat_map(|status| {
        let containers = status.container_statuses.iter().flatten();
        containers.chain(status.init_container_statuses.iter().flatten())
    });
    let status = statuses.find(|status| status.name == container.name);
    let desired = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let allocated = status.and_then(|status| status.allocated_resources.as_ref());
    let actual = status.and_then(|status| status.resources.as_ref()?.requests.as_ref());
    let quantities = match stage {
        ResizeStage::Desired => desired,
        ResizeStage::Allocated => allocated.or(actual).or(desired),
        ResizeStage::Actual => actual.or(allocated).or(desired),
    };
    let mut resources = Resources::from_quantities(quantities);
    if let Some(defaults) = defaults {
        let names = |name: &str| quantities.is_some_and(|quantities| quantities.contains_key(name));
        if !names("cpu") {
            resources.cpu_milli = defaults.cpu_milli;
        }
        if !names("memory") {
            resources.memory = defaults.memory;
        }
    }
    resources
}

/// Whether the node has rejected a resize of the pod as infeasible.
pub fn is_resize_infeasible(pod: &Pod) -> bool {
    pod.status.iter().flat_map(|status| status.conditions.iter().flatten()).any(|condition| {
        condition.type_ == "PodResizePending" && condition.reason.as_deref() == Some("Infeasible")
    })
}

fn sum(spec: &PodSpec, requests: impl Fn(&Container) -> Resources) -> Resources {
    let mut total = Resources::default();
    for container in &spec.containers {
        total.saturating_add(&requests(container));
    }
    let mut sidecars = Resources::default();
    let mut peak = Resources::default();
    for container in spec.init_containers.iter().flatten() {
        let init_requests = requests(container);
        if is_sidecar(container) {
            total.saturating_add(&init_requests);
            sidecars.saturating_add(&init_requests);
            peak.raise_to(&sidecars);
        } else {
            let mut concurrent = sidecars.clone();
            concurrent.saturating_add(&init_requests);
            peak.raise_to(&concurrent);
        }
    }
    total.raise_to(&peak);
    total
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(spec: serde_json::Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    fn container(name: &str, cpu: &str) -> serde_json::Value {
        json!({"name": name, "resources": {"requests": {"cpu": cpu}}})
    }

    #[test]
    fn init_containers_count_with_their_peak() {
        let mut sidecar = container("s", "100m");
        sidecar["restartPolicy"] = json!("Always");
        let (declared, assumed) = pod_requests(&pod(json!({
            "containers": [container("a", "200m"), container("b", "300m")],
            "initContainers": [sidecar, container("i", "900m")],
            "overhead": {"cpu": "50m"},
        })));
        assert_eq!(declared.cpu_milli, 1050, "sidecar + init + overhead");
        assert_eq!(declared.memory, 0);
        assert_eq!(assumed.memory, 3 * DEFAULT_MEMORY, "two containers and the sidecar");
    }

    #[test]
    fn pod_level_requests_override_containers() {
        let (declared, assumed) = pod_requests(&pod(json!({
            "containers": [container("a", "200m"), {"name": "b"}],
            "resources": {"requests": {"cpu": "1"}}, "overhead": {"cpu": "50m"},
        })));
        assert_eq!((declared.cpu_milli, assumed.cpu_milli), (1050, 1050));
        assert_eq!(assumed.memory, 2 * DEFAULT_MEMORY, "memory has no pod-level request");
    }

    #[test]
    fn pending_resize_counts_the_highest_value() {
        let mut pod = pod(json!({"containers": [container("a", "200m")]}));
        pod.status = serde_json::from_value(json!({"containerStatuses": [{
            "name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "allocatedResources": {"cpu": "300m"}, "resources": {"requests": {"cpu": "500m"}},
        }]}))
        .unwrap();
        assert_eq!(pod_requests(&pod).0.cpu_milli, 500);
    }

    #[test]
    fn moving_requests_between_containers_needs_no_more_resources() {
        let mut pod = pod(json!({"containers": [container("a", "1"), container("b", "2")]}));
        let status = |name: &str, cpu: &str| {
            json!({"name": name, "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "allocatedResources": {"cpu": cpu}, "resources": {"requests": {"cpu": cpu}}})
        };
        let statuses = json!({"containerStatuses": [status("a", "2"), status("b", "1")]});
        pod.status = serde_json::from_value(statuses).unwrap();
        assert_eq!(pod_requests(&pod).0.cpu_milli, 3000);
    }
}
