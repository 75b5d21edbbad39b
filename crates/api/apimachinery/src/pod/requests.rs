//! The resources of pods and nodes, as integers.
//!
//! The sum follows `resourcehelper.PodRequests`: containers and restartable init containers together, or the largest
//! moment of the init sequence if that is more; or what the pod says as a whole; plus overhead.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::pod::sidecars::is_sidecar;
use crate::quantity;

/// CPU that scoring assumes for a container that names none, in milli-cores.
const DEFAULT_CPU_MILLI: i64 = 100;
/// Memory that scoring assumes for a container that names none, in bytes.
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;
/// More than any node has; so little that the sum of thousands of pods is still a number, and a hundred times of it, too.
const MOST: i64 = 1 << 50;

type Quantities = BTreeMap<String, Quantity>;

/// Amounts of each resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resources {
    /// Milli-cores.
    pub cpu_milli: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes.
    pub ephemeral_storage: i64,
    /// Any further resource, in whole units or bytes.
    pub other: BTreeMap<Arc<str>, i64>,
}

impl Resources {
    /// From a resource list; `pods` is not one of a pod's requests and is left out.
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

    /// All amounts, to be written.
    pub fn amounts(&self) -> impl serde::Serialize + '_ {
        let other = self.other.iter().map(|(name, amount)| (&**name, amount));
        let other: Vec<_> = other.collect();
        (self.cpu_milli, self.memory, self.ephemeral_storage, other)
    }

    /// Whether nothing is asked for.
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

    /// Adds the requests of another part of a pod. The sum saturates, because a pod that requests more than `MOST` cannot be
    /// scheduled anyway.
    fn gather(&mut self, more: &Self) {
        self.add(more, 1);
        let known = [
            &mut self.cpu_milli,
            &mut self.memory,
            &mut self.ephemeral_storage,
        ];
        for amount in known.into_iter().chain(self.other.values_mut()) {
            *amount = (*amount).min(MOST);
        }
    }

    /// Raises each amount to at least that of `other`.
    pub fn raise(&mut self, other: &Self) {
        self.cpu_milli = self.cpu_milli.max(other.cpu_milli);
        self.memory = self.memory.max(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.max(other.ephemeral_storage);
        for (name, amount) in &other.other {
            let entry = self.other.entry(name.clone()).or_default();
            *entry = (*entry).max(*amount);
        }
    }
}

fn at_most(amount: i128) -> i64 {
    amount.clamp(0, i128::from(MOST)) as i64
}

/// Milli-cores of a quantity; 0 when it does not parse, as admission has refused those.
pub fn cpu_milli(quantity: &Quantity) -> i64 {
    quantity::cpu_milli(&quantity.0).map_or(0, at_most)
}

/// Whole units of a quantity.
pub fn units(quantity: &Quantity) -> i64 {
    quantity::memory_bytes(&quantity.0).map_or(0, at_most)
}

/// What a pod asks for: as declared, and with defaults for scoring.
pub fn pod_requests(pod: &Pod) -> (Resources, Resources) {
    let Some(spec) = &pod.spec else {
        return Default::default();
    };
    let declared = total(pod, spec, None);
    // Where the pod as a whole says how much, its containers need not.
    let whole = spec.resources.as_ref().and_then(|it| it.requests.as_ref());
    let is_whole = whole.is_some_and(|whole| whole.keys().any(|name| is_of_pods(name)));
    let defaults = Resources {
        cpu_milli: if is_whole && declared.cpu_milli > 0 {
            0
        } else {
            DEFAULT_CPU_MILLI
        },
        memory: if is_whole && declared.memory > 0 {
            0
        } else {
            DEFAULT_MEMORY
        },
        ..Resources::default()
    };
    let assumed = total(pod, spec, Some(&defaults));
    (declared, assumed)
}

/// Whether a resource can be asked for by the pod as a whole.
fn is_of_pods(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

fn total(pod: &Pod, spec: &PodSpec, defaults: Option<&Resources>) -> Resources {
    let mut total = sum(spec, |container| requests(pod, container, defaults));
    let whole = spec.resources.as_ref().and_then(|it| it.requests.as_ref());
    for (name, quantity) in whole.into_iter().flatten() {
        match name.as_str() {
            "cpu" => total.cpu_milli = cpu_milli(quantity),
            "memory" => total.memory = units(quantity),
            name if is_of_pods(name) => drop(total.other.insert(name.into(), units(quantity))),
            _ => {}
        }
    }
    if let Some(overhead) = &spec.overhead {
        total.gather(&Resources::from_quantities(Some(overhead)));
    }
    total
}

/// What a container asks for. While it is resized, the most of what it shall have, was promised and has.
fn requests(pod: &Pod, container: &Container, defaults: Option<&Resources>) -> Resources {
    let quantities = container
        .resources
        .as_ref()
        .and_then(|needs| needs.requests.as_ref());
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
    let status = pod.status.as_ref();
    let statuses = status.into_iter().flat_map(|status| {
        let containers = status.container_statuses.iter().flatten();
        containers.chain(status.init_container_statuses.iter().flatten())
    });
    for status in statuses.filter(|status| status.name == container.name) {
        let actual = status
            .resources
            .as_ref()
            .and_then(|it| it.requests.as_ref());
        let known = [actual, status.allocated_resources.as_ref()];
        if known.iter().all(Option::is_none) {
            continue;
        }
        if is_infeasible(pod) {
            resources = Resources::default(); // what it will never get does not count
        }
        for known in known {
            resources.raise(&Resources::from_quantities(known));
        }
    }
    resources
}

/// Whether a pod's node has refused to resize it.
pub fn is_infeasible(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let mut conditions = status
        .into_iter()
        .flat_map(|it| it.conditions.iter().flatten());
    conditions
        .any(|it| it.type_ == "PodResizePending" && it.reason.as_deref() == Some("Infeasible"))
}

fn sum(spec: &PodSpec, requests: impl Fn(&Container) -> Resources) -> Resources {
    let mut total = Resources::default();
    for container in &spec.containers {
        total.gather(&requests(container));
    }
    let mut sidecars = Resources::default();
    let mut peak = Resources::default();
    for container in spec.init_containers.iter().flatten() {
        let needs = requests(container);
        if is_sidecar(container) {
            total.gather(&needs);
            sidecars.gather(&needs);
            peak.raise(&sidecars);
        } else {
            let mut moment = sidecars.clone();
            moment.gather(&needs);
            peak.raise(&moment);
        }
    }
    total.raise(&peak);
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
    fn init_containers_count_at_their_largest_moment() {
        let mut sidecar = container("s", "100m");
        sidecar["restartPolicy"] = json!("Always");
        let (declared, assumed) = pod_requests(&pod(json!({
            "containers": [container("a", "200m"), container("b", "300m")],
            "initContainers": [sidecar, container("i", "900m")],
            "overhead": {"cpu": "50m"},
        })));
        assert_eq!(declared.cpu_milli, 1050, "sidecar + init + overhead");
        assert_eq!(declared.memory, 0);
        assert_eq!(
            assumed.memory,
            3 * DEFAULT_MEMORY,
            "two containers and the sidecar"
        );
    }

    #[test]
    fn a_pod_may_say_how_much_as_a_whole() {
        let (declared, assumed) = pod_requests(&pod(json!({
            "containers": [container("a", "200m"), {"name": "b"}],
            "resources": {"requests": {"cpu": "1"}}, "overhead": {"cpu": "50m"},
        })));
        assert_eq!((declared.cpu_milli, assumed.cpu_milli), (1050, 1050));
        assert_eq!(
            assumed.memory,
            2 * DEFAULT_MEMORY,
            "of which it says nothing"
        );
    }

    #[test]
    fn a_resize_counts_what_is_held_until_it_is_done() {
        let mut pod = pod(json!({"containers": [container("a", "200m")]}));
        pod.status = serde_json::from_value(json!({"containerStatuses": [{
            "name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "allocatedResources": {"cpu": "300m"}, "resources": {"requests": {"cpu": "500m"}},
        }]}))
        .unwrap();
        assert_eq!(pod_requests(&pod).0.cpu_milli, 500);
    }
}
