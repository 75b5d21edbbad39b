//! The network of a node: addresses of pods, their links to the node's bridge, routes to other nodes, services in the kernel,
//! and DNS.
//!
//! Pods have a /32 each and reach everything through the bridge's address, even their neighbours: the kernel then
//! routes (and translates) all pod traffic, and nothing depends on bridge netfilter. Pods of nodes on a common link are
//! reached by a route, others through a tunnel (VXLAN, IPv4 alone).
//!
//! IPv6 is only supported in addition to IPv4. It is a separate plane with the same code. A pod has the same offset in its
//! node's prefix in both families, so only one of them has to be allocated.
//!
//! Deliberately absent: Kubernetes objects (the agent translates them).

mod address;
mod cidr;
mod dns;
mod health;
pub mod hollow;
mod ipam;
mod isolation;
pub mod linux;
mod localhost;
mod services;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use address::{Address, End};
pub use cidr::Cidr;
use futures::future::BoxFuture;
pub use isolation::Isolation;
pub use services::catalog::Change;
pub use services::{Endpoint, Host, Port, Protocol, Service, ServiceName, Target};
use tokio::net::TcpStream;

/// Why the network could not be arranged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node has no pod CIDR yet.
    #[error("the node's network is not configured yet: no pod CIDR")]
    NotConfigured,
    /// All addresses are taken.
    #[error("no address left in {0}")]
    Exhausted(Cidr),
    /// The kernel refused a change of links, addresses or routes.
    #[error("{what}: {why}")]
    Kernel {
        /// What was attempted.
        what: String,
        /// The kernel's answer.
        why: String,
    },
    /// A program failed.
    #[error("{program}: {why}")]
    Program {
        /// `nft` or `iptables`.
        program: &'static str,
        /// Its complaint.
        why: String,
    },
}

/// Short for this crate's results.
pub type Result<T> = std::result::Result<T, Error>;

/// What the node's network is to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeNetwork {
    /// Addresses of this node's pods.
    pub pod_cidr: Cidr,
    /// Addresses of all pods.
    pub cluster_cidr: Cidr,
    /// Addresses of services.
    pub service_cidr: Cidr,
    /// Address of the cluster's DNS.
    pub dns_ip: Ipv4Addr,
    /// Domain of the cluster's names.
    pub domain: String,
    /// This node's address.
    pub node_ip: Ipv4Addr,
    /// The other nodes, in order.
    pub peers: Vec<Peer>,
    /// The same in IPv6, where the cluster and this node have both.
    pub second: Option<Second>,
}

/// The IPv6 part of a node's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Second {
    /// Addresses of this node's pods.
    pub pod_cidr: Cidr<Ipv6Addr>,
    /// Addresses of all pods.
    pub cluster_cidr: Cidr<Ipv6Addr>,
    /// Addresses of services.
    pub service_cidr: Cidr<Ipv6Addr>,
    /// This node's address.
    pub node_ip: Ipv6Addr,
}

impl NodeNetwork {
    /// The other nodes that are on other machines.
    pub fn elsewhere(&self) -> impl Iterator<Item = &Peer> {
        let peers = self.peers.iter();
        peers.filter(|peer| peer.node_ip != self.node_ip)
    }

    /// The IPv6 address of the pod or node that has this one.
    pub fn counterpart(&self, ip: Ipv4Addr) -> Option<Ipv6Addr> {
        let own = self.second.as_ref()?;
        let of_pod = |pods: Cidr, second: Cidr<Ipv6Addr>| second.at(pods.offset(ip)?);
        if self.pod_cidr.contains(ip) {
            return of_pod(self.pod_cidr, own.pod_cidr);
        }
        if ip == self.node_ip {
            return Some(own.node_ip);
        }
        if self.cluster_cidr.contains(ip) {
            let n_before = self.peers.partition_point(|it| it.pod_cidr.network() <= ip);
            let peer = self.peers.get(n_before.checked_sub(1)?)?;
            return of_pod(peer.pod_cidr, peer.second?.0);
        }
        let peer = self.peers.iter().find(|peer| peer.node_ip == ip)?;
        peer.second.map(|(_, node_ip)| node_ip)
    }
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Addresses of its pods.
    pub pod_cidr: Cidr,
    /// Its address.
    pub node_ip: Ipv4Addr,
    /// Both in IPv6, if it has that.
    pub second: Option<(Cidr<Ipv6Addr>, Ipv6Addr)>,
}

impl Peer {
    /// Its IPv4 addresses.
    pub fn first(&self) -> (Cidr, Ipv4Addr) {
        (self.pod_cidr, self.node_ip)
    }
}

/// A port of the node that leads to a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// The node's address where it is open; `None` for all, of loopback 127.0.0.1 alone.
    pub ip: Option<IpAddr>,
    /// Protocol.
    pub protocol: Protocol,
    /// The node's port.
    pub port: u16,
    /// The pod's port.
    pub pod_port: u16,
}

/// A pod's place in the network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodPort {
    /// Pod uid.
    pub pod_uid: String,
    /// Its namespace.
    pub pod_namespace: String,
    /// Its name.
    pub pod_name: String,
    /// The container (id) that holds its network.
    pub sandbox: String,
    /// A process within the pod's network namespace.
    pub pid: u32,
    /// Its address, where that is known before it is connected.
    pub address: Option<Ipv4Addr>,
    /// Ports of the node that lead to it, until its address is released.
    pub host_ports: Vec<HostPort>,
}

/// The network of one node.
pub trait PodNetwork: Send + Sync + 'static {
    /// Arranges bridge, routes and rules; called again when anything of it changes. Idempotent.
    fn configure(&self, network: NodeNetwork) -> BoxFuture<'_, Result<()>>;
    /// Takes an address for a pod; the same one when the pod has one. None where plugins give it with the connection.
    fn allocate(&self, pod_uid: &str) -> Result<Option<Ipv4Addr>>;
    /// The IPv6 address that goes with a pod's address, where there are both.
    fn second(&self, address: Ipv4Addr) -> Option<Ipv6Addr>;
    /// Notes an address that a running pod already has.
    fn adopt(&self, pod_uid: &str, address: Ipv4Addr);
    /// Gives a pod's address back.
    fn release(&self, pod_uid: &str);
    /// Uids of the pods that have something which nobody but `release` gives back. It may have to be asked again.
    fn held(&self) -> BTreeSet<String>;
    /// Connects a pod; its address. Idempotent: a connected pod stays as it is.
    fn attach<'a>(&'a self, port: &'a PodPort) -> BoxFuture<'a, Result<Ipv4Addr>>;
    /// Connects to a port on the loopback interface of the pod that a process belongs to.
    fn dial_within(&self, pid: u32, port: u16) -> BoxFuture<'_, Result<TcpStream>>;
    /// Makes services reachable, by address and by name, each in the families that it has. `complete` tells that there
    /// are no others.
    fn apply_services(
        &self,
        complete: bool,
        changes: Vec<Change>,
        second: Vec<Change<Ipv6Addr>>,
    ) -> BoxFuture<'_, Result<()>>;
    /// Isolates pods by exactly these policies.
    fn apply_policies(&self, policies: Vec<Isolation>) -> BoxFuture<'_, Result<()>>;
    /// Leaves no trace.
    fn cleanup(&self) -> BoxFuture<'_, Result<()>>;
}

/// A hash of eight hexadecimal digits, which makes the names of a node's links and tables unique: two agents on one machine
/// must not use the same ones.
pub fn node_hash(cluster_id: &str, node_name: &str) -> String {
    short_hash(&format!("{cluster_id}/{node_name}"), 8)
}

/// The first digits of a SHA-256.
pub(crate) fn short_hash(text: &str, n_digits: usize) -> String {
    use sha2::Digest as _;
    let mut digits: String = sha2::Sha256::digest(text)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    digits.truncate(n_digits);
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_and_nodes_have_counterparts_in_the_other_family() {
        let peer = |n: u8| Peer {
            pod_cidr: Cidr::new(Ipv4Addr::new(10, 244, n, 0), 24),
            node_ip: Ipv4Addr::new(192, 0, 2, n),
            second: (n != 4).then(|| {
                let [pods, node] = [format!("fd00:0:0:{n}::"), format!("2001:db8::{n}")];
                (Cidr::new(pods.parse().unwrap(), 64), node.parse().unwrap())
            }),
        };
        let own = peer(2);
        let (pods, node_ip) = own.second.unwrap();
        let network = NodeNetwork {
            pod_cidr: own.pod_cidr,
            cluster_cidr: "10.244.0.0/16".parse().unwrap(),
            service_cidr: "10.96.0.0/16".parse().unwrap(),
            dns_ip: Ipv4Addr::new(10, 96, 0, 10),
            domain: "cluster.local".into(),
            node_ip: own.node_ip,
            peers: vec![peer(1), peer(3), peer(4)],
            second: Some(Second {
                pod_cidr: pods,
                cluster_cidr: "fd00::/56".parse().unwrap(),
                service_cidr: "fd00:1::/112".parse().unwrap(),
                node_ip,
            }),
        };
        for (ip, expected) in [
            ("10.244.2.9", "fd00:0:0:2::9"),
            ("10.244.1.255", "fd00:0:0:1::ff"),
            ("10.244.3.16", "fd00:0:0:3::10"),
            ("10.244.4.1", ""),
            ("10.244.9.1", ""),
            ("192.0.2.2", "2001:db8::2"),
            ("192.0.2.3", "2001:db8::3"),
            ("192.0.2.9", ""),
        ] {
            let found = network.counterpart(ip.parse().unwrap());
            let found = found.map(|ip| ip.to_string()).unwrap_or_default();
            assert_eq!(found, expected, "{ip}");
        }
    }
}
