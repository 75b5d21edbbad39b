//! Converts the published ports of a service:
//!
//! - A port for all addresses goes into a Service of type LoadBalancer, or of type NodePort if any
//!   number will do.
//! - A port for one address, such as 127.0.0.1, becomes a host port, so that it is not open at any
//!   other address or node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{ContainerPort, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::container::declare_port;
use crate::fields::non_empty;
use crate::mapping::Mapping;
use crate::names::hash;
use crate::pod::{Container, Pod};

/// Each port of a Service uses up one of the cluster's NodePorts. A service with more ports gets
/// host ports.
const MAX_SERVICE_PORTS: usize = 128;
/// More host ports would exceed the size of an object.
const MAX_PORTS: usize = 2048;
/// The range from which a host port gets its number if the file gives none. Linux does not use
/// these numbers for outgoing connections.
const FREE_PORTS: RangeInclusive<u16> = 61_000..=65_535;

struct Port {
    target: u16,
    /// `TCP`, `UDP` or `SCTP`.
    protocol: String,
    /// `None` for any free number.
    published: Option<u16>,
    /// `None` for all addresses.
    address: Option<IpAddr>,
}

/// The ports of a service's Services, by their names.
#[derive(Default)]
pub struct ServicePorts {
    pub published: BTreeMap<String, ServicePort>,
    pub ephemeral: BTreeMap<String, ServicePort>,
    /// The container's TCP ports in `ports` and `expose`, up to [`MAX_SERVICE_PORTS`].
    pub named: BTreeSet<u16>,
}

impl ServicePorts {
    fn add_named(&mut self, numbers: impl Iterator<Item = u16>) {
        for number in numbers.filter(|number| *number > 0) {
            if self.named.len() == MAX_SERVICE_PORTS {
                break;
            }
            self.named.insert(number);
        }
    }
}

/// Service ports that forward each number to the same port of the pods.
pub fn tcp_ports(numbers: &BTreeSet<u16>) -> Option<Vec<ServicePort>> {
    let port = |number: &u16| ServicePort {
        name: Some(format!("tcp-{number}")),
        port: i32::from(*number),
        protocol: Some("TCP".to_owned()),
        ..Default::default()
    };
    non_empty(numbers.iter().map(port).collect())
}

/// Consumes `ports` and `expose`. `seed` must be unique to the service: free host ports are derived
/// from it.
pub fn take(
    service: &mut Mapping<'_>,
    seed: &str,
    container: &mut Container,
    pod: &mut Pod,
) -> Result<ServicePorts> {
    let mut ports = Vec::new();
    for keys in service.mappings("ports")? {
        ports.push(parse(keys).with_context(|| service.path("ports"))?);
    }
    let mut found = ServicePorts::default();
    found.add_named(ports.iter().filter(|it| it.protocol == "TCP").map(|it| it.target));
    if pod.is_on_host_network() && !ports.is_empty() {
        service.note(
            "ports",
            "these ports are ignored, as in Docker. The service is on the host's network, so \
             every port that it opens is open on its node.",
        );
        ports.clear();
    }
    if ports.len() > MAX_PORTS {
        service.note(
            "ports",
            format!(
                "only the first {MAX_PORTS} ports are published. To open more, use `network_mode: \
                 host`."
            ),
        );
        ports.truncate(MAX_PORTS);
    }
    let are_many = ports.len() > MAX_SERVICE_PORTS;
    if are_many {
        service.note(
            "ports",
            format!(
                "the service has more than {MAX_SERVICE_PORTS} ports, so they are only open on \
                 the node that runs it"
            ),
        );
    }
    let (on_host, in_services): (Vec<_>, Vec<_>) =
        ports.iter().partition(|port| are_many || port.address.is_some());
    for port in on_host {
        pod.is_exclusive = true;
        publish_on_host(service, seed, port, container);
    }
    for Port { target, protocol, published, .. } in in_services {
        declare_port(container, container_port(*target, protocol));
        let (ports, port) = match published {
            Some(port) => (&mut found.published, port),
            None => (&mut found.ephemeral, target),
        };
        let name = format!("{}-{port}", protocol.to_ascii_lowercase());
        let entry = ServicePort {
            name: Some(name.clone()),
            port: i32::from(*port),
            protocol: Some(protocol.clone()),
            target_port: Some(IntOrString::Int(i32::from(*target))),
            ..Default::default()
        };
        if *ports.entry(name).or_insert_with(|| entry.clone()) != entry {
            service.note(
                "ports",
                format!(
                    "port {port} is published twice. Only its first entry applies, so it does not \
                     lead to {target}."
                ),
            );
        }
    }
    // Only an Ingress needs the exposed ports. Other services can connect to any port.
    for text in service.strings("expose")? {
        let (number, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
        let (first, last) = number.split_once('-').unwrap_or((number, number));
        if let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>())
            && protocol.eq_ignore_ascii_case("tcp")
        {
            found.add_named(first..=last);
        }
        if let (Ok(number @ 1..), Ok(protocol)) = (number.parse::<u16>(), parse_protocol(protocol))
            && !pod.is_on_host_network()
        {
            declare_port(container, container_port(number, &protocol));
        }
    }
    Ok(found)
}

fn container_port(number: u16, protocol: &str) -> ContainerPort {
    ContainerPort {
        container_port: number.into(),
        protocol: Some(protocol.to_owned()),
        ..Default::default()
    }
}

fn publish_on_host(service: &Mapping<'_>, seed: &str, port: &Port, container: &mut Container) {
    let Port { target, protocol, .. } = port;
    let number = port.published.unwrap_or_else(|| {
        let offset = hash(&format!("{seed}/{target}")) % FREE_PORTS.len() as u64;
        FREE_PORTS.start() + offset as u16
    });
    let mut entry =
        ContainerPort { host_port: Some(number.into()), ..container_port(*target, protocol) };
    match port.address {
        Some(ip) if ip.is_ipv6() && ip.is_loopback() => {
            service.note("ports", format!("[{ip}]:{number} is not published. Use 127.0.0.1."));
            return;
        }
        Some(ip) => {
            if !ip.is_loopback() {
                service.note(
                    "ports",
                    format!(
                        "ports on {ip} are only open if the node that runs \
                    the service has that address"
                    ),
                );
            }
            entry.host_ip = Some(ip.to_string());
        }
        None => {}
    }
    if !declare_port(container, entry) {
        let at = port.address.map(|ip| format!(" on {ip}")).unwrap_or_default();
        service.note(
            "ports",
            format!(
                "port {number}{at} is not published, because container port {target} already has \
                 a port on the node"
            ),
        );
    }
}

fn parse(mut keys: Mapping<'_>) -> Result<Port> {
    let number = |text: &str| text.parse::<u16>().with_context(|| format!("invalid port {text:?}"));
    let target = number(&keys.text("target")?.context("target is missing")?)?;
    if target == 0 {
        bail!("invalid port 0");
    }
    // Docker takes the first free number of a range, so use the start of the range.
    let published = keys.text("published")?;
    let published = published
        .as_deref()
        .and_then(|text| text.split('-').next())
        .filter(|text| !text.is_empty())
        .map(number)
        .transpose()?;
    let address = keys.text("host_ip")?.filter(|text| !text.is_empty()).map(|text| {
        let ip = text.trim_matches(['[', ']']).parse::<IpAddr>();
        ip.with_context(|| format!("invalid address {text:?}"))
    });
    let protocol = parse_protocol(keys.text("protocol")?.as_deref().unwrap_or("tcp"))?;
    keys.skip(&["mode", "name", "app_protocol"]);
    keys.finish();
    Ok(Port {
        target,
        protocol,
        published: published.filter(|port| *port > 0),
        address: address.transpose()?.filter(|ip| !ip.is_unspecified()),
    })
}

fn parse_protocol(text: &str) -> Result<String> {
    let protocol = text.to_ascii_uppercase();
    if !["TCP", "UDP", "SCTP"].contains(&protocol.as_str()) {
        bail!("invalid protocol {text:?}: expected tcp, udp or sctp");
    }
    Ok(protocol)
}
