//! Defaults of a pod, and the preparation of creates and status updates (upstream `registry/core/pod/strategy.go`).

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::json::{
    Fields, child_mut, default_if_empty, default_if_null, default_if_zero, ensure_object, find,
    is_unset, items_mut, list, object_mut, text,
};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::size::{Budget, Size};
use kontiki_base::limits::OBJECT_BYTES;
use serde_json::{Value, json};

use super::admission;
use crate::pod_spec::{annotations, defaults, pod_resources};

/// Sets the pod spec's defaults, and a few that apply to Pods but not to templates.
pub fn default(pod: &mut Value) {
    let spec = ensure_object(object_mut(pod), "spec");
    defaults::pod_spec(spec);
    default_if_null(spec, "enableServiceLinks", true);
    let grace = spec.get_mut("terminationGracePeriodSeconds");
    if let Some(grace) = grace.filter(|grace| grace.as_i64().is_some_and(i64::is_negative)) {
        *grace = 1.into();
    }
    let host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
    for list in ["containers", "initContainers"] {
        for container in items_mut(spec, list) {
            defaults::requests_from_limits(container);
            for port in items_mut(container, "ports").filter(|_| host_network) {
                let number = port.get("containerPort").and_then(Value::as_i64);
                default_if_zero(port, "hostPort", number.unwrap_or_default());
            }
        }
    }
    pod_resources::default(spec);
}

/// A new pod is `Pending`, and its QoS class is computed once here.
pub fn prepare_create(pod: &mut Value) {
    annotations::copy_app_armor_to_fields(pod);
    let spec = ensure_object(object_mut(pod), "spec");
    defaults::drop_empty_overhead(spec);
    admission::add_default_tolerations(spec);
    if spec.contains_key("topologySpreadConstraints") || spec.contains_key("affinity") {
        let labels = find(pod, "/metadata/labels").cloned().unwrap_or_default();
        merge_label_keys(ensure_object(object_mut(pod), "spec"), &labels);
    }
    let created = find(pod, "/metadata/creationTimestamp").cloned();
    let gated = !list(pod, "/spec/schedulingGates").is_empty();
    let spec = ensure_object(object_mut(pod), "spec");
    let mut status = json!({"phase": "Pending", "qosClass": qos_class_from_json(spec)});
    if gated {
        status["conditions"] = json!([{
            "type": "PodScheduled",
            "status": "False",
            "lastTransitionTime": created,
            "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
        }]);
    }
    object_mut(pod).insert("status".to_owned(), status);
}

pub fn prepare_update(new: &mut Value, _: &Value) {
    defaults::drop_empty_overhead(ensure_object(object_mut(new), "spec"));
}

/// Keeps the QoS class if a status update omits it, and syncs `podIP` with `podIPs`.
pub fn prepare_status(new: &mut Value, old: &Value) {
    crate::disabled::drop_from_pod_status(new);
    sync_pod_ips(new);
    let class = find(old, "/status/qosClass").cloned().unwrap_or_default();
    let status = ensure_object(object_mut(new), "status");
    if is_unset(status, "qosClass") && !class.is_null() {
        default_if_empty(status, "qosClass", class);
    }
}

/// Makes `podIP` the first of `podIPs`, whichever of them the node set. If they differ, `podIP` wins, because old nodes only know
/// that field. Endpoints and the node's networking read the list.
fn sync_pod_ips(pod: &mut Value) {
    let first = text(pod, "/status/podIPs/0/ip");
    let (field, value) = match text(pod, "/status/podIP") {
        ip if ip == first => return,
        "" => ("podIP", json!(first)),
        ip => ("podIPs", json!([{"ip": ip}])),
    };
    ensure_object(object_mut(pod), "status").insert(field.to_owned(), value);
}

/// Translates `matchLabelKeys` and `mismatchLabelKeys` into requirements of the selector, with the values of the pod's labels.
fn merge_label_keys(spec: &mut Fields, labels: &Value) {
    // Stop adding requirements once they alone exceed the object size limit: the pod will be rejected anyway.
    let budget = &mut Budget::new("the label requirements", OBJECT_BYTES, usize::MAX);
    for constraint in items_mut(spec, "topologySpreadConstraints") {
        merge_into_selector(constraint, labels, "matchLabelKeys", "In", budget);
    }
    let Some(affinity) = child_mut(spec, "affinity") else {
        return;
    };
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(terms) = child_mut(affinity, kind) else {
            continue;
        };
        let mut merge = |term: &mut Fields| {
            merge_into_selector(term, labels, "matchLabelKeys", "In", budget);
            merge_into_selector(term, labels, "mismatchLabelKeys", "NotIn", budget);
        };
        items_mut(terms, "requiredDuringSchedulingIgnoredDuringExecution").for_each(&mut merge);
        for weighted in items_mut(terms, "preferredDuringSchedulingIgnoredDuringExecution") {
            if let Some(term) = child_mut(weighted, "podAffinityTerm") {
                merge(term);
            }
        }
    }
}

fn merge_into_selector(
    term: &mut Fields,
    labels: &Value,
    keys: &str,
    operator: &str,
    budget: &mut Budget,
) {
    let keys = term.get(keys).and_then(Value::as_array).cloned().unwrap_or_default();
    let Some(selector) = child_mut(term, "labelSelector") else {
        return;
    };
    // A retried create already has the requirements that the first attempt added.
    let present: HashSet<Value> = selector
        .get("matchExpressions")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    for key in keys.iter().filter_map(Value::as_str) {
        if budget.is_exceeded() {
            return;
        }
        let Some(value) = labels.get(key) else {
            continue;
        };
        let list = selector.entry("matchExpressions").or_insert_with(|| json!([]));
        let requirement = json!({"key": key, "operator": operator, "values": [value]});
        if let Some(list) = list.as_array_mut()
            && !present.contains(&requirement)
        {
            // The requirement that exceeds the budget is added too, so that the pod is too large to be stored.
            let _ = budget.charge(Size::measure(&requirement));
            list.push(requirement);
        }
    }
}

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
fn qos_class_from_json(spec: &Fields) -> &'static str {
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
    let (mut sum, mut is_limited) = (QosResources::default(), true);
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

    use super::*;
    use crate::core::pod::KIND;
    use crate::testing::{created, texts};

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

    #[test]
    fn match_label_keys_are_merged_into_the_selector_once() {
        let constraint = json!({
            "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "a"}}, "matchLabelKeys": ["v"],
        });
        let pod = json!({
            "metadata": {"labels": {"v": "1"}},
            "spec": {
                "topologySpreadConstraints": [constraint],
                "containers": [{"name": "a", "image": "x"}],
            },
        });
        let first = created(&KIND, &pod);
        let selector = "/spec/topologySpreadConstraints/0/labelSelector/matchExpressions";
        let expected = json!([{"key": "v", "operator": "In", "values": ["1"]}]);
        assert_eq!(first.pointer(selector), Some(&expected));
        assert_eq!(texts(&KIND.validate(&first, None)), [""; 0]);
        assert_eq!(texts(&KIND.validate(&first, Some(&first))), [""; 0]);
        let mut retried = first;
        KIND.prepare_create(&mut retried);
        assert_eq!(retried.pointer(selector), Some(&expected));
    }

    /// If a stored pod were not canonical, writing it back unchanged would count as a change of its immutable spec.
    #[test]
    fn stored_pod_is_already_in_canonical_form() {
        let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}}}});
        let mut pod = json!({"spec": {
            "hostNetwork": true,
            "volumes": [
                {"name": "a"},
                {"name": "b", "hostPath": {"path": "/b"}},
                {"name": "c", "ephemeral": {"volumeClaimTemplate": claim}},
                {"name": "d", "azureDisk": {"diskName": "d", "diskURI": "d"}},
            ],
            "containers": [{
                "name": "a", "image": "x",
                "ports": [{"containerPort": 80}],
                "env": [{"name": "X", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}],
                "livenessProbe": {"grpc": {"port": 1}},
                "resources": {"limits": {"cpu": "1000m"}},
            }],
        }});
        KIND.prune(&mut pod).unwrap();
        let stored = created(&KIND, &pod);
        let mut read = stored.clone();
        assert_eq!(KIND.prune(&mut read), Ok(Vec::new()));
        assert_eq!(read, stored);
    }

    #[test]
    fn new_pod_is_pending_and_host_network_defaults_host_ports() {
        let mut pod = json!({"spec": {
            "hostNetwork": true,
            "schedulingGates": [{"name": "wait"}],
            "containers": [{
                "name": "a", "image": "x",
                "ports": [{"containerPort": 80}],
                "resources": {"limits": {"cpu": "1"}},
            }],
        }});
        default(&mut pod);
        prepare_create(&mut pod);
        assert_eq!(pod["spec"]["containers"][0]["ports"][0]["hostPort"], 80);
        assert_eq!(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], "1");
        assert_eq!(pod["spec"]["enableServiceLinks"], true);
        assert_eq!(pod["status"]["phase"], "Pending");
        assert_eq!(pod["status"]["qosClass"], "Burstable");
        assert_eq!(pod["status"]["conditions"][0]["reason"], "SchedulingGated");
    }

    #[test]
    fn pod_ip_and_pod_ips_are_synced() {
        let ips = |ip: &str| json!({"podIP": ip, "podIPs": [{"ip": ip}]});
        for (reported, expected) in [
            (json!({"podIP": "10.0.0.1"}), ips("10.0.0.1")),
            (json!({"podIPs": [{"ip": "10.0.0.1"}]}), ips("10.0.0.1")),
            (json!({"podIP": "10.0.0.2", "podIPs": [{"ip": "10.0.0.1"}]}), ips("10.0.0.2")),
            (json!({}), json!({})),
        ] {
            let mut pod = json!({"status": reported});
            prepare_status(&mut pod, &json!({}));
            assert_eq!(pod["status"], expected);
        }
    }
}
