//! Lets an `ipBlock` that allows a node's address also allow the address that the node has in tunnels.
//!
//! The Ingress proxy, NodePorts and pods on the host network reach the pods of other nodes from the tunnel's address. Policies
//! name nodes by their own addresses, and must mean the same on every backend.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use kontiki_apimachinery::network_policy::Peers;

use crate::ipam::Ipam;
use crate::{Isolation, NodeNetwork};

/// The policies for IPv4, in which a node's tunnels have the first address of its pod CIDR.
pub fn ipv4<'a>(policies: &'a [Isolation], network: &NodeNetwork) -> Cow<'a, [Isolation]> {
    let nodes = network.elsewhere();
    allow(
        policies,
        nodes.map(|it| (it.node_ip.into(), it.pod_cidr.network())),
    )
}

/// The policies for IPv6, in which a node's tunnels have its bridge's address. Policies name it by its IPv4 counterpart.
pub fn ipv6<'a>(policies: &'a [Isolation], network: &NodeNetwork) -> Cow<'a, [Isolation]> {
    let nodes = network.elsewhere();
    allow(
        policies,
        nodes.filter_map(|it| Some((it.ipv6?.1.into(), Ipam::gateway(it.pod_cidr)))),
    )
}

fn allow(
    policies: &[Isolation],
    nodes: impl Iterator<Item = (IpAddr, Ipv4Addr)>,
) -> Cow<'_, [Isolation]> {
    let rules = policies
        .iter()
        .flat_map(|it| it.policy.ingress.iter().flatten());
    if rules
        .flat_map(|rule| &rule.peers)
        .all(|it| it.blocks.is_empty())
    {
        return Cow::Borrowed(policies);
    }
    let nodes: Vec<_> = nodes.collect();
    let mut policies = policies.to_vec();
    let rules = policies
        .iter_mut()
        .flat_map(|it| it.policy.ingress.iter_mut().flatten());
    for Peers { pods, blocks } in rules.flat_map(|rule| &mut rule.peers) {
        for (block, except) in blocks
            .iter()
            .filter_map(|(cidr, except)| parse(cidr, except))
        {
            let is_allowed =
                |ip: &IpAddr| block.contains(ip) && !except.iter().any(|it| it.contains(ip));
            let allowed = nodes.iter().filter(|(ip, _)| is_allowed(ip));
            pods.extend(allowed.map(|(_, source)| source));
        }
    }
    Cow::Owned(policies)
}

/// A block with any invalid prefix allows nothing.
fn parse(cidr: &str, except: &[String]) -> Option<(IpNet, Vec<IpNet>)> {
    let except: Option<_> = except.iter().map(|text| text.parse().ok()).collect();
    cidr.parse().ok().zip(except)
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::network_policy::{Policy, Rule};

    use super::*;

    #[test]
    fn a_block_with_a_nodes_address_allows_its_tunnel_address() {
        let rules = |except: &str| {
            let blocks = vec![("192.0.2.0/24".to_owned(), vec![except.to_owned()])];
            let peers = Some(Peers {
                pods: Vec::new(),
                blocks,
            });
            Some(vec![Rule { peers, ports: None }])
        };
        let node = |ip: [u8; 4], n: u8| (ip.into(), Ipv4Addr::new(10, 244, n, 0));
        let nodes = [
            node([192, 0, 2, 1], 1),
            node([192, 0, 2, 2], 2),
            node([198, 51, 100, 3], 3),
        ];
        for (except, expected) in [("192.0.2.2/32", vec![nodes[0].1]), ("invalid", Vec::new())] {
            let policies = [Isolation {
                name: "default/web".into(),
                policy: Policy {
                    ingress: rules(except),
                    egress: rules(except),
                    ..Policy::default()
                },
                pods: Vec::new(),
            }];
            let policy = allow(&policies, nodes.into_iter())[0].policy.clone();
            assert_eq!(policy.egress, rules(except));
            assert_eq!(
                policy.ingress.unwrap().remove(0).peers.unwrap().pods,
                expected
            );
        }
    }
}
