//! Converts the network keys of a service: the names under which it is found, and the names that it
//! can resolve.
//!
//! All pods share one network. The networks of a project decide which names resolve: each node's
//! DNS server reads them from an annotation of the service's headless Service. `isolation` turns
//! them into NetworkPolicies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{HostAlias, PodDNSConfig, PodDNSConfigOption};
use kontiki_apimachinery::names::{dns1123_label, dns1123_subdomain};
use kontiki_pod_options::{HOST_GATEWAY, Networks};
use serde_json::Value;

use crate::fields::{non_default, non_empty, push_unique};
use crate::mapping::Mapping;
use crate::names::name;
use crate::pod::Pod;

/// The kernel's limit.
const MAX_HOSTNAME_BYTES: usize = 63;
/// The API's limit.
const MAX_NAMESERVERS: usize = 3;

/// Consumes the top-level `networks`. Returns the name of each by its key, and the names of the
/// internal ones.
pub fn declared(file: &mut Mapping<'_>) -> Result<(BTreeMap<String, String>, BTreeSet<String>)> {
    let mut names = BTreeMap::new();
    let mut internal = BTreeSet::new();
    for (key, mut network) in file.entries("networks")? {
        let name = network.text("name")?.unwrap_or_else(|| key.clone());
        names.insert(key, name.to_ascii_lowercase());
        if network.flag("internal")? {
            internal.insert(name.to_ascii_lowercase());
        }
        if network.text("driver")?.is_some_and(|it| it != "bridge" && it != "overlay") {
            network.note(
                "driver",
                "this driver is ignored. The services of this network use the pod network, and \
                 other machines only reach their published ports.",
            );
        }
        let has_subnet = network.take("ipam").is_some_and(|ipam| !ipam["config"].is_null());
        if has_subnet | network.flag("enable_ipv6")? {
            network.warnings.push(format!(
                "{}: the addresses of this network are ignored. Services get addresses from the \
                 pod network.",
                network.path_in_file
            ));
        }
        network.skip(&["external", "attachable", "labels"]);
        network.finish();
    }
    Ok((names, internal))
}

/// The service whose network this one uses.
pub fn host_of(service: &Value) -> Option<&str> {
    service["network_mode"].as_str()?.strip_prefix("service:")
}

/// Consumes the keys of a service that has a network of its own, or the node's.
pub fn convert_service_networks(
    service: &mut Mapping<'_>,
    service_name: &str,
    project: &str,
    declared: &BTreeMap<String, String>,
    pod: &mut Pod,
) -> Result<Networks> {
    let mut attached = service.entries("networks")?;
    match service.text("network_mode")?.as_deref() {
        None | Some("none") => {}
        Some("host") => pod.spec.host_network = Some(true),
        Some(mode) => {
            if !matches!(mode, "bridge" | "default") {
                service.note(
                    "network_mode",
                    format!(
                        "{mode} is ignored: the service has a \
                    network of its own, from which it can reach the outside"
                    ),
                );
            }
            // Docker's default bridge resolves no names but links.
            let keys = Mapping::new(service.path("network_mode"), Value::Null, service.warnings)?;
            attached.push(("default".to_owned(), keys));
        }
    }
    pod.is_exclusive |= pod.is_on_host_network();
    let first = pod.is_single.then(|| format!("{project}-{service_name}-1"));
    let container_name = service.text("container_name")?.or(first);
    // Docker's default is the container's id, which others can resolve too.
    let default = container_name.as_deref().map(name).filter(|it| !it.is_empty());
    let hostname = set_hostname(service, default, pod)?;
    let own = [Some(service_name.to_owned()), container_name, hostname];
    let mut networks = Networks::default();
    for (key, mut keys) in attached {
        let names: BTreeSet<String> = own
            .iter()
            .flatten()
            .cloned()
            .chain(keys.strings("aliases")?)
            .map(|it| it.to_ascii_lowercase())
            .filter(|it| is_word(it))
            .collect();
        if pod.is_single {
            pod.options.own_names.extend(names.iter().cloned());
        }
        let network = declared.get(&key).cloned().unwrap_or_else(|| format!("{project}_{key}"));
        networks.names.entry(network).or_default().extend(names);
        keys.finish();
    }
    for link in [service.strings("links")?, service.strings("external_links")?].concat() {
        if let Some((other, alias)) = link.to_ascii_lowercase().split_once(':') {
            networks.links.insert(alias.to_owned(), other.to_owned());
        }
    }
    // As with Docker, extra hosts and links take precedence over the service's own names.
    let overridden = extra_hosts(service, pod)?;
    pod.options
        .own_names
        .retain(|name| !overridden.contains(name) && !networks.links.contains_key(name));
    pod.spec.dns_config = non_default(resolver(service)?);
    Ok(networks)
}

fn is_word(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Sets the host name in the plainest field that allows it, and returns it.
fn set_hostname(
    service: &mut Mapping<'_>,
    default: Option<String>,
    pod: &mut Pod,
) -> Result<Option<String>> {
    let given = service.text("hostname")?;
    if pod.is_on_host_network() {
        if given.is_some() {
            service
                .note("hostname", "a service on the host's network has the host name of its node");
        }
        return Ok(None);
    }
    let Some(hostname) = given.or(default) else {
        return Ok(None);
    };
    if hostname.len() > MAX_HOSTNAME_BYTES || !is_word(&hostname) || hostname.ends_with(['-', '.'])
    {
        service.note(
            "hostname",
            "this is not a valid host name, so the container has the host name of its pod",
        );
    } else if dns1123_label(&hostname).is_empty() {
        pod.spec.hostname = Some(hostname.clone());
    } else if dns1123_subdomain(&hostname).is_empty() {
        pod.spec.hostname_override = Some(hostname.clone());
    } else {
        pod.options.hostname = Some(hostname.clone());
    }
    Ok(Some(hostname))
}

/// Adds `extra_hosts`, and returns their names.
fn extra_hosts(service: &mut Mapping<'_>, pod: &mut Pod) -> Result<BTreeSet<String>> {
    // Server-side apply takes one entry for each address.
    let mut aliases: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
    let mut names = BTreeSet::new();
    for entry in service.strings("extra_hosts")? {
        let expected =
            || format!("{}: expected NAME=ADDRESS, got {entry:?}", service.path("extra_hosts"));
        let (name, address) = entry.split_once('=').with_context(expected)?;
        match address.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            Ok(ip) if dns1123_subdomain(name).is_empty() => {
                aliases.entry(ip).or_default().push(name.to_owned())
            }
            parsed if is_word(name) && (parsed.is_ok() || address == HOST_GATEWAY) => {
                pod.options.hosts.push((name.to_owned(), address.to_owned()));
            }
            _ => service.note(
                "extra_hosts",
                format!("{entry:?} is not a name and an IP address, so the name does not resolve"),
            ),
        }
        names.insert(name.to_ascii_lowercase());
    }
    for (ip, hostnames) in aliases {
        let alias = HostAlias { ip: ip.to_string(), hostnames: Some(hostnames) };
        push_unique(&mut pod.spec.host_aliases, alias);
    }
    Ok(names)
}

fn resolver(service: &mut Mapping<'_>) -> Result<PodDNSConfig> {
    let servers = service.strings("dns")?;
    if !servers.is_empty() {
        service.note("dns", "these servers are only asked if the node's resolvers do not respond");
    }
    let servers = servers.into_iter().filter(|it| it.parse::<IpAddr>().is_ok());
    let nameservers = non_empty(servers.take(MAX_NAMESERVERS).collect());
    let mut config = PodDNSConfig { nameservers, ..Default::default() };
    for domain in service.strings("dns_search")? {
        let domain = domain.to_ascii_lowercase();
        let plain = domain.trim_end_matches('.').replace('_', "x");
        if domain == "." || dns1123_subdomain(&plain).is_empty() {
            push_unique(&mut config.searches, domain);
        } else {
            service.note("dns_search", format!("{domain:?} is not a domain, and is not searched"));
        }
    }
    for option in service.strings("dns_opt")? {
        let mut parts = option.splitn(2, ':').map(str::to_owned);
        let option = PodDNSConfigOption { name: parts.next(), value: parts.next() };
        push_unique(&mut config.options, option);
    }
    Ok(config)
}
