//! Assigns each node its range of pod addresses: the lowest free one, and the IPv6 range with the same index if the cluster has
//! both families.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use serde_json::json;

use crate::framework::prelude::*;

/// The prefix length of a node's IPv6 range, as upstream.
const IPV6_NODE_MASK: u8 = 64;
/// The label of simulated nodes. They need no pod CIDR, and may outnumber the available ones.
const HOLLOW: &str = "kontiki.io/hollow";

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
        let mut cidrs = view.settings.cluster_cidr.split(',');
        let (base, num_cidrs) =
            ipv4_range(cidrs.next().unwrap_or_default(), view.settings.node_mask)?;
        let ipv6 = cidrs.next().map(ipv6_range).transpose()?;
        let num_cidrs = ipv6.map_or(num_cidrs, |(_, num_ipv6)| num_cidrs.min(num_ipv6));
        let (nodes, undecodable) = view.list_with_undecodable::<Node>(None);
        let cidr = |node: &Node| node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone());
        let mut used: BTreeSet<String> = nodes.iter().filter_map(|node| cidr(node)).collect();
        // Nodes that cannot be decoded keep their ranges.
        let raw_cidr = |node: &Arc<Object>| {
            let value = node.value();
            value["spec"]["podCIDR"].as_str().map(str::to_owned)
        };
        used.extend(undecodable.iter().filter_map(raw_cidr));
        let mask = view.settings.node_mask;
        let node_cidr = |idx: u32| {
            format!(
                "{}/{mask}",
                Ipv4Addr::from(base + (idx << (32 - u32::from(mask))))
            )
        };
        let ipv6_cidr = |idx: u32| {
            let (base, _) = ipv6?;
            let node_cidr = base + (u128::from(idx) << (128 - u32::from(IPV6_NODE_MASK)));
            Some(format!("{}/{IPV6_NODE_MASK}", Ipv6Addr::from(node_cidr)))
        };
        let mut free = (0..num_cidrs)
            .map(|idx| (node_cidr(idx), ipv6_cidr(idx)))
            .filter(|(node_cidr, _)| !used.contains(node_cidr));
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

/// Matches nodes that need a pod CIDR, and deleted nodes, because another node may be waiting for their CIDR.
fn if_unassigned_or_deleted(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_gone = view.snapshot.get(&object.key).is_none();
    let is_unassigned = object.typed::<Node>().is_ok_and(|node| needs_cidr(&node));
    let is_relevant = is_gone || is_unassigned;
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}

fn needs_cidr(node: &Node) -> bool {
    let spec = node.spec.as_ref();
    let labels = node.metadata.labels.as_ref();
    spec.and_then(|spec| spec.pod_cidr.as_ref()).is_none()
        && !labels.is_some_and(|labels| labels.contains_key(HOLLOW))
}

/// The first address of an IPv4 cluster CIDR, and the number of node CIDRs in it.
fn ipv4_range(cidr: &str, node_mask: u8) -> Result<(u32, u32), Error> {
    let invalid = || {
        Error::Invalid(format!(
            "cluster CIDR {cidr} cannot be split in /{node_mask}"
        ))
    };
    let (address, mask) = cidr.split_once('/').ok_or_else(invalid)?;
    let address: Ipv4Addr = address.parse().map_err(|_malformed| invalid())?;
    let mask: u8 = mask.parse().map_err(|_malformed| invalid())?;
    if !(8..=30).contains(&mask) || !(mask..=30).contains(&node_mask) {
        return Err(invalid());
    }
    let base = u32::from(address) & (u32::MAX << (32 - u32::from(mask)));
    Ok((base, 1 << (node_mask - mask)))
}

/// Like `ipv4_range`, for an IPv6 cluster CIDR.
fn ipv6_range(cidr: &str) -> Result<(u128, u32), Error> {
    let invalid = || {
        Error::Invalid(format!(
            "cluster CIDR {cidr} cannot be split in /{IPV6_NODE_MASK}"
        ))
    };
    let (address, mask) = cidr.trim().split_once('/').ok_or_else(invalid)?;
    let address: Ipv6Addr = address.parse().map_err(|_malformed| invalid())?;
    let mask: u8 = mask.parse().map_err(|_malformed| invalid())?;
    if !(40..=IPV6_NODE_MASK).contains(&mask) {
        return Err(invalid());
    }
    let base = u128::from(address) & (u128::MAX << (128 - u32::from(mask)));
    Ok((base, 1 << (IPV6_NODE_MASK - mask)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_cidrs_are_validated_and_split() {
        assert_eq!(ipv4_range("10.244.0.0/16", 24).unwrap(), (0x0af4_0000, 256));
        for (cidr, mask) in [("10.244.0.0", 24), ("10.0.0.0/16", 8), ("x/16", 24)] {
            assert!(ipv4_range(cidr, mask).is_err(), "{cidr} {mask}");
        }
        let (base, num_cidrs) = ipv6_range("fd00:10:244::/56").unwrap();
        let first = Ipv6Addr::from(base).to_string();
        assert_eq!((first.as_str(), num_cidrs), ("fd00:10:244::", 256));
        assert!(ipv6_range("fd00::/80").is_err() && ipv6_range("10.0.0.0/8").is_err());
    }
}
