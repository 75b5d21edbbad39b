//! The nftables rules of the services of a node: elements for the maps of the fixed `frame`, and
//! chains of their own.
//!
//! A packet finds its Service by one lookup in a verdict map, and an endpoint by a second one, in a
//! map whose keys end in the slot number. So a Service is only a few map elements, which the kernel
//! changes in microseconds, and chains are shared by all Services with the same number of
//! endpoints. Only session affinity needs separate chains (`affinity`). Connections to Services
//! without endpoints are rejected in the filter hooks, after all other tables have had their chance
//! to translate them, because agents on one machine share the hooks.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::flows::{Front, Place};
use super::frame::{Frame, to_itself};
use super::ownership::Socket;
use super::pick::{FrontendKind, MASQUERADED, PICKED, PICKED_HERE, Pick};
use super::slots::Slots;
use super::{Port, Service, Target, affinity};
use crate::{Address, HostPort, SocketAddress, short_hash};

/// Chains, sets and elements that come and go with services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    pub chains: BTreeMap<String, Vec<String>>,
    /// Affinity set name to its declaration.
    pub sets: BTreeMap<String, String>,
    /// (map or set name, key) to value; members of sets have none.
    pub elements: BTreeMap<(Cow<'static, str>, String), String>,
    /// The shared chains that are referred to.
    pub picks: BTreeSet<Pick>,
    /// The host ports among the elements, and where they lead.
    pub host_ports: BTreeMap<Front, SocketAddr>,
}

impl Rules {
    pub fn extend(&mut self, other: Self) {
        self.chains.extend(other.chains);
        self.sets.extend(other.sets);
        self.elements.extend(other.elements);
        self.picks.extend(other.picks);
    }

    /// Adds the chain that drops clients outside a Service's `loadBalancerSourceRanges`, and
    /// returns its name. All frontends share it, so that the ranges are not repeated for each
    /// address and port.
    fn add_source_filter<A: Address>(&mut self, service: &Service<A>) -> Option<String> {
        if service.ingress_sources.is_empty() {
            return None;
        }
        let sources =
            service.ingress_sources.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let name = format!("sources_{}", short_hash(&service.name.to_string(), 12));
        let line = format!("{} saddr != {{ {sources} }} drop", A::NFT_FAMILY);
        self.chains.insert(name.clone(), vec![line]);
        Some(name)
    }

    /// Lets pods with addresses from CNI plugins reach themselves through Services.
    pub fn add_hairpins<A: Address>(&mut self, ips: impl IntoIterator<Item = A>) {
        let ips = ips.into_iter();
        let elements = ips.map(|ip| ((Cow::Borrowed("hairpin"), to_itself(ip)), String::new()));
        self.elements.extend(elements);
    }

    /// Forwards ports of the node to pods (`hostPort`), whose addresses are looked up by uid.
    pub fn add_host_ports<A: Address>(
        &mut self,
        all: &BTreeMap<String, Vec<HostPort>>,
        address: impl Fn(&str) -> Option<A>,
    ) {
        let pods = all.iter().filter_map(|(uid, ports)| Some((address(uid)?, ports)));
        for (pod, port) in pods.flat_map(|(pod, ports)| ports.iter().map(move |port| (pod, port))) {
            if port.ip.is_some_and(|ip| A::from_ip(ip).is_none()) {
                continue;
            }
            let front =
                Front { protocol: port.protocol, place: Place::HostPort(port.ip), port: port.port };
            let value = format!("{pod} . {}", port.pod_port);
            self.elements.insert(host_port_key(front), value);
            let target = SocketAddr::new(pod.into(), port.pod_port);
            self.host_ports.insert(front, target);
        }
    }

    /// These rules without the host ports of a pod. `None` if it has none.
    pub fn without_host_ports(&self, pod: IpAddr) -> Option<Self> {
        let ports = self.host_ports.iter();
        let mut closed = ports.filter(|(_, target)| target.ip() == pod).peekable();
        closed.peek()?;
        let mut rules = self.clone();
        for (front, _) in closed {
            rules.elements.remove(&host_port_key(*front));
            rules.host_ports.remove(front);
        }
        Some(rules)
    }
}

/// The map and the key of a host port's element.
fn host_port_key(front: Front) -> (Cow<'static, str>, String) {
    let key = format!("{} . {}", front.protocol.as_str(), front.port);
    match front.place {
        Place::HostPort(Some(ip)) => ("host_ports_at".into(), format!("{ip} . {key}")),
        _ => ("host_ports".into(), key),
    }
}

impl<A: Address> Frame<A> {
    /// The rules of a Service with these endpoint slots. `owned` has the ports that the Service was
    /// given at external addresses.
    pub fn rules(
        &self,
        service: &Service<A>,
        slots: &[Slots<A>],
        owned: &BTreeSet<Socket<A>>,
    ) -> Rules {
        let mut rules = Rules::default();
        let Target::Virtual(cluster_ip) = service.target else {
            return rules;
        };
        let source_filter = rules.add_source_filter(service);
        let balancers: BTreeSet<A> = service.ingress_ips.iter().copied().collect();
        for (port, slots) in service.ports.iter().zip(slots) {
            let sticky =
                service.affinity.map(|timeout| affinity::Chains::new(service, port, timeout));
            let mut add = |kind: FrontendKind<A>, local: bool, external: bool| {
                let is_balancer =
                    matches!(kind, FrontendKind::Address(ip) if balancers.contains(&ip));
                let frontend = Frontend {
                    kind,
                    port,
                    slots,
                    local,
                    external,
                    source_filter: if is_balancer { source_filter.as_deref() } else { None },
                };
                match &sticky {
                    Some(chains) => chains.add(self, &mut rules, &frontend),
                    None => frontend.spread(&mut rules),
                }
            };
            add(FrontendKind::Address(cluster_ip), service.internal_local, false);
            if port.node_port.is_some() {
                add(FrontendKind::Node, service.external_local, true);
            }
            let is_owned = |ip: &A| owned.contains(&(*ip, port.protocol, port.port));
            for ip in service.external_addresses().filter(is_owned) {
                add(FrontendKind::Address(ip), service.external_local, true);
            }
        }
        rules
    }
}

/// An address or NodePort at which a port of a Service is exposed.
pub struct Frontend<'a, A = Ipv4Addr> {
    pub kind: FrontendKind<A>,
    pub port: &'a Port<A>,
    pub slots: &'a Slots<A>,
    /// Whether the traffic policy is `Local`.
    pub local: bool,
    /// Whether it is a NodePort, a load balancer address or an external IP.
    pub external: bool,
    /// The chain that drops clients outside the allowed source ranges.
    pub source_filter: Option<&'a str>,
}

impl<A: Address> Frontend<'_, A> {
    pub fn key(&self) -> String {
        let protocol = self.port.protocol.as_str();
        match self.kind {
            FrontendKind::Address(ip) => format!("{ip} . {protocol} . {}", self.port.port),
            FrontendKind::Node => format!("{protocol} . {}", self.port.node_port.unwrap_or(0)),
        }
    }

    /// Directs this frontend to a chain, after checking the source ranges.
    pub fn goto(&self, rules: &mut Rules, chain: &str) {
        let key = (self.kind.frontend_map().into(), self.key());
        let mut verdict = format!("goto {chain}");
        if let Some(filter) = self.source_filter {
            let chain_name = format!("{filter}_{chain}");
            let lines = vec![format!("jump {filter}"), verdict];
            verdict = format!("goto {chain_name}");
            rules.chains.insert(chain_name, lines);
        }
        rules.elements.insert(key, verdict);
    }

    /// Handles connections without a usable endpoint. If there are no endpoints at all, they are
    /// rejected immediately. If there are some on other nodes that the traffic policy excludes,
    /// packets are dropped silently, so that a load balancer tries another node.
    pub fn refuse(&self, rules: &mut Rules) {
        let has_no_endpoints = self.slots.all.is_empty();
        let verdict = if has_no_endpoints { "goto refuse" } else { "drop" };
        let key = (self.kind.refusals().into(), self.key());
        rules.elements.insert(key, verdict.to_owned());
    }

    /// Whether there is an endpoint that the traffic policy allows.
    pub fn is_served(&self) -> bool {
        !(self.slots.all.is_empty() || self.local && self.slots.here.is_empty())
    }

    fn spread(&self, rules: &mut Rules) {
        let Slots { all, here } = self.slots;
        if !self.is_served() {
            self.refuse(rules);
        }
        let pick = match (self.external, self.local) {
            (false, false) => Pick::any(&self.kind, all.len()),
            (false, true) => Pick::any(&self.kind, here.len()),
            (true, false) => Pick::masqueraded(&self.kind, all.len()),
            (true, true) => Pick::by_origin(&self.kind, all.len(), here.len()),
        };
        let Some(pick) = pick else { return };
        self.goto(rules, &pick.to_string());
        rules.picks.insert(pick);
        let mut number = |slots: &[SocketAddress<A>], first: u32| {
            for (number, end) in (first..).zip(slots) {
                let key = format!("{} . {number}", self.key());
                let value = format!("{} . {}", end.ip, end.port);
                let map = self.kind.endpoints().into();
                rules.elements.insert((map, key), value);
            }
        };
        match (self.external, self.local) {
            (false, false) => number(all, PICKED),
            (false, true) => number(here, PICKED),
            (true, false) => number(all, MASQUERADED),
            (true, true) => {
                number(all, PICKED);
                number(here, PICKED_HERE);
            }
        }
    }
}
