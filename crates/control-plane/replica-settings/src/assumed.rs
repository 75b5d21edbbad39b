//! Derives the pod and Service networks from the objects in a snapshot. This is needed for
//! snapshots of releases up to 0.2.0, which do not record the replicas' config.

use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_base::resources::{SERVICE_CIDRS, SERVICES};
use kontiki_config::{InheritedSettings, ServerConfig};
use kontiki_state::Snapshot;

use crate::pod_network::node_ranges;

/// The name of the default ServiceCIDR, and of the API's Service.
const KUBERNETES: &str = "kubernetes";
/// The prefix lengths that are assumed unless the nodes need a larger network.
const IPV4_PREFIX_BITS: u8 = 16;
const IPV6_PREFIX_BITS: u8 = 56;
/// The IPv6 pod network of a dual-stack cluster that has no nodes.
const DEFAULT_IPV6_PODS: &str = "fd00:10:244::/56";

pub(crate) fn from_objects(snapshot: &Snapshot) -> InheritedSettings {
    let services = service_network(snapshot).unwrap_or(ClusterNetwork::DEFAULT_SERVICES);
    let of_nodes: Vec<IpNet> = node_ranges(snapshot).map(|(_, range)| range).collect();
    let config = ServerConfig {
        cluster_cidr: pod_network(&of_nodes, services.ipv6.is_some()),
        service_cidr: services.to_string(),
        ..ServerConfig::default()
    };
    InheritedSettings { assumed: true, shared: config.shared(), backup: None }
}

fn service_network(snapshot: &Snapshot) -> Option<ClusterNetwork> {
    if let Some(default) = snapshot.find(SERVICE_CIDRS, "", KUBERNETES) {
        let cidrs = default.typed::<ServiceCIDR>().ok()?.spec.clone()?.cidrs?;
        return cidrs.join(",").parse().ok();
    }
    // The API's Service has the first address of the network.
    let api = snapshot.find(SERVICES, "default", KUBERNETES)?;
    let spec = api.typed::<Service>().ok()?.spec.clone()?;
    let first: std::net::Ipv4Addr = spec.cluster_ip?.parse().ok()?;
    let base = first.to_bits().checked_sub(1)?;
    let n_bits = u8::try_from(u32::BITS - base.trailing_zeros()).ok()?;
    let network = Ipv4Net::new(base.into(), n_bits.max(IPV4_PREFIX_BITS)).ok()?;
    network.to_string().parse().ok()
}

fn pod_network(of_nodes: &[IpNet], has_ipv6: bool) -> String {
    let (ipv4, ipv6): (Vec<IpNet>, Vec<IpNet>) =
        of_nodes.iter().partition(|it| it.addr().is_ipv4());
    let ipv4 =
        enclosing(&ipv4, IPV4_PREFIX_BITS).unwrap_or(ClusterNetwork::DEFAULT_PODS.ipv4.into());
    match enclosing(&ipv6, IPV6_PREFIX_BITS) {
        _ if !has_ipv6 => ipv4.to_string(),
        Some(ipv6) => format!("{ipv4},{ipv6}"),
        None => format!("{ipv4},{DEFAULT_IPV6_PODS}"),
    }
}

/// The smallest network with a prefix of at most `max_bits` that contains all the given ones.
fn enclosing(networks: &[IpNet], max_bits: u8) -> Option<IpNet> {
    std::iter::successors(networks.first().copied(), IpNet::supernet).find(|wider| {
        wider.prefix_len() <= max_bits && networks.iter().all(|it| wider.contains(it))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_network_contains_the_ranges_of_all_nodes() {
        for (of_nodes, has_ipv6, expected) in [
            (&[][..], false, "10.244.0.0/16"),
            (&[], true, "10.244.0.0/16,fd00:10:244::/56"),
            (&["10.50.3.0/24"], false, "10.50.0.0/16"),
            (&["10.48.0.0/24", "10.51.7.0/24"], false, "10.48.0.0/14"),
            (&["10.50.1.0/24", "fd07:0:0:1::/64"], true, "10.50.0.0/16,fd07::/56"),
        ] {
            let of_nodes: Vec<IpNet> = of_nodes.iter().map(|it| it.parse().unwrap()).collect();
            assert_eq!(pod_network(&of_nodes, has_ipv6), expected);
        }
    }
}
