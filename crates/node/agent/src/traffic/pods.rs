//! Collects the addresses of this node's pods for the traffic process, which serves DNS and the
//! proxy. That process uses the addresses to tell which pod a request comes from.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_network::NodeNetwork;
use kontiki_traffic::LocalPod;

pub fn by_address(cache: &ObjectCache) -> BTreeMap<IpAddr, LocalPod> {
    let mut pods = Vec::from_iter(cache.pods_with_options().into_values());
    pods.retain(|(pod, _)| !pod.on_host_network());
    // A pod that is being deleted may still list an address that now belongs to another pod. Sort
    // such pods first, so that the other pod's entry wins.
    pods.sort_by_key(|(pod, _)| pod.metadata.deletion_timestamp.is_none());
    let mut found = BTreeMap::new();
    for (pod, options) in pods {
        if let Some(status) = &pod.status
            && !PodPhase::parse(status.phase.as_deref()).is_terminal()
        {
            let service = options.service().map(str::to_owned);
            let local = LocalPod { namespace: pod.namespace().to_owned(), service };
            let texts = status.pod_ips.iter().flatten().map(|it| &it.ip).chain(&status.pod_ip);
            found.extend(texts.filter_map(|ip| Some((ip.parse().ok()?, local.clone()))));
        }
    }
    found
}

/// The pod CIDRs of the other nodes on this machine.
pub fn sibling_cidrs(network: &NodeNetwork) -> Vec<IpNet> {
    let siblings = network.peers.iter().filter(|peer| peer.node_ip == network.node_ip);
    let ipv6 = siblings.clone().filter_map(|peer| Some(IpNet::from(peer.ipv6?.0)));
    siblings.map(|peer| IpNet::from(peer.pod_cidr)).chain(ipv6).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_pod_options::POD_ANNOTATION;
    use serde_json::json;

    use super::*;
    use crate::testing::change;

    #[test]
    fn address_belongs_to_the_pod_that_uses_it_now() {
        let cache = ObjectCache::default();
        for (namespace, phase, deleted) in [
            ("blue", "Running", None),
            ("green", "Succeeded", None),
            ("red", "Running", Some("2026-01-01T00:00:00Z")),
        ] {
            let annotations = json!({POD_ANNOTATION: r#"{"service": "web"}"#});
            let metadata = json!({"namespace": namespace, "uid": namespace,
                "annotations": annotations, "deletionTimestamp": deleted});
            let status = json!({"phase": phase, "podIPs": [{"ip": "10.244.1.2"}]});
            let pod = json!({"metadata": metadata, "status": status});
            cache.apply(false, vec![change(PODS, namespace, "web", namespace, &pod)]);
        }
        let blue = LocalPod { namespace: "blue".into(), service: Some("web".into()) };
        assert_eq!(by_address(&cache), BTreeMap::from([([10, 244, 1, 2].into(), blue)]));
    }
}
