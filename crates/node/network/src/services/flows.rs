//! Decides which tracked flows contradict a node's address translation.
//!
//! The kernel translates the first packet of a flow by the rules, and all later packets in the same
//! way. A UDP flow never closes, so a client that keeps its port would stay with an endpoint that
//! is gone, or stay without an endpoint. As in kube-proxy, flows are compared with the desired
//! state, so it does not matter which changes have led there, or whether an agent has seen them.
//!
//! Flows that are masqueraded need nothing here: the kernel deletes them when their address is
//! removed or their route moves to another link.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use super::frame::Frame;
use super::{Endpoint, Port, Protocol, Service};
use crate::{Address, Cidr, SocketAddress};

/// An entry of the kernel's connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    pub protocol: Protocol,
    pub client: SocketAddr,
    /// The original destination, before DNAT.
    pub destination: SocketAddr,
    /// The source of replies.
    pub endpoint: SocketAddr,
    pub is_masqueraded: bool,
    pub has_reply: bool,
}

impl Flow {
    fn is_translated(&self) -> bool {
        self.destination != self.endpoint
    }
}

/// A front is a protocol, address and port whose packets the node redirects with DNAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Front {
    pub protocol: Protocol,
    pub place: Place,
    pub port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A cluster IP, an external IP, or the address of a load balancer.
    Service(IpAddr),
    /// The cluster's DNS address, if the node's own server answers there.
    Dns(IpAddr),
    NodePort,
    /// A host port, with its `hostIP`.
    HostPort(Option<IpAddr>),
}

pub type Endpoints = Arc<BTreeSet<SocketAddr>>;

/// The endpoints with which the flows of a Service's port may stay. `None` if there are none, or if
/// its flows are left alone.
///
/// Like TCP connections, flows stay with any endpoint that serves, whatever the traffic policy. TCP
/// connections are left alone even after their endpoint is removed, except for those to the Service
/// `kubernetes`: a replica only leaves that Service when it has stopped serving, so its clients
/// would wait in vain.
pub fn endpoints<A: Address>(service: &Service<A>, port: &Port<A>) -> Option<Endpoints> {
    let allowed: Vec<&Endpoint<A>> = match port.protocol {
        Protocol::Tcp if service.name.is_api() => port.usable(false),
        Protocol::Tcp => return None,
        Protocol::Udp | Protocol::Sctp => {
            port.endpoints.iter().filter(|end| end.ready || end.serving).collect()
        }
    };
    let address = |end: &&Endpoint<A>| SocketAddr::new(end.ip.into(), end.port);
    (!allowed.is_empty()).then(|| Arc::new(allowed.iter().map(address).collect()))
}

/// The flows that a sweep checks in addition to those of changed fronts. Each scope includes the
/// preceding ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    #[default]
    Changes,
    /// All fronts, and flows that have started while the rules were missing.
    Fronts,
    /// Flows to the addresses of Services that no longer exist. All Services must be known.
    Services,
    /// Flows to ports of the machine that no longer lead to pods. All host ports must be known.
    Ports,
}

/// The DNAT rules of one address family that existing flows have to agree with.
#[derive(Debug)]
pub struct Translation<A = Ipv4Addr> {
    pod_cidr: Cidr<A>,
    cluster_cidr: Cidr<A>,
    service_cidr: Cidr<A>,
    fronts: BTreeMap<Front, Endpoints>,
}

impl<A: Address> Translation<A> {
    pub fn new(frame: &Frame<A>, mut fronts: BTreeMap<Front, Endpoints>) -> Self {
        if let Some((address, SocketAddress { ip, port })) = frame.dns {
            let front = Front {
                protocol: Protocol::Udp,
                place: Place::Dns(address.into()),
                port: crate::resolv_conf::DNS_PORT,
            };
            fronts.insert(front, Arc::new([SocketAddr::new(ip.into(), port)].into()));
        }
        Self {
            pod_cidr: frame.pod_cidr,
            cluster_cidr: frame.cluster_cidr,
            service_cidr: frame.service_cidr,
            fronts,
        }
    }

    /// The fronts that have appeared, disappeared or lost an endpoint. An additional endpoint
    /// outdates no flow.
    pub fn changes_since(&self, before: &Self) -> BTreeSet<Front> {
        let has_lost = |(front, ends): &(&Front, &Endpoints)| {
            let now = self.fronts.get(front);
            now.is_none_or(|now| !ends.is_subset(now))
        };
        let lost = before.fronts.iter().filter(has_lost).map(|it| it.0);
        let new = self.fronts.keys().filter(|front| !before.fronts.contains_key(front));
        lost.chain(new).copied().collect()
    }

    /// Whether a flow has to be deleted. `own` has the addresses of the machine.
    pub fn is_stale(
        &self,
        flow: &Flow,
        changed: &BTreeSet<Front>,
        scope: Scope,
        own: &BTreeSet<IpAddr>,
    ) -> bool {
        let to = flow.destination.ip();
        let is_own = own.contains(&to) || to.is_loopback();
        let has_changed = candidates(flow, is_own).any(|front| changed.contains(&front));
        if scope == Scope::Changes && !has_changed {
            return false;
        }
        if let Some((front, ends)) =
            candidates(flow, is_own).find_map(|it| self.fronts.get_key_value(&it))
        {
            // Another agent on this machine translates the DNS address to a server on its own
            // bridge.
            let server = flow.endpoint.ip();
            let is_other_agents_dns = matches!(front.place, Place::Dns(_))
                && own.contains(&server)
                && contains(self.cluster_cidr, server)
                && !contains(self.pod_cidr, server);
            return !ends.contains(&flow.endpoint) && !is_other_agents_dns;
        }
        let is_to_service = contains(self.service_cidr, to);
        if !flow.is_translated() {
            let lacks_masquerading = contains(self.pod_cidr, flow.client.ip())
                && !flow.is_masqueraded
                && !is_own
                && !contains(self.cluster_cidr, to);
            return scope >= Scope::Fronts
                && !flow.has_reply
                && (is_to_service || lacks_masquerading);
        }
        // Other programs use DNAT too, so a flow without a front is only deleted if its addresses
        // show that it belongs to the cluster.
        let is_orphan = if is_own {
            scope >= Scope::Ports && contains(self.cluster_cidr, flow.endpoint.ip())
        } else {
            scope >= Scope::Services
                && (is_to_service || contains(self.cluster_cidr, flow.endpoint.ip()))
        };
        flow.protocol != Protocol::Tcp && (has_changed || is_orphan)
    }
}

pub fn contains<A: Address>(cidr: Cidr<A>, ip: IpAddr) -> bool {
    A::from_ip(ip).is_some_and(|ip| cidr.contains(ip))
}

/// The fronts that would apply to a flow, in the order of the chain `dispatch`.
fn candidates(flow: &Flow, is_own: bool) -> impl Iterator<Item = Front> {
    let to = flow.destination.ip();
    let is_external = is_own && !to.is_loopback();
    let places = [
        Some(Place::Service(to)),
        Some(Place::Dns(to)),
        is_external.then_some(Place::NodePort),
        Some(Place::HostPort(Some(to))),
        (is_external || to == Ipv4Addr::LOCALHOST).then_some(Place::HostPort(None)),
    ];
    places.into_iter().flatten().map(|place| Front {
        protocol: flow.protocol,
        place,
        port: flow.destination.port(),
    })
}

#[cfg(test)]
mod tests;
