//! Assigns each node its range of pod addresses: the lowest free one of each address family.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::cluster_network::{
    ClusterNetwork, HOLLOW_NODE_LABEL, IPV6_NODE_PREFIX_LEN,
};
use kontiki_apimachinery::json::lenient::items;
use kontiki_base::resources::NODES;
use serde_json::json;

use crate::framework::prelude::*;

/// Has a single work key, so that two nodes never get the same pod CIDR.
pub struct NodeIpam;

impl Controller for NodeIpam {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NODES => if_unassigned_or_deleted]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let (nodes, undecodable) = view.list_with_undecodable::<Node>(None);
        let mut used = BTreeSet::new();
        for spec in nodes.iter().filter_map(|node| node.spec.as_ref()) {
            used.extend(spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr).cloned());
        }
        // Nodes that cannot be decoded keep their ranges.
        for node in &undecodable {
            let spec = &node.value()["spec"];
            let ranges = items(&spec["podCIDRs"]).iter().chain([&spec["podCIDR"]]);
            used.extend(ranges.filter_map(|range| range.as_str().map(str::to_owned)));
        }
        let mut free = free_cidrs(view.settings.cluster_cidr, view.settings.node_mask, &used)?;
        for node in nodes.iter().filter(|node| needs_cidr(node)) {
            let Some((node_cidr, ipv6)) = free.next() else {
                let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
                plan.warn(node, "CIDRNotAvailable", message);
                continue;
            };
            plan.edit(&node.object, |value| {
                value["spec"]["podCIDR"] = json!(node_cidr);
                let both: Vec<&String> = [&node_cidr].into_iter().chain(&ipv6).collect();
                value["spec"]["podCIDRs"] = json!(both);
            });
        }
        Ok(plan)
    }
}

/// Matches nodes that need a pod CIDR, and deleted nodes, because another node may be waiting for
/// their CIDR.
fn if_unassigned_or_deleted(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_gone = view.snapshot.get(&object.key).is_none();
    let is_unassigned = object.typed::<Node>().is_ok_and(|node| needs_cidr(&node));
    let is_relevant = is_gone || is_unassigned;
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}

fn needs_cidr(node: &Node) -> bool {
    node.spec.as_ref().is_none_or(|spec| spec.pod_cidr.is_none())
        && node
            .metadata
            .labels
            .as_ref()
            .is_none_or(|labels| !labels.contains_key(HOLLOW_NODE_LABEL))
}

/// Splits the cluster's network into the CIDRs of nodes, and leaves out those in `used`. Each
/// family is searched by itself, because a network that grows downwards shifts its subnets against
/// those of the other family.
fn free_cidrs(
    cluster: ClusterNetwork,
    mask: u8,
    used: &BTreeSet<String>,
) -> Result<impl Iterator<Item = (String, Option<String>)>, Error> {
    let too_small =
        |_| Error::Invalid(format!("cluster CIDR {cluster} is smaller than the CIDR of one node"));
    let is_free = move |range: &String| !used.contains(range);
    let ipv4 = cluster.ipv4.subnets(mask).map_err(too_small)?;
    let ipv4 = ipv4.map(|range| range.to_string()).filter(is_free);
    let ipv6 = cluster.ipv6.map(|network| network.subnets(IPV6_NODE_PREFIX_LEN));
    let ipv6 = ipv6.transpose().map_err(too_small)?;
    let mut ipv6 = ipv6.map(|ranges| ranges.map(|range| range.to_string()).filter(is_free));
    Ok(ipv4.map_while(move |ipv4| match &mut ipv6 {
        Some(ipv6) => Some((ipv4, Some(ipv6.next()?))),
        None => Some((ipv4, None)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(cidr: &str, mask: u8) -> Option<Vec<(String, Option<String>)>> {
        Some(free_cidrs(cidr.parse().ok()?, mask, &BTreeSet::new()).ok()?.collect())
    }

    #[test]
    fn network_that_has_grown_downwards_gives_out_no_range_twice() {
        let used = BTreeSet::from(["10.244.0.0/24", "fd00:10:244::/64"].map(String::from));
        let grown = "10.240.0.0/12,fd00:10:244::/52".parse().unwrap();
        let free = Vec::from_iter(free_cidrs(grown, 24, &used).unwrap());
        assert_eq!(free[0], ("10.240.0.0/24".into(), Some("fd00:10:244:1::/64".into())));
        assert_eq!(free.len(), 4095);
    }

    #[test]
    fn cluster_cidrs_are_validated_and_split() {
        let ipv4 = split("10.244.0.0/16", 24).unwrap();
        assert_eq!((ipv4[0].0.as_str(), ipv4.len()), ("10.244.0.0/24", 256));
        let both = split("10.0.0.0/8,fd00:10:244::/56", 24).unwrap();
        assert_eq!((both[0].1.as_deref(), both.len()), (Some("fd00:10:244::/64"), 256));
        for (cidr, mask) in [
            ("10.244.0.0", 24),
            ("10.0.0.0/16", 8),
            ("x/16", 24),
            ("10.244.0.0/16,fd00::/80", 24),
            ("10.244.0.0/16,10.0.0.0/8", 24),
        ] {
            assert_eq!(split(cidr, mask), None, "{cidr} {mask}");
        }
    }
}
