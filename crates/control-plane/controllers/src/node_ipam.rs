//! Assigns each node its range of pod addresses: the lowest free one, and the IPv6 range with the same index if the cluster has
//! both families.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_state::Object;
use serde_json::json;

use crate::plan::Plan;
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey};

/// Prefix length of one node's share in IPv6, as upstream's.
const SECOND_MASK: u8 = 64;
/// Label of simulated nodes. They need no share, and may be more than there are.
const HOLLOW: &str = "kontiki.io/hollow";

/// The controller. One key for all nodes, so that two of them never get the same share.
pub struct NodeIpam;

impl Controller for NodeIpam {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: "nodes",
            map: if_without_or_gone,
        }]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let mut cidrs = view.settings.cluster_cidr.split(',');
        let (base, n_shares) = range(cidrs.next().unwrap_or_default(), view.settings.node_mask)?;
        let second = cidrs.next().map(second_range).transpose()?;
        let n_shares = second.map_or(n_shares, |(_, n_second)| n_shares.min(n_second));
        let (nodes, odd) = view.sift::<Node>(None);
        let cidr = |node: &Node| node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone());
        let mut used: BTreeSet<String> = nodes.iter().filter_map(|node| cidr(node)).collect();
        // Nodes that cannot be decoded keep their ranges.
        let share_of_odd = |node: &Arc<Object>| {
            let value = node.value();
            value["spec"]["podCIDR"].as_str().map(str::to_owned)
        };
        used.extend(odd.iter().filter_map(share_of_odd));
        let mask = view.settings.node_mask;
        let share = |idx: u32| {
            format!(
                "{}/{mask}",
                Ipv4Addr::from(base + (idx << (32 - u32::from(mask))))
            )
        };
        let second_share = |idx: u32| {
            let (base, _) = second?;
            let share = base + (u128::from(idx) << (128 - u32::from(SECOND_MASK)));
            Some(format!("{}/{SECOND_MASK}", Ipv6Addr::from(share)))
        };
        let mut free = (0..n_shares)
            .map(|idx| (share(idx), second_share(idx)))
            .filter(|(share, _)| !used.contains(share));
        for node in nodes.iter().filter(|node| lacks_share(node)) {
            let Some((share, second)) = free.next() else {
                let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
                plan.warn(node, "CIDRNotAvailable", message);
                continue;
            };
            plan.edit(&node.object, |value| {
                value["spec"]["podCIDR"] = json!(share);
                let both: Vec<&String> = [&share].into_iter().chain(&second).collect();
                value["spec"]["podCIDRs"] = json!(both);
            });
        }
        Ok(plan)
    }
}

/// One that has left gives its share back, and another may wait for it.
fn if_without_or_gone(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_gone = view.snapshot.get(&object.key).is_none();
    let without = object.typed::<Node>().is_ok_and(|node| lacks_share(&node));
    let concerned = is_gone || without;
    concerned.then(WorkKey::all).into_iter().collect()
}

fn lacks_share(node: &Node) -> bool {
    let spec = node.spec.as_ref();
    let labels = node.metadata.labels.as_ref();
    spec.and_then(|spec| spec.pod_cidr.as_ref()).is_none()
        && !labels.is_some_and(|labels| labels.contains_key(HOLLOW))
}

fn range(cidr: &str, node_mask: u8) -> Result<(u32, u32), Error> {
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

/// The same of an IPv6 network.
fn second_range(cidr: &str) -> Result<(u128, u32), Error> {
    let invalid = || {
        Error::Invalid(format!(
            "cluster CIDR {cidr} cannot be split in /{SECOND_MASK}"
        ))
    };
    let (address, mask) = cidr.trim().split_once('/').ok_or_else(invalid)?;
    let address: Ipv6Addr = address.parse().map_err(|_malformed| invalid())?;
    let mask: u8 = mask.parse().map_err(|_malformed| invalid())?;
    if !(40..=SECOND_MASK).contains(&mask) {
        return Err(invalid());
    }
    let base = u128::from(address) & (u128::MAX << (128 - u32::from(mask)));
    Ok((base, 1 << (SECOND_MASK - mask)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_checked_and_split() {
        assert_eq!(range("10.244.0.0/16", 24).unwrap(), (0x0af4_0000, 256));
        for (cidr, mask) in [("10.244.0.0", 24), ("10.0.0.0/16", 8), ("x/16", 24)] {
            assert!(range(cidr, mask).is_err(), "{cidr} {mask}");
        }
        let (base, n_shares) = second_range("fd00:10:244::/56").unwrap();
        let first = Ipv6Addr::from(base).to_string();
        assert_eq!((first.as_str(), n_shares), ("fd00:10:244::", 256));
        assert!(second_range("fd00::/80").is_err() && second_range("10.0.0.0/8").is_err());
    }
}
