//! The services that a node implements.
//!
//! `catalog` contains all services. `frame` is the part of the nftables rules that all services
//! share, `rules` translates a service into elements of its maps, and `table` computes the smallest
//! `nft` transaction from the current to the desired state. `ownership` settles conflicts over
//! external addresses, and `flows` finds the tracked flows that contradict the rules. All of this
//! is pure; `linux` applies it.

mod affinity;
pub mod budget;
pub mod catalog;
pub mod flows;
pub mod frame;
pub mod ownership;
pub mod pick;
pub mod rules;
pub mod slots;
pub mod table;

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::{Address, Cidr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// The lowercase name, as nftables spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServiceName {
    pub namespace: String,
    pub name: String,
}

impl ServiceName {
    /// Whether this is the Service of the Kubernetes API.
    fn is_api(&self) -> bool {
        self.namespace == "default" && self.name == "kubernetes"
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// The cluster IP of a service, or the reason why it has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target<A = Ipv4Addr> {
    /// A virtual address that is translated to one of the endpoints.
    Virtual(A),
    Headless,
    External(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint<A = Ipv4Addr> {
    pub ip: A,
    pub port: u16,
    /// Passes its readiness probes and is not terminating.
    pub ready: bool,
    /// Passes its readiness probes.
    pub serving: bool,
    pub terminating: bool,
    pub local: bool,
    /// Whether topology hints select it for this node. True for all endpoints if hints are not
    /// used.
    pub near: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port<A = Ipv4Addr> {
    /// Name; empty for the only port of a service that names none.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub node_port: Option<u16>,
    pub endpoints: Vec<Endpoint<A>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service<A = Ipv4Addr> {
    pub name: ServiceName,
    pub target: Target<A>,
    /// The addresses in `status.loadBalancer.ingress`.
    pub ingress_ips: Vec<A>,
    /// The ports that the status grants at these addresses. `None` if it lists none, which grants
    /// all.
    pub ingress_ports: Option<BTreeSet<(Protocol, u16)>>,
    /// `loadBalancerSourceRanges`. Empty means that all clients are allowed.
    pub ingress_sources: Vec<Cidr<A>>,
    /// Other addresses that lead here (`externalIPs`).
    pub external_ips: Vec<A>,
    pub health_check_port: Option<u16>,
    /// How long a client keeps its endpoint, if there is client affinity.
    pub affinity: Option<Duration>,
    /// `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`.
    pub external_local: bool,
    pub ports: Vec<Port<A>>,
}

impl<A: Address> Service<A> {
    pub fn external_addresses(&self) -> impl Iterator<Item = A> {
        self.ingress_ips.iter().chain(&self.external_ips).copied()
    }

    /// Whether the load balancer serves a port. Users can change the spec's ports at any time, but
    /// not those in the status.
    pub fn is_granted(&self, port: &Port<A>) -> bool {
        let granted = self.ingress_ports.as_ref();
        !self.ingress_ips.is_empty()
            && granted.is_none_or(|all| all.contains(&(port.protocol, port.port)))
    }
}

impl<A: Address> Port<A> {
    /// The endpoints that receive traffic: ready ones that are intended for this node or, if there
    /// are none, terminating ones that still serve (KEP-1669). With `local_only`, only those on
    /// this node count.
    pub fn usable(&self, local_only: bool) -> Vec<&Endpoint<A>> {
        let candidates = || self.endpoints.iter().filter(|endpoint| !local_only || endpoint.local);
        let ready: Vec<_> = candidates()
            .filter(|endpoint| endpoint.ready && (endpoint.near || local_only))
            .collect();
        if !ready.is_empty() {
            return ready;
        }
        candidates().filter(|end| end.serving && end.terminating).collect()
    }
}

#[cfg(test)]
impl<A> Service<A> {
    /// A Service with the default policies, no external addresses, and one TCP port `http`.
    pub fn for_test(
        namespace: &str,
        name: &str,
        target: Target<A>,
        port: u16,
        endpoints: Vec<Endpoint<A>>,
    ) -> Self {
        let namespace = namespace.into();
        let name = name.into();
        Self {
            name: ServiceName { namespace, name },
            target,
            ingress_ips: Vec::new(),
            ingress_ports: None,
            ingress_sources: Vec::new(),
            external_ips: Vec::new(),
            health_check_port: None,
            affinity: None,
            internal_local: false,
            external_local: false,
            ports: vec![Port {
                name: "http".into(),
                protocol: Protocol::Tcp,
                port,
                node_port: None,
                endpoints,
            }],
        }
    }
}

#[cfg(test)]
impl<A> Endpoint<A> {
    /// A ready endpoint on this node.
    pub fn for_test(ip: A, port: u16) -> Self {
        Self { ip, port, ready: true, serving: true, terminating: false, local: true, near: true }
    }
}
