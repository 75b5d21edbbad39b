//! The nftables rules of the services of a node: elements for the maps of the fixed `frame`, and chains of their own.
//!
//! A packet finds its service by one lookup in a verdict map, and an endpoint by one more, in a map whose keys end in the
//! endpoint's number: a service is a handful of map elements, which the kernel changes in microseconds, and chains are
//! shared by all services with as many endpoints. Only client affinity needs chains of its own (`sticky`). Services
//! without endpoints are refused in the filter hooks, after every other table had its chance to translate: two agents on
//! one machine share the hooks.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::frame::{Frame, to_itself};
use super::pick::{MASQUERADED, PICKED, PICKED_HERE, Pick, Place};
use super::place::Slots;
use super::{Port, Service, Target, sticky};
use crate::{Address, Cidr, End, HostPort, short_hash};

/// Chains, sets and elements that come and go with services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Chain name to rules.
    pub chains: BTreeMap<String, Vec<String>>,
    /// Affinity set name to its declaration.
    pub sets: BTreeMap<String, String>,
    /// (map or set name, key) to value; members of sets have none.
    pub elements: BTreeMap<(Cow<'static, str>, String), String>,
    /// Shared chains that the others lead to.
    pub picks: BTreeSet<Pick>,
}

impl Rules {
    /// Lets pods reach themselves through services at addresses that the frame does not know.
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
        let pods = all
            .iter()
            .filter_map(|(uid, ports)| Some((address(uid)?, ports)));
        for (pod, port) in pods.flat_map(|(pod, ports)| ports.iter().map(move |port| (pod, port))) {
            let (protocol, number) = (port.protocol.word(), port.port);
            let (map, key) = match port.ip {
                None => ("host_ports", format!("{protocol} . {number}")),
                Some(ip) => match A::of(ip) {
                    Some(ip) => ("host_ports_at", format!("{ip} . {protocol} . {number}")),
                    None => continue,
                },
            };
            let value = format!("{pod} . {}", port.pod_port);
            self.elements.insert((Cow::Borrowed(map), key), value);
        }
    }
}

impl<A: Address> Frame<A> {
    /// What a service adds, with its endpoints in these places. `has` tells whether an address other than its own, and a
    /// port there, are the service's: two may ask for the same.
    pub fn rules(
        &self,
        service: &Service<A>,
        slots: &[Slots<A>],
        has: impl Fn(A, &Port<A>) -> bool,
    ) -> Rules {
        let mut rules = Rules::default();
        let Target::Virtual(cluster_ip) = service.target else {
            return rules;
        };
        for (port, slots) in service.ports.iter().zip(slots) {
            let sticky = service
                .affinity
                .map(|timeout| sticky::Chains::new(service, port, timeout));
            let mut add = |place: Place<A>, local: bool, external: bool| {
                let front = Front {
                    place,
                    port,
                    slots,
                    local,
                    external,
                    sources: match place {
                        Place::Address(ip) if service.ingress_ips.contains(&ip) => {
                            &service.ingress_sources
                        }
                        _ => &[],
                    },
                };
                match &sticky {
                    Some(chains) => chains.add(self, &mut rules, &front),
                    None => front.spread(&mut rules),
                }
            };
            add(Place::Address(cluster_ip), service.internal_local, false);
            if port.node_port.is_some() {
                add(Place::Node, service.external_local, true);
            }
            for ip in service.external_addresses().filter(|ip| has(*ip, port)) {
                add(Place::Address(ip), service.external_local, true);
            }
        }
        rules
    }
}

/// One way to a port of a service.
pub struct Front<'a, A = Ipv4Addr> {
    /// Where it is.
    pub place: Place<A>,
    /// The port behind it.
    pub port: &'a Port<A>,
    /// Who serves it.
    pub slots: &'a Slots<A>,
    /// Whether only this node's endpoints take what comes from outside.
    pub local: bool,
    /// Whether it is for clients outside.
    pub external: bool,
    /// The only clients that may come by it; none named means all.
    pub sources: &'a [Cidr<A>],
}

impl<A: Address> Front<'_, A> {
    /// Key in the maps that are looked up first.
    pub fn key(&self) -> String {
        let protocol = self.port.protocol.word();
        match self.place {
            Place::Address(ip) => format!("{ip} . {protocol} . {}", self.port.port),
            Place::Node => format!("{protocol} . {}", self.port.node_port.unwrap_or(0)),
        }
    }

    /// Leads the way to a chain.
    pub fn goto(&self, rules: &mut Rules, chain: &str) {
        let key = (self.place.fronts().into(), self.key());
        let mut verdict = format!("goto {chain}");
        if !self.sources.is_empty() {
            let sources: Vec<String> = self.sources.iter().map(ToString::to_string).collect();
            let door = format!("from_{}", short_hash(&self.key(), 12));
            let stop = format!("{} saddr != {{ {} }} drop", A::WORD, sources.join(", "));
            let lines = vec![stop, verdict];
            verdict = format!("goto {door}");
            rules.chains.insert(door, lines);
        }
        rules.elements.insert(key, verdict);
    }

    /// Handles connections without a usable endpoint. If there are no endpoints at all, they are rejected immediately. If there
    /// are some on other nodes that the traffic policy excludes, packets are dropped silently, so that a load balancer tries
    /// another node.
    pub fn refuse(&self, rules: &mut Rules) {
        let nobody = self.slots.all.is_empty();
        let verdict = if nobody { "goto refuse" } else { "drop" };
        let key = (self.place.refusals().into(), self.key());
        rules.elements.insert(key, verdict.to_owned());
    }

    /// Whether anybody takes what comes by this way from outside.
    pub fn is_served(&self) -> bool {
        !(self.slots.all.is_empty() || self.local && self.slots.here.is_empty())
    }

    /// Spreads connections evenly.
    fn spread(&self, rules: &mut Rules) {
        let Slots { all, here } = self.slots;
        if !self.is_served() {
            self.refuse(rules);
        }
        let pick = match (self.external, self.local) {
            (false, false) => Pick::any(&self.place, all.len()),
            (false, true) => Pick::any(&self.place, here.len()),
            (true, false) => Pick::masqueraded(&self.place, all.len()),
            (true, true) => Pick::by_origin(&self.place, all.len(), here.len()),
        };
        let Some(pick) = pick else { return };
        self.goto(rules, &pick.to_string());
        rules.picks.insert(pick);
        let mut number = |slots: &[End<A>], first: u32| {
            for (number, end) in (first..).zip(slots) {
                let key = format!("{} . {number}", self.key());
                let value = format!("{} . {}", end.ip, end.port);
                let map = self.place.endpoints().into();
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
