//! The total resources of a pod (upstream `resourcehelper.PodRequests` and `PodLimits`).
//!
//! A total is the peak over the pod's life: containers and sidecars run together, and before them
//! init containers run one at a time, next to the sidecars that have already started.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;

use super::resources::{is_hugepages, parse};
use super::sidecars::is_sidecar;
use crate::quantity::Quantity;

/// Amounts by the name of their resource.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a resource list.
pub fn parse_list(texts: Option<&BTreeMap<String, RawQuantity>>) -> Amounts {
    texts
        .into_iter()
        .flatten()
        .filter_map(|(name, text)| Some((name.clone(), parse(text)?)))
        .collect()
}

pub fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = total.get(name).map_or(*amount, |current| current.saturating_add(*amount));
        total.insert(name.clone(), sum);
    }
}

/// The requests of a pod, including its overhead.
pub fn requests(spec: &PodSpec) -> Amounts {
    let mut total = without_overhead(spec, |resources| resources.requests.as_ref());
    add(&mut total, &parse_list(spec.overhead.as_ref()));
    total
}

/// The limits of a pod. Overhead is only added to resources that have a limit.
pub fn limits(spec: &PodSpec) -> Amounts {
    let mut total = without_overhead(spec, |resources| resources.limits.as_ref());
    let mut overhead = parse_list(spec.overhead.as_ref());
    overhead.retain(|name, _| total.contains_key(name));
    add(&mut total, &overhead);
    total
}

/// Selects either the requests or the limits.
type Selector = fn(&ResourceRequirements) -> Option<&BTreeMap<String, RawQuantity>>;

/// The requests or limits of a pod without overhead. Pod-level values override the sum of the
/// containers.
pub fn without_overhead(spec: &PodSpec, select: Selector) -> Amounts {
    let mut total = container_totals(spec, select);
    let pod_level = parse_list(spec.resources.as_ref().and_then(select));
    total.extend(pod_level.into_iter().filter(|(name, _)| is_pod_level(name)));
    total
}

/// The requests or limits of the containers, ignoring pod-level values.
pub fn container_totals(spec: &PodSpec, select: Selector) -> Amounts {
    let amounts_of =
        |container: &Container| parse_list(container.resources.as_ref().and_then(select));
    let mut total = Amounts::new();
    for container in &spec.containers {
        add(&mut total, &amounts_of(container));
    }
    let mut sidecars = Amounts::new();
    let mut highest = Amounts::new();
    for container in spec.init_containers.iter().flatten() {
        let mut init_requests = amounts_of(container);
        if is_sidecar(container) {
            add(&mut total, &init_requests);
            add(&mut sidecars, &init_requests);
        } else {
            // The sidecars' other resources are already covered by `total`.
            for (name, amount) in &mut init_requests {
                *amount = sidecars.get(name).map_or(*amount, |more| amount.saturating_add(*more));
            }
            raise_to(&mut highest, init_requests);
        }
    }
    raise_to(&mut total, highest);
    total
}

/// Whether a resource can be set at pod level (upstream's `IsSupportedPodLevelResource`).
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || is_hugepages(name)
}

fn raise_to(total: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        let higher = total.get(&name).map_or(amount, |current| amount.max(*current));
        total.insert(name, higher);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn formatted(amounts: &Amounts) -> Vec<String> {
        amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect()
    }

    fn container(cpu: &str, limit: &str) -> Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": limit}}})
    }

    #[test]
    fn totals_are_the_peak_over_the_pod_lifetime() {
        let mut sidecar = container("200m", "1");
        sidecar["restartPolicy"] = json!("Always");
        for (spec, requested, limited) in [
            (
                json!({"containers": [container("1", "2"), container("500m", "1")]}),
                "cpu=1500m",
                "cpu=3",
            ),
            (
                json!({"containers": [container("1", "2")], "initContainers": [container("4", "4")]}),
                "cpu=4",
                "cpu=4",
            ),
            (
                json!({"containers": [container("1", "2")], "initContainers": [sidecar, container("1", "1")]}),
                "cpu=1200m",
                "cpu=3",
            ),
            (
                json!({"containers": [container("1", "2")], "overhead": {"cpu": "100m", "memory": "1Mi"}}),
                "cpu=1100m memory=1Mi",
                "cpu=2100m",
            ),
            (
                json!({"containers": [container("1", "2")], "resources": {"requests": {"cpu": "7"}}}),
                "cpu=7",
                "cpu=2",
            ),
        ] {
            let spec: PodSpec = serde_json::from_value(spec).unwrap();
            assert_eq!(formatted(&requests(&spec)).join(" "), requested);
            assert_eq!(formatted(&limits(&spec)).join(" "), limited);
        }
    }
}
