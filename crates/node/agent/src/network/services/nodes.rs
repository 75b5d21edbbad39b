//! Tracks the pod CIDRs and addresses of all Nodes, from which the routes between nodes are built.
//! A Node is only decoded again when it has changed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use k8s_openapi::api::core::v1::Node as NodeObject;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_base::resources;
use kontiki_network::{Address, Announcement, Cidr, ExternalAddress};

use crate::network::announcements::Announcements;

/// The addresses of each Node by name, with the JSON from which they were decoded. The addresses
/// are `None` for a Node without an IPv4 pod CIDR.
#[derive(Default)]
pub struct Nodes(BTreeMap<String, (Bytes, Option<NodeAddresses>)>);

pub struct NodeAddresses {
    pub pod_cidr: Cidr,
    pub ipv6_pod_cidr: Option<Cidr<Ipv6Addr>>,
    pub ip: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
    pub external: Option<ExternalAddress>,
    pub announcement: Option<Announcement>,
}

impl NodeAddresses {
    /// The address that identifies this peer in the pod network. This is normally the peer's
    /// internal address. Machines behind different NAT routers can have the same internal address,
    /// and would then look like one machine. Such a peer is identified by its external address.
    pub fn peer_ip(&self, own_ip: Ipv4Addr, own_externals: &[IpAddr]) -> Option<Ipv4Addr> {
        let external = self.external.map(|it| it.ip);
        let of_other_machine = external.filter(|ip| !own_externals.contains(&(*ip).into()));
        if self.ip == Some(own_ip) { of_other_machine.or(self.ip) } else { self.ip }
    }
}

impl Nodes {
    pub fn update(&mut self, cache: &ObjectCache, announcements: &Announcements) {
        let mut before = std::mem::take(&mut self.0);
        for ((_, name), json) in cache.list_json(resources::NODES) {
            let node = match before.remove(&name) {
                Some((old, node)) if old == json => node,
                _ => parse(&json).and_then(|object| addresses(&object, announcements)),
            };
            self.0.insert(name, (json, node));
        }
    }

    /// The nodes that have a pod CIDR, with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &NodeAddresses)> {
        self.0.iter().filter_map(|(name, (_, node))| Some((name.as_str(), node.as_ref()?)))
    }
}

fn addresses(object: &NodeObject, announcements: &Announcements) -> Option<NodeAddresses> {
    let spec = object.spec.as_ref()?;
    let cidrs = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    Some(NodeAddresses {
        pod_cidr: first(cidrs.clone())?,
        ipv6_pod_cidr: first(cidrs),
        ip: address(object, "InternalIP"),
        ipv6: address(object, "InternalIP"),
        external: external_address(object),
        announcement: announcements.of(object),
    })
}

/// Returns the first text that parses as `T`. The type `T` selects the address family.
fn first<T: std::str::FromStr>(texts: impl IntoIterator<Item: AsRef<str>>) -> Option<T> {
    texts.into_iter().find_map(|text| text.as_ref().trim().parse().ok())
}

fn external_address(object: &NodeObject) -> Option<ExternalAddress> {
    let mut conditions = object.status.as_ref()?.conditions.iter().flatten();
    let is_ready = conditions.any(|it| it.type_ == "Ready" && it.status == "True");
    Some(ExternalAddress { ip: address(object, "ExternalIP")?, is_ready })
}

fn address<A: Address>(object: &NodeObject, type_: &str) -> Option<A> {
    let addresses = object.status.as_ref()?.addresses.as_ref()?;
    first(addresses.iter().filter(|it| it.type_ == type_).map(|it| &it.address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::change;

    #[test]
    fn peer_with_the_same_internal_address_is_told_apart_by_its_external_one() {
        let node = json!({"metadata": {}, "spec": {"podCIDR": "10.244.1.0/24"}, "status": {
            "addresses": [
                {"type": "InternalIP", "address": "10.0.0.2"},
                {"type": "ExternalIP", "address": "203.0.113.2"},
            ],
        }});
        let node = serde_json::from_value(node).unwrap();
        let peer = addresses(&node, &Announcements::default()).unwrap();
        for (own, own_external, expected) in [
            ("10.0.0.1", "203.0.113.1", "10.0.0.2"),
            ("10.0.0.2", "203.0.113.1", "203.0.113.2"),
            ("10.0.0.2", "203.0.113.2", "10.0.0.2"),
        ] {
            let found = peer.peer_ip(own.parse().unwrap(), &[own_external.parse().unwrap()]);
            assert_eq!(found, expected.parse().ok());
        }
    }

    #[test]
    fn changed_and_deleted_nodes_are_followed() {
        let cache = ObjectCache::default();
        let mut nodes = Nodes::default();
        for assigned in [
            vec![("a", "10.244.1.0/24"), ("b", "10.244.2.0/24")],
            vec![("a", "10.244.1.0/24"), ("b", "10.244.3.0/24")],
            vec![("b", "10.244.3.0/24")],
        ] {
            let changes = assigned.iter().map(|(name, cidr)| {
                let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr}});
                change(resources::NODES, "", name, name, &node)
            });
            cache.apply(true, changes.collect());
            nodes.update(&cache, &Announcements::default());
            let found: Vec<_> = nodes.iter().map(|(name, it)| (name, it.pod_cidr)).collect();
            let expected = assigned.iter().map(|(name, it)| (*name, it.parse().unwrap()));
            assert_eq!(found, expected.collect::<Vec<(&str, Cidr)>>());
        }
    }
}
