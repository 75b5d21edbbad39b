//! Delays the containers of a pod until the NetworkPolicies of its Compose networks admit the pod.
//! Labels on the pod say which networks it belongs to.
//!
//! A policy only learns a pod's address from the pod's status. Until then, the pod's connections
//! are dropped, and a service that fails for that reason would stay exited.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::label_selector;
use kontiki_apimachinery::network_policy::{self, Policy};
use kontiki_pod_options::NETWORK_LABEL_PREFIX;
use kontiki_runtime::Error as RuntimeError;

use super::Worker;

/// Containers start after this time anyway, because the control plane may be unreachable.
const MAX_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Worker {
    /// Waits until the policies admit the pod. Returns whether the container should still be
    /// started.
    pub(super) async fn await_network_policies(
        &mut self,
        spec: &Spec,
    ) -> Result<bool, RuntimeError> {
        let pod = Arc::clone(&self.pod);
        let cache = Arc::clone(&self.deps.cache);
        let Some(address) = self.addresses.pod_ip.filter(|ip| is_pending(&cache, &pod, *ip)) else {
            return Ok(true);
        };
        self.report_state().await?;
        let network = Arc::clone(&self.deps.network);
        let admitted = async move {
            while is_pending(&cache, &pod, address) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // The kernel's rules lag behind the cache, so apply the policies now. An error is
            // ignored here, because the node reports it elsewhere.
            let _ = network.apply_policies().await;
        };
        let waited = self.while_reconciling(spec, tokio::time::timeout(MAX_WAIT, admitted)).await;
        Ok(waited.is_some())
    }
}

fn is_pending(cache: &ObjectCache, pod: &Pod, address: Ipv4Addr) -> bool {
    let mut labels = pod.metadata.labels.iter().flatten();
    labels.any(|(key, _)| key.starts_with(NETWORK_LABEL_PREFIX))
        && cache
            .list_json(network_policy::RESOURCE)
            .into_iter()
            .filter(|((namespace, _), _)| namespace == pod.namespace())
            .filter_map(|(_, json)| parse::<Policy>(&json))
            .any(|policy| lacks_member(&policy, pod, address))
}

/// Whether `policy` belongs to one of the pod's networks, and does not admit the pod's address yet.
fn lacks_member(policy: &Policy, pod: &Pod, address: Ipv4Addr) -> bool {
    let mut selected = policy.pods.match_labels.iter().flatten();
    let mut peers = policy.ingress.iter().flatten().filter_map(|rule| rule.peers.as_ref());
    selected.any(|(key, _)| key.starts_with(NETWORK_LABEL_PREFIX))
        && label_selector::matches(&policy.pods, pod.metadata.labels.as_ref())
        && peers.any(|peers| !peers.pods.contains(&address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_policies_of_its_own_networks_hold_a_pod_back() {
        let [back, front] = ["back", "front"].map(|name| format!("{NETWORK_LABEL_PREFIX}{name}"));
        let pod = json!({"metadata": {"labels": {back.as_str(): "", "team": ""}}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let lacks = |label: &str, member: &str| {
            let rule = json!({"peers": {"pods": [member], "blocks": []}});
            let policy = json!({"pods": {"matchLabels": {label: ""}}, "ingress": [rule]});
            lacks_member(&serde_json::from_value(policy).unwrap(), &pod, [10, 0, 0, 2].into())
        };
        assert!(lacks(&back, "10.0.0.3"));
        assert!(!lacks(&back, "10.0.0.2"));
        assert!(!lacks(&front, "10.0.0.3"));
        assert!(!lacks("team", "10.0.0.3"));
    }
}
