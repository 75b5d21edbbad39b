//! The services that a node implements.
//!
//! `catalog` contains all services, for both rules and DNS. `frame` is the part of the nftables rules that all services share,
//! `rules` translates a service into elements of its maps, and `table` computes the smallest `nft` transaction from the current
//! to the desired state. All of this is pure; `linux` applies it.

pub mod catalog;
pub mod frame;
pub mod pick;
pub mod place;
pub mod rules;
mod sticky;
pub mod table;

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::{Address, Cidr};

/// Transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// Its word in nftables, and in names of SRV records.
    pub const fn word(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// Namespace and name of a service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServiceName {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
}

impl fmt::Display for ServiceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// The addresses or the name that a service's DNS name resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target<A = Ipv4Addr> {
    /// A virtual address that is translated to one of the endpoints.
    Virtual(A),
    /// The endpoints themselves.
    Headless,
    /// Another name.
    External(String),
}

/// One place that serves a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint<A = Ipv4Addr> {
    /// Address.
    pub ip: A,
    /// Port.
    pub port: u16,
    /// Passes its readiness probes and is not ending.
    pub ready: bool,
    /// Passes its readiness probes.
    pub serving: bool,
    /// Is ending.
    pub terminating: bool,
    /// On this node.
    pub local: bool,
    /// Meant for clients on this node; all are where nothing was to be chosen.
    pub near: bool,
}

/// A ready endpoint as names know it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host<A = Ipv4Addr> {
    /// Address.
    pub ip: A,
    /// Its own name below the service's, when it has one.
    pub name: Option<Box<str>>,
}

impl<A: Address> Host<A> {
    /// The name below the service's: its own, or its address with dashes.
    pub fn label(&self) -> String {
        match &self.name {
            Some(name) => name.to_string(),
            None => self.ip.dashed(),
        }
    }
}

/// One port of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port<A = Ipv4Addr> {
    /// Name; empty for the only port of a service that names none.
    pub name: String,
    /// Protocol.
    pub protocol: Protocol,
    /// Port of the virtual address.
    pub port: u16,
    /// Port on every node.
    pub node_port: Option<u16>,
    /// Who serves it.
    pub endpoints: Vec<Endpoint<A>>,
}

/// A service in one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service<A = Ipv4Addr> {
    /// Its name.
    pub name: ServiceName,
    /// The target of the service's DNS name.
    pub target: Target<A>,
    /// Addresses of load balancers that send here.
    pub ingress_ips: Vec<A>,
    /// Clients that may come by those; none named means all.
    pub ingress_sources: Vec<Cidr<A>>,
    /// Other addresses that lead here (`externalIPs`).
    pub external_ips: Vec<A>,
    /// Where nodes tell whether they have endpoints of it.
    pub health_check_port: Option<u16>,
    /// How long a client keeps its endpoint, if there is client affinity.
    pub affinity: Option<Duration>,
    /// `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`.
    pub external_local: bool,
    /// Ports.
    pub ports: Vec<Port<A>>,
    /// Ready endpoints, by address.
    pub hosts: Vec<Host<A>>,
}

impl<A: Address> Service<A> {
    /// Addresses besides its own that lead to it.
    pub fn external_addresses(&self) -> impl Iterator<Item = A> {
        let all = self.ingress_ips.iter().chain(&self.external_ips);
        all.copied()
    }
}

impl<A: Address> Port<A> {
    /// The endpoints that receive traffic: ready ones that are intended for this node or, if there are none, terminating ones
    /// that still serve (KEP-1669). With `local_only`, only those on this node count.
    pub fn usable(&self, local_only: bool) -> Vec<&Endpoint<A>> {
        let candidates = || {
            self.endpoints
                .iter()
                .filter(|endpoint| !local_only || endpoint.local)
        };
        let ready: Vec<_> = candidates()
            .filter(|endpoint| endpoint.ready && (endpoint.near || local_only))
            .collect();
        if !ready.is_empty() {
            return ready;
        }
        candidates()
            .filter(|end| end.serving && end.terminating)
            .collect()
    }
}
