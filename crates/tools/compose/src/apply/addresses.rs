//! Keeps the IP addresses of a service when its pods are replaced. A node reserves the address of
//! an old pod for the service's next pod, so the new pod should run on the same node.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, Pod, PreferredSchedulingTerm,
};
use kontiki_apimachinery::pod::node_name;

use crate::fields::non_empty;
use crate::workload::{Kind, Workload};

/// The maximum number of nodes that the new pods of a service prefer.
const MAX_PREFERRED_NODES: usize = 32;

/// The affinity terms that make new pods prefer the nodes of `pods`; `None` if no pod has a node.
pub fn node_preferences(pods: &[Pod]) -> Option<Vec<PreferredSchedulingTerm>> {
    let nodes: BTreeSet<&str> = pods.iter().filter_map(node_name).collect();
    let term = |node: &str| {
        let field = NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.to_owned()]),
        };
        let preference =
            NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None };
        PreferredSchedulingTerm { weight: 100, preference }
    };
    non_empty(nodes.into_iter().take(MAX_PREFERRED_NODES).map(term).collect())
}

/// Makes the new pods of a workload prefer the nodes of `pods`. Does nothing for a DaemonSet, or if
/// the pods are spread over the nodes.
pub fn prefer_nodes(workload: &mut Workload, pods: &[Pod]) {
    if !matches!(workload.kind, Kind::DaemonSet(..))
        && workload.pod_spec().is_none_or(|it| it.topology_spread_constraints.is_none())
        && let Some(terms) = node_preferences(pods)
    {
        set_preferences(workload, terms);
    }
}

/// Copies the node preferences of the stored workload. They are part of the pod template, so
/// changing them would replace the pods.
pub fn keep_preferred_nodes(workload: &mut Workload, stored: &Workload) {
    let affinity = stored.pod_spec().and_then(|it| it.affinity.as_ref()?.node_affinity.as_ref());
    if let Some(affinity) = affinity
        && let Some(terms) = &affinity.preferred_during_scheduling_ignored_during_execution
    {
        set_preferences(workload, terms.clone());
    }
}

fn set_preferences(workload: &mut Workload, terms: Vec<PreferredSchedulingTerm>) {
    let affinity = workload.pod_spec_mut().affinity.get_or_insert_default();
    let affinity = affinity.node_affinity.get_or_insert_default();
    affinity.preferred_during_scheduling_ignored_during_execution = Some(terms);
}

/// Returns a warning if a service has moved to another IP address.
pub fn describe_change(service: &str, before: &[Pod], after: &[Pod]) -> Option<String> {
    let before = addresses(before);
    let after = addresses(after);
    let old = before.difference(&after).next()?;
    let new = after.difference(&before).next()?;
    Some(format!(
        "unlike under Compose, {service} has moved from {old} to {new}. A service only keeps its \
         address if it stays on the same node, uses the built-in pod network, and stops its old \
         container first. Restart programs that resolve its name only once, such as nginx."
    ))
}

fn addresses(pods: &[Pod]) -> BTreeSet<&str> {
    pods.iter()
        .filter(|pod| pod.metadata.deletion_timestamp.is_none())
        .filter_map(|pod| pod.status.as_ref()?.pod_ip.as_deref())
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;
    use serde_json::json;

    use super::*;

    fn pods(addresses: &[&str]) -> Vec<Pod> {
        let pod =
            |ip| json!({"spec": {"containers": [], "nodeName": "n1"}, "status": {"podIP": ip}});
        addresses.iter().map(|ip| Pod::decode(&pod(ip)).unwrap()).collect()
    }

    #[test]
    fn unchanged_service_keeps_its_template() {
        let plain = json!({"kind": "Deployment", "spec": {"template": {"spec": {}}}});
        let plain = Workload::decode(&plain).unwrap();
        let mut stored = plain.clone();
        let mut again = plain.clone();
        keep_preferred_nodes(&mut again, &stored);
        assert_eq!(again, plain);
        prefer_nodes(&mut stored, &pods(&["10.0.0.2", "10.0.0.3"]));
        assert_eq!(stored.to_json().to_string().matches("n1").count(), 1);
        keep_preferred_nodes(&mut again, &stored);
        assert_eq!(again, stored);
    }

    #[test]
    fn scaling_is_no_change_of_address() {
        let one = pods(&["10.0.0.2"]);
        let two = pods(&["10.0.0.2", "10.0.0.3"]);
        assert_eq!(describe_change("api", &one, &two), None);
        assert_eq!(describe_change("api", &two, &one), None);
        let warning = describe_change("api", &one, &pods(&["10.0.1.2"])).unwrap();
        assert!(warning.contains("from 10.0.0.2 to 10.0.1.2"), "{warning}");
    }
}
