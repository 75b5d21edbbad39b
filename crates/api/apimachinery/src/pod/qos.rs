//! A pod's quality of service class.

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};
use serde_json::Value;

use crate::field_path::OrEmpty as _;
use crate::json::Fields;
use crate::quantity::Quantity;

/// CPU and memory, in that order. A zero quantity counts as unset.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct QosResources {
    requests: [Option<Quantity>; 2],
    limits: [Option<Quantity>; 2],
}

impl QosResources {
    /// `amount` returns the quantity of a resource in `requests` or `limits`.
    fn new<'a>(amount: impl Fn(&str, &str) -> Option<&'a str>) -> Self {
        let amounts = |list: &str| {
            ["cpu", "memory"].map(|name| {
                let amount: Quantity = amount(list, name)?.parse().ok()?;
                (amount.sign() > 0).then_some(amount)
            })
        };
        Self { requests: amounts("requests"), limits: amounts("limits") }
    }
}

/// Computes the QoS class from requests and limits.
pub fn qos_class(spec: &PodSpec) -> &'static str {
    let qos_resources = |resources: &ResourceRequirements| {
        QosResources::new(|list, name| {
            let amounts = match list {
                "limits" => &resources.limits,
                _ => &resources.requests,
            };
            Some(amounts.as_ref()?.get(name)?.0.as_str())
        })
    };
    let pod_level = spec.resources.as_ref();
    if let Some(pod_level) =
        pod_level.filter(|resources| resources.limits.is_some() || resources.requests.is_some())
    {
        return qos_class_from_resources(std::iter::once(qos_resources(pod_level)));
    }
    let empty = ResourceRequirements::default();
    let resources = spec
        .init_containers
        .or_empty()
        .iter()
        .chain(&spec.containers)
        .map(|container| container.resources.as_ref());
    qos_class_from_resources(resources.map(|resources| qos_resources(resources.unwrap_or(&empty))))
}

/// Like [`qos_class`], on JSON: decoding the spec would take longer than the computation.
pub fn qos_class_from_json(spec: &Fields) -> &'static str {
    let qos_resources = |resources: &Value| {
        QosResources::new(|list, name| resources.get(list)?.get(name)?.as_str())
    };
    let is_given =
        |resources: &&Value| !resources["limits"].is_null() || !resources["requests"].is_null();
    if let Some(pod_level) = spec.get("resources").filter(is_given) {
        return qos_class_from_resources(std::iter::once(qos_resources(pod_level)));
    }
    let lists = ["initContainers", "containers"].into_iter();
    let containers = lists.filter_map(|list| spec.get(list)?.as_array()).flatten();
    qos_class_from_resources(containers.map(|container| qos_resources(&container["resources"])))
}

fn qos_class_from_resources(all: impl Iterator<Item = QosResources>) -> &'static str {
    let add = |sum: &mut [Option<Quantity>; 2], more: [Option<Quantity>; 2]| {
        for (sum, more) in sum.iter_mut().zip(more) {
            *sum = match (*sum, more) {
                (Some(sum), Some(more)) => Some(sum.saturating_add(more)),
                (sum, more) => sum.or(more),
            };
        }
    };
    let mut sum = QosResources::default();
    let mut is_limited = true;
    for qos_resources in all {
        is_limited &= qos_resources.limits.iter().all(Option::is_some);
        add(&mut sum.requests, qos_resources.requests);
        add(&mut sum.limits, qos_resources.limits);
    }
    if sum == QosResources::default() {
        "BestEffort"
    } else if is_limited && sum.requests == sum.limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn quality_of_service_follows_requests_and_limits() {
        let both = json!({"cpu": "500m", "memory": "1Gi"});
        for (resources, class) in [
            (json!({}), "BestEffort"),
            (json!({"requests": {"cpu": "0"}}), "BestEffort"),
            (json!({"requests": {"cpu": "100m"}}), "Burstable"),
            (json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}), "Burstable"),
            (json!({"limits": both, "requests": both}), "Guaranteed"),
            (json!({"limits": both, "requests": {"cpu": "0.5", "memory": "1024Mi"}}), "Guaranteed"),
            (json!({"limits": both, "requests": {"cpu": "100m", "memory": "1Gi"}}), "Burstable"),
        ] {
            let spec = json!({"containers": [{"name": "a", "resources": resources}]});
            let decoded = serde_json::from_value(spec.clone()).unwrap();
            assert_eq!(qos_class(&decoded), class, "{resources}");
            let tree = spec.as_object().unwrap();
            assert_eq!(qos_class_from_json(tree), class, "{resources}");
        }
    }
}
