//! Names of the cluster, answered from the catalog of services (Kubernetes' DNS specification
//! 1.1.0, and some additions of CoreDNS).
//!
//! | name below the domain | stands for |
//! |---|---|
//! | `SERVICE.NAMESPACE.svc` | the virtual address, the endpoints of a headless service, or another name |
//! | `_PORT._PROTOCOL.SERVICE.NAMESPACE.svc` | ports (SRV) |
//! | `HOST.SERVICE.NAMESPACE.svc` | one endpoint |
//! | `1-2-3-4.NAMESPACE.pod` | the address itself |
//! | `NAME.SERVICE.NAMESPACE.compose` | `NAME`, as the Compose service `SERVICE` resolves it |
//!
//! In a dual-stack cluster, each address family answers from its own catalog, and the answers are
//! merged.

mod compose;

use std::collections::HashSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::RwLock;
use simple_dns::rdata::{CNAME, NS, PTR, RData, SOA, SRV, TXT};
use simple_dns::{CLASS, QTYPE, SimpleDnsError, TYPE};

use super::wire::{Name, Query, Record};
use crate::services::catalog::Catalog;
use crate::services::{Host, Port, Service, Target};
use crate::{Address, Cidr};

/// The TTL is short, so that names follow their Services closely. Repeated queries are cheap,
/// because they stay on the node.
const TTL: u32 = 5;
/// The maximum number of records in one family's answer. An answer this long already exceeds a
/// message, so it is marked as truncated.
const MAX_RECORDS: usize = 4096;
/// Version of the specification that the names follow.
const VERSION: &str = "1.1.0";

/// The result of a lookup in the zone.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// The answer section and the additional section.
    Records(Vec<Record>, Vec<Record>),
    Alias(Name),
    /// The name exists, but has no such record.
    NoData,
    NoName,
}

#[derive(Debug, Clone)]
pub struct Zone {
    /// `cluster.local`
    domain: String,
    server: Ipv4Addr,
    ipv4: Family,
    ipv6: Option<Family<Ipv6Addr>>,
}

/// The part of the zone for one address family.
#[derive(Debug, Clone)]
pub struct Family<A = Ipv4Addr> {
    /// The pod and Service networks, for whose reverse names this zone is authoritative.
    pub own: [Cidr<A>; 2],
    pub catalog: Arc<RwLock<Catalog<A>>>,
}

impl<A: Address> Family<A> {
    fn has_namespace(&self, namespace: &str) -> bool {
        self.catalog.read().has_namespace(namespace)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service<A>>> {
        self.catalog.read().get(namespace, name).cloned()
    }
}

impl Zone {
    pub fn new(
        domain: &str,
        server: Ipv4Addr,
        ipv4: Family,
        ipv6: Option<Family<Ipv6Addr>>,
    ) -> Result<Self, SimpleDnsError> {
        let domain = domain.trim_matches('.').to_ascii_lowercase();
        name(&domain)?;
        Ok(Self { domain, server, ipv4, ipv6 })
    }

    /// Looks a name up. Returns `None` if it is outside of the zone.
    pub fn answer(&self, query: &Query) -> Option<Answer> {
        let labels = query.labels();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let domain: Vec<&str> = self.domain.split('.').collect();
        let Some(labels) = labels.strip_suffix(domain.as_slice()) else {
            return self.reverse(query, &labels);
        };
        let lookup = Lookup { zone: self, query };
        Some(match labels {
            [] => match query.kind {
                QTYPE::TYPE(TYPE::SOA) => lookup.one(RData::SOA(self.soa())),
                QTYPE::TYPE(TYPE::NS) => lookup.one(RData::NS(NS(self.below("ns.dns")))),
                _ => Answer::NoData,
            },
            ["dns-version"] => match (query.kind, TXT::new().with_string(VERSION)) {
                (QTYPE::TYPE(TYPE::TXT), Ok(version)) => lookup.one(RData::TXT(version)),
                _ => Answer::NoData,
            },
            ["ns", "dns"] => lookup.addresses([self.server]),
            ["svc" | "pod" | "dns" | "compose"] | [_, "pod" | "compose"] => Answer::NoData,
            [name @ .., client, namespace, "compose"] => {
                lookup.compose_name(name, client, namespace)
            }
            [dashed, _, "pod"] => {
                if let Ok(ip) = dashed.replace('-', ".").parse::<Ipv4Addr>() {
                    return Some(lookup.addresses([ip]));
                }
                let ip = dashed.replace('-', ":").parse::<Ipv6Addr>();
                ip.map_or(Answer::NoName, |ip| lookup.addresses([ip]))
            }
            [namespace, "svc"] => {
                let ipv6 = self.ipv6.as_ref();
                let exists = self.ipv4.has_namespace(namespace)
                    || ipv6.is_some_and(|ipv6| ipv6.has_namespace(namespace));
                if exists { Answer::NoData } else { Answer::NoName }
            }
            [inner @ .., service, namespace, "svc"] => {
                let ipv4 = self.ipv4.service(namespace, service);
                let ipv6 = self.ipv6.as_ref().and_then(|ipv6| ipv6.service(namespace, service));
                merge(
                    ipv4.map(|found| lookup.service(&found, inner)),
                    ipv6.map(|found| lookup.service(&found, inner)),
                )
            }
            _ => Answer::NoName,
        })
    }

    fn reverse(&self, query: &Query, labels: &[&str]) -> Option<Answer> {
        match labels {
            [d, c, b, a, "in-addr", "arpa"] => {
                let ip = [*a, *b, *c, *d].join(".").parse().ok()?;
                self.names(query, &self.ipv4, ip)
            }
            [digits @ .., "ip6", "arpa"] => {
                let ip = parse_nibbles(digits)?;
                self.names(query, self.ipv6.as_ref()?, ip)
            }
            _ => None,
        }
    }

    /// The PTR records of an address.
    fn names<A: Address>(&self, query: &Query, family: &Family<A>, ip: A) -> Option<Answer> {
        let catalog = family.catalog.read();
        let names = catalog.at(ip).filter_map(|service| {
            if service.target == Target::Virtual(ip) {
                return Some(self.service_name(service));
            }
            let host = service.host_at(ip)?;
            let has_name = service.target == Target::Headless || host.name.is_some();
            has_name.then(|| self.host_name(service, host))
        });
        let names: Vec<Name> = names.take(MAX_RECORDS).collect();
        let lookup = Lookup { zone: self, query };
        match names.is_empty() {
            false if query.kind == QTYPE::TYPE(TYPE::PTR) => {
                let records = names.into_iter().map(|name| RData::PTR(PTR(name)));
                Some(lookup.records(records))
            }
            false => Some(Answer::NoData),
            true if family.own.iter().any(|own| own.contains(ip)) => Some(Answer::NoName),
            true => None,
        }
    }

    /// A name below the cluster's domain. Object names are always valid labels; anything else
    /// yields the domain itself.
    fn below(&self, labels: &str) -> Name {
        name(&format!("{labels}.{}", self.domain))
            .unwrap_or_else(|_| simple_dns::Name::new_unchecked(&self.domain).into_owned())
    }

    fn service_name<A: Address>(&self, service: &Service<A>) -> Name {
        let name = &service.name;
        self.below(&format!("{}.{}.svc", name.name, name.namespace))
    }

    fn host_name<A: Address>(&self, service: &Service<A>, host: &Host<A>) -> Name {
        let name = &service.name;
        let label = host.label();
        self.below(&format!("{label}.{}.{}.svc", name.name, name.namespace))
    }

    fn soa(&self) -> SOA<'static> {
        SOA {
            mname: self.below("ns.dns"),
            rname: self.below("hostmaster"),
            serial: 1,
            refresh: 7200,
            retry: 1800,
            expire: 86400,
            minimum: TTL,
        }
    }

    /// The SOA record of a negative answer, which says how long it may be cached.
    pub fn authority(&self) -> Option<Record> {
        let domain = name(&self.domain).ok()?;
        Some(record(domain, RData::SOA(self.soa())))
    }
}

/// Parses the reversed nibbles of an `ip6.arpa` name.
fn parse_nibbles(labels: &[&str]) -> Option<Ipv6Addr> {
    let digits: String = labels.iter().rev().copied().collect();
    let is_whole = labels.len() == 32 && labels.iter().all(|label| label.len() == 1);
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole).map(Ipv6Addr::from)
}

/// Merges the answers of both address families.
fn merge(ipv4: Option<Answer>, ipv6: Option<Answer>) -> Answer {
    use Answer::{Alias, NoData, NoName, Records};
    match (ipv4, ipv6) {
        (Some(Records(mut records, mut additional)), Some(Records(other, others))) => {
            for (all, new) in [(&mut records, other), (&mut additional, others)] {
                let known: HashSet<&Record> = all.iter().collect();
                let new: Vec<_> = new.into_iter().filter(|it| !known.contains(it)).collect();
                all.extend(new);
            }
            Records(records, additional)
        }
        (Some(found @ (Records(..) | Alias(_))), _) => found,
        (_, Some(found @ (Records(..) | Alias(_)))) => found,
        (Some(NoData), _) | (_, Some(NoData)) => NoData,
        _ => NoName,
    }
}

fn name(text: &str) -> Result<Name, SimpleDnsError> {
    simple_dns::Name::new(text).map(simple_dns::Name::into_owned)
}

fn record(name: Name, data: RData<'static>) -> Record {
    Record::new(name, CLASS::IN, TTL, data)
}

pub fn alias(name: Name, target: Name) -> Record {
    record(name, RData::CNAME(CNAME(target)))
}

struct Lookup<'a> {
    zone: &'a Zone,
    query: &'a Query,
}

impl Lookup<'_> {
    fn records(&self, data: impl IntoIterator<Item = RData<'static>>) -> Answer {
        let name = &self.query.name;
        let data = data.into_iter().take(MAX_RECORDS);
        let records = data.map(|data| record(name.clone(), data));
        Answer::Records(records.collect(), Vec::new())
    }

    fn one(&self, data: RData<'static>) -> Answer {
        self.records([data])
    }

    fn addresses<A: Address>(&self, ips: impl IntoIterator<Item = A>) -> Answer {
        match self.query.kind {
            QTYPE::ANY => self.records(ips.into_iter().map(A::record)),
            QTYPE::TYPE(kind) if kind == A::RECORD => self.records(ips.into_iter().map(A::record)),
            _ => Answer::NoData,
        }
    }

    /// Looks up a Service's name, or a name below it.
    fn service<A: Address>(&self, service: &Service<A>, inner: &[&str]) -> Answer {
        if let Target::External(other) = &service.target {
            return match (inner, name(other)) {
                ([], Ok(other)) => Answer::Alias(other),
                _ => Answer::NoName,
            };
        }
        match inner {
            [] if self.query.kind == QTYPE::TYPE(TYPE::SRV) => self.ports(service, |_| true),
            [] => match service.target {
                Target::Virtual(ip) => self.addresses([ip]),
                _ if service.hosts.is_empty() => Answer::NoName,
                _ => self.addresses(service.hosts.iter().map(|host| host.ip)),
            },
            [protocol] if protocol.starts_with('_') => Answer::NoData,
            [label] => {
                let hosts = service.hosts.iter().filter(|host| host.label() == *label);
                let ips: Vec<A> = hosts.map(|host| host.ip).collect();
                if ips.is_empty() { Answer::NoName } else { self.addresses(ips) }
            }
            [port, protocol] => {
                let (port, protocol) = (port.strip_prefix('_'), protocol.strip_prefix('_'));
                self.ports(service, |found| {
                    port == Some(found.name.as_str()) && protocol == Some(found.protocol.as_str())
                })
            }
            _ => Answer::NoName,
        }
    }

    /// SRV records of ports, with the addresses of their targets as additional records.
    fn ports<A: Address>(
        &self,
        service: &Service<A>,
        matches: impl Fn(&Port<A>) -> bool,
    ) -> Answer {
        let mut targets = Vec::new();
        for port in service.ports.iter().filter(|port| matches(port)) {
            let room = MAX_RECORDS - targets.len();
            if room == 0 {
                break;
            }
            if let Target::Virtual(ip) = service.target {
                targets.push((port.port, self.zone.service_name(service), ip));
                continue;
            }
            for end in port.endpoints.iter().filter(|end| end.ready).take(room) {
                let host = service.host_at(end.ip).map(|host| self.zone.host_name(service, host));
                targets.extend(host.map(|host| (end.port, host, end.ip)));
            }
        }
        if targets.is_empty() {
            return Answer::NoName;
        }
        if !matches!(self.query.kind, QTYPE::TYPE(TYPE::SRV) | QTYPE::ANY) {
            return Answer::NoData;
        }
        let weight = 100 / targets.len().min(100) as u16;
        let mut records = Vec::new();
        let (mut additional, mut seen) = (Vec::new(), HashSet::new());
        for (port, target, ip) in targets {
            let srv = SRV { priority: 0, weight, port, target: target.clone() };
            records.push(record(self.query.name.clone(), RData::SRV(srv)));
            // An address always has the same name.
            if seen.insert(ip) {
                additional.push(record(target, ip.record()));
            }
        }
        Answer::Records(records, additional)
    }
}
