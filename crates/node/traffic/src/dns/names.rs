//! Names of the cluster, answered from the catalog of services (Kubernetes' DNS specification
//! 1.1.0, and some additions of CoreDNS).
//!
//! | name below the domain | stands for |
//! |---|---|
//! | `SERVICE.NAMESPACE.svc` | the virtual address, the endpoints of a headless service, or another name |
//! | `_PORT._PROTOCOL.SERVICE.NAMESPACE.svc` | ports (SRV) |
//! | `HOST.SERVICE.NAMESPACE.svc` | one endpoint |
//! | `1-2-3-4.NAMESPACE.pod` | the address itself |
//! | `NAME.SERVICE.NAMESPACE.ALIAS_SUBDOMAIN` | the alias `NAME`, as the pods of `SERVICE` resolve it |

mod aliases;

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_pod_options::ALIAS_SUBDOMAIN;
use parking_lot::RwLock;

use super::DnsConfig;
use super::message::{self, kind};
use super::shares::Client;
use super::wire::{Data, Name, TTL, parse_name};
use crate::service::{Catalog, Host, Service, ServicePort};

/// The maximum number of records in an answer. An answer this long already exceeds a message, so it
/// is marked as truncated.
pub const MAX_RECORDS: usize = 4096;
/// The version of the specification that the names follow, as the data of a TXT record.
const VERSION: &[u8] = b"\x051.1.0";
/// The number of labels to allocate room for: a Service's name with a search domain appended.
const USUAL_LABELS: usize = 10;

/// The result of a lookup in the zone.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Records(Vec<Data>),
    Alias(Name),
    /// The name exists, but has no such record.
    NoData,
    NoName,
}

#[derive(Debug, thiserror::Error)]
#[error("the cluster's domain {0:?} is not a valid DNS name")]
pub struct InvalidDomain(String);

pub struct Zone {
    /// `cluster.local`
    domain: String,
    /// The domain in wire format, and the data of its SOA record.
    pub apex: Name,
    pub soa: Vec<u8>,
    server: Ipv4Addr,
    networks: Vec<IpNet>,
    catalog: Arc<RwLock<Catalog>>,
}

impl Zone {
    pub fn new(config: &DnsConfig, catalog: Arc<RwLock<Catalog>>) -> Result<Self, InvalidDomain> {
        let domain = config.domain.trim_matches('.').to_ascii_lowercase();
        let below = |labels: &str| {
            parse_name(&format!("{labels}.{domain}")).ok_or_else(|| InvalidDomain(domain.clone()))
        };
        // The serial number, and the times for refresh, retry, expiry and negative caching.
        let numbers = [1, 7200, 1800, 86_400, TTL].map(u32::to_be_bytes);
        let soa = [below("ns.dns")?, below("hostmaster")?, numbers.concat()].concat();
        let apex = below("")?;
        let server = config.service_ip;
        let networks = config.networks.clone();
        Ok(Self { domain, apex, soa, server, networks, catalog })
    }

    /// Looks up a name in lower case. Returns `None` if it is outside of the zone.
    pub fn answer(&self, name: &[u8], wanted: u16) -> Option<Answer> {
        let mut labels = Vec::with_capacity(USUAL_LABELS);
        // No name of the zone has a label that is not text.
        labels.extend(message::labels(name).map(|it| str::from_utf8(it).unwrap_or("\u{fffd}")));
        let catalog = self.catalog.read();
        let lookup = Lookup { zone: self, catalog: &catalog, wanted };
        match message::suffixes(name).position(|suffix| suffix == self.apex.as_slice()) {
            Some(n_labels) => Some(lookup.below_domain(&labels[..n_labels])),
            None => lookup.pointers(reverse_address(&labels)?),
        }
    }

    pub fn client(&self, ip: IpAddr) -> Client {
        let namespace =
            self.catalog.read().pods.by_address.get(&ip).map(|pod| pod.namespace.as_str().into());
        Client { ip, namespace }
    }

    /// A name below the cluster's domain. Object names are always valid labels; anything else
    /// yields the domain itself.
    fn below(&self, labels: &str) -> Name {
        parse_name(&format!("{labels}.{}", self.domain)).unwrap_or_else(|| self.apex.clone())
    }

    fn service_name(&self, service: &Service) -> Name {
        self.below(&format!("{}.{}.svc", service.name, service.namespace))
    }

    fn host_name(&self, service: &Service, host: &Host) -> Name {
        let label = host.name.as_deref().map_or_else(|| dashed(host.ip), str::to_owned);
        self.below(&format!("{label}.{}.{}.svc", service.name, service.namespace))
    }
}

fn dashed(ip: IpAddr) -> String {
    ip.to_string().replace(['.', ':'], "-")
}

fn parse_dashed(label: &str) -> Option<IpAddr> {
    label.replace('-', ".").parse().or_else(|_| label.replace('-', ":").parse()).ok()
}

/// The address that a name below `in-addr.arpa` or `ip6.arpa` stands for.
fn reverse_address(labels: &[&str]) -> Option<IpAddr> {
    match labels {
        [d, c, b, a, "in-addr", "arpa"] => [*a, *b, *c, *d].join(".").parse().ok().map(IpAddr::V4),
        [nibbles @ .., "ip6", "arpa"] => {
            let digits: String = nibbles.iter().rev().copied().collect();
            let is_whole = nibbles.len() == 32 && nibbles.iter().all(|label| label.len() == 1);
            if !is_whole {
                return None;
            }
            let number = u128::from_str_radix(&digits, 16).ok()?;
            Some(Ipv6Addr::from(number).into())
        }
        _ => None,
    }
}

struct Lookup<'a> {
    zone: &'a Zone,
    catalog: &'a Catalog,
    /// The record type of the question.
    wanted: u16,
}

impl Lookup<'_> {
    fn below_domain(&self, labels: &[&str]) -> Answer {
        let zone = self.zone;
        match labels {
            [] => self.select([
                Data::Other(kind::SOA, zone.soa.clone()),
                Data::Other(kind::NS, zone.below("ns.dns")),
            ]),
            ["dns-version"] => self.select([Data::Other(kind::TXT, VERSION.to_vec())]),
            ["ns", "dns"] => self.addresses([IpAddr::V4(zone.server)]),
            ["svc" | "pod" | "dns" | ALIAS_SUBDOMAIN] | [_, "pod" | ALIAS_SUBDOMAIN] => {
                Answer::NoData
            }
            [name @ .., client, namespace, ALIAS_SUBDOMAIN] => {
                self.resolve_alias(name, client, namespace)
            }
            [label, _, "pod"] => self.addresses(parse_dashed(label)),
            [namespace, "svc"] if self.catalog.in_namespace(namespace).next().is_some() => {
                Answer::NoData
            }
            [inner @ .., service, namespace, "svc"] => match self.catalog.get(namespace, service) {
                Some(service) => self.service(service, inner),
                None => Answer::NoName,
            },
            _ => Answer::NoName,
        }
    }

    /// The reverse names of an address. `None` if it does not belong to the cluster.
    fn pointers(&self, ip: IpAddr) -> Option<Answer> {
        let names = self.catalog.at(ip).filter_map(|service| {
            if service.cluster_ips.contains(&ip) {
                return Some(self.zone.service_name(service));
            }
            let host = service.hosts_with_pointers().find(|host| host.ip == ip)?;
            Some(self.zone.host_name(service, host))
        });
        let answer = self.select(names.take(MAX_RECORDS).map(|name| Data::Other(kind::PTR, name)));
        let is_own = self.zone.networks.iter().any(|network| network.contains(&ip));
        (is_own || answer != Answer::NoName).then_some(answer)
    }

    /// The answer for a name that has these records. Without any, the name does not exist.
    fn select(&self, all: impl IntoIterator<Item = Data>) -> Answer {
        let mut all = all.into_iter().peekable();
        if all.peek().is_none() {
            return Answer::NoName;
        }
        let mut records: Vec<Data> =
            all.filter(|data| data.answers(self.wanted)).take(MAX_RECORDS).collect();
        records.sort_unstable();
        records.dedup();
        if records.is_empty() { Answer::NoData } else { Answer::Records(records) }
    }

    fn addresses(&self, ips: impl IntoIterator<Item = IpAddr>) -> Answer {
        self.select(ips.into_iter().map(Data::Address))
    }

    /// Looks up a Service's name, or a name below it.
    fn service(&self, service: &Service, inner: &[&str]) -> Answer {
        if let Some(other) = &service.external_name {
            if !inner.is_empty() {
                return Answer::NoName;
            }
            return parse_name(other).map_or(Answer::NoName, Answer::Alias);
        }
        match inner {
            [] if self.wanted == kind::SRV => self.ports(service, |_| true),
            [] if service.is_headless() => self.addresses(service.hosts().map(|host| host.ip)),
            [] => self.addresses(service.cluster_ips.iter().copied()),
            [protocol] if protocol.starts_with('_') => Answer::NoData,
            [label] => {
                let ip = parse_dashed(label);
                let hosts = service.hosts().filter(|host| match host.name.as_deref() {
                    Some(name) => name == *label,
                    None => Some(host.ip) == ip,
                });
                self.addresses(hosts.map(|host| host.ip))
            }
            [port, protocol] => {
                let port = port.strip_prefix('_');
                let protocol = protocol.strip_prefix('_');
                self.ports(service, |found| {
                    port == Some(found.name.as_str()) && protocol == Some(found.protocol.as_str())
                })
            }
            _ => Answer::NoName,
        }
    }

    /// The SRV records of some of a Service's ports.
    fn ports(&self, service: &Service, is_wanted: impl Fn(&ServicePort) -> bool) -> Answer {
        let ports: Vec<&ServicePort> = service.ports.iter().filter(|it| is_wanted(it)).collect();
        let mut targets = self.targets(service, &ports);
        targets.sort_unstable();
        let by_name = || targets.chunk_by(|one, other| one.0 == other.0);
        let mut records = Vec::new();
        let weight = 100 / (by_name().count() * ports.len()).clamp(1, 100) as u16;
        for group in by_name() {
            let mut addresses: Vec<IpAddr> = group.iter().map(|it| it.2).collect();
            addresses.sort_unstable();
            addresses.dedup();
            for same_port in group.chunk_by(|one, other| one.1 == other.1) {
                let (target, port, _) = same_port[0].clone();
                // The addresses of a target are listed once.
                let addresses = std::mem::take(&mut addresses);
                records.push(Data::Srv { weight, port, target, addresses });
            }
        }
        self.select(records)
    }

    /// The name, port and address of each place at which these ports are served.
    fn targets(&self, service: &Service, ports: &[&ServicePort]) -> Vec<(Name, u16, IpAddr)> {
        let mut targets = Vec::new();
        if !service.is_headless() {
            let name = self.zone.service_name(service);
            for port in ports.iter().take(MAX_RECORDS) {
                targets.extend(service.cluster_ips.iter().map(|ip| (name.clone(), port.port, *ip)));
            }
            return targets;
        }
        let wanted: HashSet<(&str, &str)> =
            ports.iter().map(|port| (port.name.as_str(), port.protocol.as_str())).collect();
        for slice in &service.slices {
            for port in &slice.ports {
                if wanted.contains(&(port.name.as_str(), port.protocol.as_str())) {
                    let hosts = slice.ready.iter().take(MAX_RECORDS - targets.len());
                    targets.extend(
                        hosts.map(|it| (self.zone.host_name(service, it), port.port, it.ip)),
                    );
                }
            }
        }
        targets
    }
}
