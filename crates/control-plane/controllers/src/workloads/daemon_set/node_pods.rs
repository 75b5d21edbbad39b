//! Decides which nodes should run a pod of a DaemonSet, and which node a pod is meant for.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_apimachinery::scheduling::{any_tolerates, matches_node_affinity};

use super::template::NODE_FIELD;
use crate::framework::nodes::taints_of;

/// A node's eligibility for a DaemonSet's pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fit {
    /// Whether the node should get a pod.
    pub run: bool,
    /// Whether an existing pod may keep running, as it may despite a `NoSchedule` taint.
    pub stay: bool,
}

/// Whether a node should run this pod.
pub fn fit(pod: &Pod, node: &Node) -> Fit {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let no = Fit::default();
    let Some(spec) = &pod.spec else { return no };
    let named = spec.node_name.as_deref().filter(|named| !named.is_empty());
    let no_labels = BTreeMap::new();
    let labels = node.metadata.labels.as_ref().unwrap_or(&no_labels);
    if named.is_some_and(|named| named != name) || !matches_node_affinity(pod, labels, name) {
        return no;
    }
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let refused = |effects: &[&str]| {
        taints_of(node).iter().any(|taint| {
            effects.contains(&taint.effect.as_str()) && !any_tolerates(tolerations, taint)
        })
    };
    Fit { run: !refused(&["NoSchedule", "NoExecute"]), stay: !refused(&["NoExecute"]) }
}

/// The node that a pod is bound to, or that its node affinity pins it to.
pub fn target(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    if let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) {
        return Some(node);
    }
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    let terms = required.node_selector_terms.iter();
    let mut fields = terms.flat_map(|term| term.match_fields.iter().flatten());
    let named = fields.find(|field| field.key == NODE_FIELD && field.operator == "In")?;
    let values = named.values.as_deref().unwrap_or_default();
    if let [node] = values { Some(node) } else { None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(taints: serde_json::Value) -> Node {
        serde_json::from_value(json!({
            "metadata": {"name": "n1", "labels": {"disk": "ssd"}}, "spec": {"taints": taints},
        }))
        .unwrap()
    }

    fn pod(spec: serde_json::Value) -> Pod {
        let mut spec = spec;
        spec["containers"] = json!([]);
        serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
    }

    #[test]
    fn eligibility_depends_on_name_labels_and_taints() {
        for (spec, taints, run, stay) in [
            (json!({}), json!([]), true, true),
            (json!({"nodeName": "n2"}), json!([]), false, false),
            (json!({"nodeSelector": {"disk": "hdd"}}), json!([]), false, false),
            (json!({"nodeSelector": {"disk": "ssd"}}), json!([]), true, true),
            (json!({}), json!([{"key": "a", "effect": "NoSchedule"}]), false, true),
            (json!({}), json!([{"key": "a", "effect": "NoExecute"}]), false, false),
            (json!({}), json!([{"key": "a", "effect": "PreferNoSchedule"}]), true, true),
        ] {
            let found = fit(&pod(spec.clone()), &node(taints.clone()));
            assert_eq!(found, Fit { run, stay }, "{spec} {taints}");
        }
    }

    #[test]
    fn target_node_is_read_from_the_affinity() {
        let affinity = json!({"affinity": {"nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
                {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]},
            ]},
        }}});
        assert_eq!(target(&pod(affinity)), Some("n1"));
        assert_eq!(target(&pod(json!({"nodeName": "n2"}))), Some("n2"));
        assert_eq!(target(&pod(json!({}))), None);
    }
}
