//! Defaults of a pod, and the preparation of creates and status updates (upstream
//! `registry/core/pod/strategy.go`).

use std::collections::HashSet;

use kontiki_apimachinery::json::{
    Fields, child_mut, default_if_empty, default_if_null, default_if_zero, ensure_object, find,
    is_unset, items_mut, lenient, list, object_mut, text,
};
use kontiki_apimachinery::pod::qos::qos_class_from_json;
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
            if host_network {
                for port in items_mut(container, "ports") {
                    let number = port.get("containerPort").and_then(Value::as_i64);
                    default_if_zero(port, "hostPort", number.unwrap_or_default());
                }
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

/// Makes `podIP` the first of `podIPs`, whichever of them the node set. If they differ, `podIP`
/// wins, because old nodes only know that field. Endpoints and the node's networking read the list.
fn sync_pod_ips(pod: &mut Value) {
    let first = text(pod, "/status/podIPs/0/ip");
    let (field, value) = match text(pod, "/status/podIP") {
        ip if ip == first => return,
        "" => ("podIP", json!(first)),
        ip => ("podIPs", json!([{"ip": ip}])),
    };
    ensure_object(object_mut(pod), "status").insert(field.to_owned(), value);
}

/// Translates `matchLabelKeys` and `mismatchLabelKeys` into requirements of the selector, with the
/// values of the pod's labels.
fn merge_label_keys(spec: &mut Fields, labels: &Value) {
    // Stop adding requirements once they alone exceed the object size limit: the pod will be
    // rejected anyway.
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
    let present: HashSet<Value> =
        selector.get("matchExpressions").into_iter().flat_map(lenient::items).cloned().collect();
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
            // The requirement that exceeds the budget is added too, so that the pod is too large to
            // be stored.
            let _ = budget.charge(Size::measure(&requirement));
            list.push(requirement);
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::core::pod::KIND;
    use crate::testing::{created, texts};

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

    /// If a stored pod were not canonical, writing it back unchanged would count as a change of its
    /// immutable spec.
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
