//! Keeps a replica from starting with a `cluster-cidr` that leaves out the ranges of existing
//! nodes. A node keeps its range, and other nodes would treat its pods as external hosts.

use std::sync::Arc;

use anyhow::{Result, bail};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_base::resources::NODES;
use kontiki_config::ServerConfig;
use kontiki_state::Snapshot;

use crate::recorder::recorded_value;

/// Fails if a node has a range of the cluster's pod network that `config` does not contain. The
/// snapshot may be out of date, because a starting replica cannot wait for a quorum.
pub fn check_pod_network(config: &ServerConfig, snapshot: &Snapshot) -> Result<()> {
    let recorded = recorded_value(snapshot, "cluster-cidr").and_then(|it| it.parse().ok());
    match recorded {
        Some(old) => check_change(old, config.pod_network()?, node_ranges(snapshot)),
        None => Ok(()),
    }
}

fn check_change(
    old: ClusterNetwork,
    new: ClusterNetwork,
    mut ranges: impl Iterator<Item = (Arc<str>, IpNet)>,
) -> Result<()> {
    if old.networks().all(|network| contains(new, network)) {
        return Ok(());
    }
    // A range outside the old network was set by hand or by another program. The change does not
    // affect such a node.
    let stranded = ranges.find(|(_, range)| contains(old, *range) && !contains(new, *range));
    if let Some((node, range)) = stranded {
        bail!(
            "cluster-cidr is {new}, which does not contain the range {range} of the node {node}. \
             Nodes keep their ranges, so set cluster-cidr to the cluster's pod network {old}, or \
             to a larger network that contains it. See `kontiki help operate/pod-network`."
        );
    }
    Ok(())
}

fn contains(network: ClusterNetwork, range: IpNet) -> bool {
    network.networks().any(|it| it.contains(&range))
}

/// The pod CIDRs of all nodes, each with the name of its node. A range may appear twice.
pub(crate) fn node_ranges(snapshot: &Snapshot) -> impl Iterator<Item = (Arc<str>, IpNet)> {
    snapshot.list(NODES, None, None).flat_map(|object| {
        let spec = object.typed::<Node>().ok().and_then(|node| node.spec.clone());
        let spec = spec.unwrap_or_default();
        let ranges = spec.pod_cidrs.into_iter().flatten().chain(spec.pod_cidr);
        ranges.filter_map(move |text| Some((Arc::clone(&object.key.name), text.parse().ok()?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_must_keep_the_ranges_that_it_has_given_to_nodes() {
        let old = "10.244.0.0/16,fd00::/56".parse().unwrap();
        let ranges =
            [("a", "10.244.200.0/24"), ("a", "fd00:0:0:c8::/64"), ("by-hand", "192.0.2.0/24")];
        for (new, stranded) in [
            ("10.244.0.0/16,fd00::/56", None),
            ("10.240.0.0/12,fd00::/52", None),
            ("10.244.128.0/17,fd00::/56", None),
            ("10.244.0.0/17,fd00::/56", Some("10.244.200.0/24")),
            ("10.0.0.0/12,fd00::/56", Some("10.244.200.0/24")),
            ("10.244.0.0/14", Some("fd00:0:0:c8::/64")),
        ] {
            let ranges = ranges.map(|(node, range)| (node.into(), range.parse().unwrap()));
            let checked = check_change(old, new.parse().unwrap(), ranges.into_iter());
            assert_eq!(checked.is_err(), stranded.is_some(), "{new}");
            if let (Err(error), Some(range)) = (checked, stranded) {
                assert!(error.to_string().contains(&format!("{range} of the node a")), "{error}");
            }
        }
    }
}
