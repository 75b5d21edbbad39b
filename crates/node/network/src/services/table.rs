//! Compares the rules in the kernel with the desired ones, and creates the smallest `nft -f`
//! transaction that updates them.
//!
//! Chains and sets are created before anything refers to them, and removed after nothing does.
//! Established connections are not affected, because conntrack keeps their translation.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::catalog::Catalog;
use super::flows::{self, Endpoints, Front, Place, Translation};
use super::frame::Frame;
use super::ownership::{self, Machine, Ownership, Socket};
use super::pick::Pick;
use super::rules::Rules;
use super::slots::Slots;
use super::{Port, Protocol, Service, ServiceName, Target};
use crate::{Address, Warning};

/// Elements per command. `nft` is faster with many elements in one command than with many commands.
const ELEMENTS: usize = 4096;

pub struct Table<A = Ipv4Addr> {
    frame: Frame<A>,
    /// The table's family and name.
    name: String,
    /// Shared chains are never removed, because there are only a few.
    picks: BTreeSet<Pick>,
    applied: HashMap<ServiceName, ServiceRules<A>>,
    isolation: Rules,
    /// The Services that did not get all their external ports in the last update.
    warnings: Vec<Warning>,
}

/// The inputs from which a Service's current rules were generated.
struct ServiceRules<A> {
    service: Arc<Service<A>>,
    slots: Vec<Slots<A>>,
    /// The ports that the Service was given at external addresses.
    owned: BTreeSet<Socket<A>>,
}

impl<A: Address> Table<A> {
    /// A table without Services, and the transaction that creates it, replacing any existing one.
    pub fn new(frame: Frame<A>) -> (Self, String) {
        let name = format!("{} {}", A::NFT_FAMILY, frame.table);
        let text = format!("add table {name}\ndelete table {name}\n{}", frame.text());
        let table = Self {
            frame,
            name,
            picks: BTreeSet::new(),
            applied: HashMap::new(),
            isolation: Rules::default(),
            warnings: Vec::new(),
        };
        (table, text)
    }

    pub fn frame(&self) -> &Frame<A> {
        &self.frame
    }

    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Updates Services from the catalog. Returns the transaction, which is empty if nothing has
    /// changed.
    pub fn update(
        &mut self,
        catalog: &Catalog<A>,
        machine: &Machine,
        touched: impl IntoIterator<Item = ServiceName>,
    ) -> String {
        let mut touched: BTreeSet<ServiceName> = touched.into_iter().collect();
        let Ownership { mut owned, warnings } = ownership::assign(catalog, machine);
        if self.frame.features.services {
            self.warnings = warnings;
        } else {
            // The implementation that takes over may need this Service to reach the API.
            touched.retain(ServiceName::is_api);
        }
        // Other Services may gain or lose a port at an external address.
        for (name, now) in &owned {
            if self.applied.get(name).is_some_and(|it| it.owned != *now) {
                touched.insert(name.clone());
            }
        }
        let mut old = Rules::default();
        let mut new = Rules::default();
        for name in touched {
            let before = self.applied.remove(&name);
            if let Some(before) = &before {
                old.extend(before.rules(&self.frame));
            }
            if let Some(service) = catalog.get(&name.namespace, &name.name) {
                let owned = owned.remove(&name).unwrap_or_default();
                let now = ServiceRules::new(service, owned, before.as_ref());
                new.extend(now.rules(&self.frame));
                self.applied.insert(name, now);
            }
        }
        let mut text = String::new();
        self.add_picks(&mut text, &new.picks);
        difference(&mut text, &self.name, &old, &new);
        text
    }

    /// The translation that the rules of this table perform.
    pub fn translation(&self) -> Translation<A> {
        let mut fronts = BTreeMap::new();
        for applied in self.applied.values() {
            applied.add_fronts(&mut fronts);
        }
        let host_ports =
            self.isolation.host_ports.iter().filter(|(front, _)| front.protocol != Protocol::Tcp);
        fronts.extend(host_ports.map(|(front, pod)| (*front, Arc::new([*pod].into()))));
        Translation::new(&self.frame, fronts)
    }

    /// Closes the host ports of a pod. Returns the transaction, or `None` if the pod has none.
    pub fn close_host_ports(&mut self, pod: A) -> Option<String> {
        let rules = self.isolation.without_host_ports(pod.into())?;
        Some(self.isolate(rules))
    }

    /// Replaces the rules of NetworkPolicies. Returns the transaction.
    pub fn isolate(&mut self, rules: Rules) -> String {
        let mut text = String::new();
        difference(&mut text, &self.name, &self.isolation, &rules);
        self.isolation = rules;
        text
    }

    fn add_picks(&mut self, text: &mut String, desired: &BTreeSet<Pick>) {
        let table = &self.name;
        for pick in desired {
            // Create a chain's jump target first.
            for pick in pick.next().into_iter().chain([*pick]) {
                if self.picks.insert(pick) {
                    let _ = writeln!(text, "add chain {table} {pick}");
                    for rule in pick.rules(self.frame.cluster_cidr) {
                        let _ = writeln!(text, "add rule {table} {pick} {rule}");
                    }
                }
            }
        }
    }
}

impl<A: Address> ServiceRules<A> {
    fn new(service: &Arc<Service<A>>, owned: BTreeSet<Socket<A>>, before: Option<&Self>) -> Self {
        let before: HashMap<(&str, Protocol), &Slots<A>> = before
            .into_iter()
            .flat_map(|before| before.service.ports.iter().zip(&before.slots))
            .map(|(port, slots)| ((port.name.as_str(), port.protocol), slots))
            .collect();
        let slots = |port: &Port<A>| {
            let before = before.get(&(port.name.as_str(), port.protocol));
            Slots::new(port, before.copied())
        };
        Self {
            slots: service.ports.iter().map(slots).collect(),
            owned,
            service: Arc::clone(service),
        }
    }

    /// Adds the fronts whose flows must follow their endpoints.
    fn add_fronts(&self, fronts: &mut BTreeMap<Front, Endpoints>) {
        let Target::Virtual(cluster_ip) = self.service.target else {
            return;
        };
        for port in &self.service.ports {
            let Some(endpoints) = flows::endpoints(&self.service, port) else {
                continue;
            };
            let external = self.service.external_addresses();
            let addresses = std::iter::once(cluster_ip)
                .chain(external.filter(|ip| self.owned.contains(&(*ip, port.protocol, port.port))))
                .map(|ip| (Place::Service(ip.into()), port.port));
            let node = port.node_port.map(|port| (Place::NodePort, port));
            for (place, number) in addresses.chain(node) {
                let front = Front { protocol: port.protocol, place, port: number };
                fronts.insert(front, Arc::clone(&endpoints));
            }
        }
    }

    fn rules(&self, frame: &Frame<A>) -> Rules {
        frame.rules(&self.service, &self.slots, &self.owned)
    }
}

/// Appends the commands that turn `old` into `new`.
fn difference(text: &mut String, table: &str, old: &Rules, new: &Rules) {
    let mut line = |arguments: std::fmt::Arguments<'_>| {
        let _ = writeln!(text, "{arguments}");
    };
    for (name, declaration) in &new.sets {
        if old.sets.get(name) != Some(declaration) {
            line(format_args!("add set {table} {name} {declaration}"));
        }
    }
    let changed = |name: &String| old.chains.get(name) != new.chains.get(name);
    for name in new.chains.keys().filter(|name| !old.chains.contains_key(*name)) {
        line(format_args!("add chain {table} {name}"));
    }
    for (name, rules) in new.chains.iter().filter(|(name, _)| changed(name)) {
        if old.chains.contains_key(name) {
            line(format_args!("flush chain {table} {name}"));
        }
        for rule in rules {
            line(format_args!("add rule {table} {name} {rule}"));
        }
    }
    let mut elements = |verb: &str, from: &Rules, to: &Rules| {
        let mut by_map: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (key, value) in &from.elements {
            if to.elements.get(key) != Some(value) {
                let element = match verb {
                    "add" if !value.is_empty() => format!("{} : {value}", key.1),
                    _ => key.1.clone(),
                };
                by_map.entry(&key.0).or_default().push(element);
            }
        }
        for (map, elements) in by_map {
            for some in elements.chunks(ELEMENTS) {
                let some = some.join(", ");
                line(format_args!("{verb} element {table} {map} {{ {some} }}"));
            }
        }
    };
    elements("delete", old, new);
    elements("add", new, old);
    let gone = |name: &&String| !new.chains.contains_key(*name);
    let gone: Vec<_> = old.chains.keys().filter(gone).collect();
    for name in &gone {
        line(format_args!("flush chain {table} {name}"));
    }
    for name in &gone {
        line(format_args!("delete chain {table} {name}"));
    }
    for name in old.sets.keys().filter(|name| !new.sets.contains_key(*name)) {
        line(format_args!("delete set {table} {name}"));
    }
}

#[cfg(test)]
mod tests;
