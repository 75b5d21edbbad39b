//! Computes the node's state for the traffic process, which is the separate process that serves
//! DNS, the proxy and health checks. The state says whether the kernel has the rules for Services,
//! whether the node is leaving the cluster or shutting down, and which floating IPs the node may
//! receive.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Node;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_base::resources::NODE_SETTINGS;
use kontiki_settings::NAME;
use kontiki_traffic::{NodeState, parse_settings};

/// The taint with which the Cluster Autoscaler announces that it will delete a node.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

#[derive(Default)]
pub struct NodeStateSource {
    pub has_hook: bool,
    pub is_shutting_down: bool,
    /// The JSON of this node's Node object, and whether the Node is being deleted.
    node: (Option<Bytes>, bool),
    /// The JSON of the cluster settings, and the floating IPs in them.
    settings: (Option<Bytes>, BTreeSet<IpAddr>),
    sent: NodeState,
}

impl NodeStateSource {
    /// Returns the node's state if it differs from the state that the traffic process has.
    /// `is_complete` means that this update replaces everything that the process knows, which
    /// resets the process to the default state.
    pub fn update(
        &mut self,
        cache: &ObjectCache,
        has_rules: bool,
        is_complete: bool,
    ) -> Option<NodeState> {
        let node = cache.list_json(OWN_NODE_RESOURCE).into_values().next();
        if node != self.node.0 {
            let is_deleted = node.as_ref().and_then(parse).is_some_and(|it| is_being_deleted(&it));
            self.node = (node, is_deleted);
        }
        let settings = if self.has_hook { cache.json(NODE_SETTINGS, "", NAME) } else { None };
        if settings != self.settings.0 {
            let floating_ips = parse_settings(settings.as_ref()).floating_ips;
            self.settings = (settings, floating_ips);
        }
        if is_complete {
            self.sent = NodeState::default();
        }
        let is_leaving = self.is_shutting_down || self.node.1;
        let state = NodeState { has_rules, is_leaving, floating_ips: self.settings.1.clone() };
        (std::mem::replace(&mut self.sent, state.clone()) != state).then_some(state)
    }
}

/// Whether a Node is being deleted. kube-proxy fails its health checks by the same rule.
fn is_being_deleted(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some() || taints.any(|taint| taint.key == TO_BE_DELETED)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::change;

    #[test]
    fn node_leaves_when_it_is_deleted_or_shuts_down() {
        let tainted = |key| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        for (node, is_shutting_down, is_leaving) in [
            (tainted("dedicated"), false, false),
            (tainted("dedicated"), true, true),
            (tainted(TO_BE_DELETED), false, true),
            (deleted, false, true),
        ] {
            let cache = ObjectCache::default();
            cache.apply(true, vec![change(OWN_NODE_RESOURCE.as_str(), "", "n1", "", &node)]);
            let mut source = NodeStateSource { is_shutting_down, ..NodeStateSource::default() };
            assert_eq!(
                source.update(&cache, true, false).unwrap().is_leaving,
                is_leaving,
                "{node}"
            );
            assert_eq!(source.update(&cache, true, false), None);
            assert!(source.update(&cache, true, true).is_some());
        }
    }

    #[test]
    fn only_a_node_with_a_hook_receives_at_floating_ips() {
        let cache = ObjectCache::default();
        let settings = json!({"data": {"floating-ips": "203.0.113.7"}});
        cache.apply(true, vec![change(NODE_SETTINGS.as_str(), "", NAME, "", &settings)]);
        for has_hook in [false, true] {
            let mut source = NodeStateSource { has_hook, ..NodeStateSource::default() };
            let state = source.update(&cache, true, true).unwrap();
            assert_eq!(state.floating_ips.len(), usize::from(has_hook));
        }
    }
}
