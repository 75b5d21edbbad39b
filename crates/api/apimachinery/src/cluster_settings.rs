//! The cluster-wide settings in the ConfigMap `kube-system/kontiki-settings`.
//!
//! They are an object and not keys of a config file, so that all replicas and nodes agree on them,
//! a change needs no restart, and backups contain them. Admission refuses invalid values. Readers
//! still skip an invalid or unknown key, because another version may have stored it.

mod address_pool;
mod provider;
mod registries;
mod replica_keys;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;

pub use self::address_pool::AddressPool;
pub use self::provider::FLOATING_IP_CONDITION;
pub use self::registries::{CREDENTIALS_SECRET, RegistryUrl};
use self::replica_keys::REPLICA_KEYS;
pub use self::replica_keys::{
    BACKUP_CREDENTIALS, NOTIFY_HEARTBEAT, NOTIFY_TO, SECRET_KEYS, SecretKey, is_replica_key,
    replica_values, secret_key,
};
use crate::{duration, names};

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "kontiki-settings";

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// A shorter grace period would be within the time that an agent needs to change its replica.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(15);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// The most lines of one key.
const MAX_LINES: usize = 10_000;
const MAX_STUB_SERVERS: usize = 8;

type Parser = fn(&mut ClusterSettings, &str) -> Result<(), Error>;

/// The keys of [`ClusterSettings`], each with its default, which is empty if it has no fixed one.
const KEYS: [(&str, &str, Parser); 19] = [
    ("access-log", "false", |it, text| set(&mut it.access_log, boolean(text))),
    ("acme-ca-bundle", "", |it, text| set(&mut it.acme_ca_bundle, ca_bundle(text).map(Some))),
    ("acme-email", "", |it, text| set(&mut it.acme_email, email(text).map(Some))),
    ("address-pool", "", |it, text| set(&mut it.address_pool, text.parse())),
    ("certificate-issuer", "", |it, text| set(&mut it.certificate_issuer, issuer(text).map(Some))),
    ("default-not-ready-toleration-seconds", "300", |it, text| {
        set(&mut it.default_not_ready_toleration_s, seconds(text))
    }),
    ("default-unreachable-toleration-seconds", "300", |it, text| {
        set(&mut it.default_unreachable_toleration_s, seconds(text))
    }),
    ("disable", "", |it, text| set(&mut it.disabled, disabled(text))),
    ("dns-hosts", "", |it, text| set(&mut it.dns_hosts, hosts(text))),
    ("dns-stub-domains", "", |it, text| set(&mut it.dns_stub_domains, stub_domains(text))),
    ("floating-ips", "", |it, text| set(&mut it.floating_ips, provider::floating_ips(text))),
    ("insecure-registries", "", |it, text| {
        set(&mut it.insecure_registries, registries::insecure(text))
    }),
    ("node-monitor-grace-period", "40s", |it, text| {
        set(&mut it.node_monitor_grace_period, grace_period(text))
    }),
    ("proxy-protocol-sources", "", |it, text| {
        set(&mut it.proxy_protocol_sources, provider::balancers(text))
    }),
    ("registry-ca-bundles", "", |it, text| {
        set(&mut it.registry_ca_bundles, registries::ca_bundles(text))
    }),
    ("registry-mirrors", "", |it, text| set(&mut it.registry_mirrors, registries::mirrors(text))),
    ("reserved-hosts", "", |it, text| set(&mut it.reserved_hosts, reserved_hosts(text))),
    ("service-account-issuer", "https://kubernetes.default.svc.cluster.local", |it, text| {
        set(&mut it.service_account_issuer, issuer_url(text).map(Some))
    }),
    ("service-account-jwks-uri", "", |it, text| {
        set(&mut it.service_account_jwks_uri, https_url(text).map(Some))
    }),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The addresses that nodes hold for LoadBalancer Services, Ingresses and Gateways.
    pub address_pool: AddressPool,
    /// The addresses that a provider routes to one machine. `address_pool` includes them.
    pub floating_ips: BTreeSet<IpAddr>,
    /// The load balancers that may name a connection's client in a PROXY protocol header.
    pub proxy_protocol_sources: Vec<IpNet>,
    /// Who signs certificates for Ingresses and Gateways whose TLS Secret is missing.
    pub certificate_issuer: Option<Issuer>,
    /// The contact of the ACME account.
    pub acme_email: Option<String>,
    /// Further authorities for the ACME server's own certificate, in PEM format.
    pub acme_ca_bundle: Option<String>,
    /// The namespaces that may use a host, which may begin with `*.`.
    pub reserved_hosts: BTreeMap<String, Vec<String>>,
    pub access_log: bool,
    /// The name servers of each domain. Names are in lower case and have no final dot.
    pub dns_stub_domains: BTreeMap<String, Vec<SocketAddr>>,
    /// The addresses of each name. Names are in lower case and have no final dot.
    pub dns_hosts: BTreeMap<String, Vec<IpAddr>>,
    /// The mirrors of each image registry, in the order in which they are tried.
    pub registry_mirrors: BTreeMap<String, Vec<RegistryUrl>>,
    /// Further authorities for the certificate of each registry or mirror, in PEM format.
    pub registry_ca_bundles: BTreeMap<String, String>,
    /// The hosts that are reached by plain HTTP, or by TLS with any certificate.
    pub insecure_registries: BTreeMap<String, RegistryUrl>,
    pub disabled: Disabled,
    /// How long a node may miss heartbeats before it is marked `Unknown`.
    pub node_monitor_grace_period: Duration,
    pub default_not_ready_toleration_s: i64,
    pub default_unreachable_toleration_s: i64,
    /// The `iss` claim of new ServiceAccount tokens.
    pub service_account_issuer: Option<String>,
    /// Where the discovery document says that the keys of those tokens are.
    pub service_account_jwks_uri: Option<String>,
}

/// The built-in components that are turned off, so that add-ons can take their place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Disabled {
    pub load_balancer: bool,
    /// The proxy, for both Ingresses and Gateways.
    pub ingress: bool,
    pub dns: bool,
    /// The interfaces, addresses and routes of pods.
    pub pod_network: bool,
    /// The rules for the addresses and node ports of Services.
    pub services: bool,
    pub network_policies: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Issuer {
    /// The URL of an ACME server's directory.
    Acme(String),
    /// An authority of the cluster's own.
    Local,
    /// Nobody, not even in a local cluster.
    Disabled,
}

/// The reason why a value is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unknown key: expected one of {}", keys().into_keys().collect::<Vec<_>>().join(", "))]
    UnknownKey,
    #[error("credentials belong in the Secret {NAMESPACE}/{0}")]
    Credentials(&'static str),
    #[error("invalid value {text:?}: expected {expected}")]
    Invalid { text: String, expected: &'static str },
    #[error("more than {0} entries")]
    TooMany(usize),
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            address_pool: AddressPool::default(),
            floating_ips: BTreeSet::new(),
            proxy_protocol_sources: Vec::new(),
            certificate_issuer: None,
            acme_email: None,
            acme_ca_bundle: None,
            reserved_hosts: BTreeMap::new(),
            access_log: false,
            dns_stub_domains: BTreeMap::new(),
            dns_hosts: BTreeMap::new(),
            registry_mirrors: BTreeMap::new(),
            registry_ca_bundles: BTreeMap::new(),
            insecure_registries: BTreeMap::new(),
            disabled: Disabled::default(),
            node_monitor_grace_period: Duration::from_secs(40),
            default_not_ready_toleration_s: 300,
            default_unreachable_toleration_s: 300,
            service_account_issuer: None,
            service_account_jwks_uri: None,
        }
    }
}

impl ClusterSettings {
    /// Reads the ConfigMap's `data`. A key that is empty or invalid keeps its default; the invalid
    /// ones are returned with their errors. The values of the replicas' keys are not checked.
    pub fn parse(data: &BTreeMap<String, String>) -> (Self, Vec<(&str, Error)>) {
        let mut settings = Self::default();
        let mut errors = Vec::new();
        for (key, text) in data {
            let text = trimmed(text);
            let parsed = match KEYS.iter().find(|(known, ..)| known == key) {
                Some(_) if text.is_empty() => Ok(()),
                Some((.., parse)) => parse(&mut settings, text),
                None if is_replica_key(key) => {
                    secret_key(key).map_or(Ok(()), |it| Err(Error::Credentials(it.secret)))
                }
                None => Err(Error::UnknownKey),
            };
            errors.extend(parsed.err().map(|error| (key.as_str(), error)));
        }
        settings.address_pool.extend(&settings.floating_ips);
        (settings, errors)
    }
}

/// All keys with their defaults. A default is empty if the key has no fixed one.
pub fn keys() -> BTreeMap<&'static str, &'static str> {
    KEYS.map(|(key, default, _)| (key, default)).into_iter().chain(REPLICA_KEYS).collect()
}

/// A value without a byte order mark and the space around it.
pub fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

fn set<T>(field: &mut T, parsed: Result<T, Error>) -> Result<(), Error> {
    parsed.map(|value| *field = value)
}

fn invalid(text: &str, expected: &'static str) -> Error {
    const MAX_SHOWN_CHARS: usize = 100;
    Error::Invalid { text: text.chars().take(MAX_SHOWN_CHARS).collect(), expected }
}

/// The lines that are not empty, without comments.
fn lines(text: &str) -> Result<impl Iterator<Item = &str>, Error> {
    if text.lines().count() > MAX_LINES {
        return Err(Error::TooMany(MAX_LINES));
    }
    let uncommented = text.lines().map(|line| line.split_once('#').map_or(line, |it| it.0).trim());
    Ok(uncommented.filter(|line| !line.is_empty()))
}

/// The items of a line, which commas or spaces separate.
fn items(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// The first item of each line, and the others, of which there is at least one.
fn table<'a>(text: &'a str, expected: &'static str) -> Result<Vec<(&'a str, Vec<&'a str>)>, Error> {
    let row = |line: &'a str| match items(line).collect::<Vec<_>>().split_first() {
        Some((first, others)) if !others.is_empty() => Ok((*first, others.to_vec())),
        _ => Err(invalid(line, expected)),
    };
    lines(text)?.map(row).collect()
}

fn boolean(text: &str) -> Result<bool, Error> {
    text.to_ascii_lowercase().parse().map_err(|_| invalid(text, "true or false"))
}

fn seconds(text: &str) -> Result<i64, Error> {
    text.parse::<u32>().map(i64::from).map_err(|_| invalid(text, "a number of seconds"))
}

fn grace_period(text: &str) -> Result<Duration, Error> {
    duration::parse(text)
        .ok()
        .filter(|period| (MIN_GRACE_PERIOD..=MAX_GRACE_PERIOD).contains(period))
        .ok_or_else(|| invalid(text, "a duration from 15s to 1h"))
}

fn https_url(text: &str) -> Result<String, Error> {
    const MAX_BYTES: usize = 2048;
    let is_url = text.strip_prefix("https://").is_some_and(|rest| {
        !rest.starts_with('/') && !rest.is_empty() && rest.bytes().all(|it| it.is_ascii_graphic())
    });
    if !is_url || text.len() > MAX_BYTES {
        return Err(invalid(text, "an https:// URL"));
    }
    Ok(text.to_owned())
}

/// OpenID discovery appends a path to the issuer.
fn issuer_url(text: &str) -> Result<String, Error> {
    if text.contains(['?', '#']) {
        return Err(invalid(text, "an https:// URL without a query or a fragment"));
    }
    https_url(text)
}

fn issuer(text: &str) -> Result<Issuer, Error> {
    match text {
        "none" => Ok(Issuer::Disabled),
        "local" => Ok(Issuer::Local),
        "letsencrypt" => Ok(Issuer::Acme(LETS_ENCRYPT.to_owned())),
        "letsencrypt-staging" => Ok(Issuer::Acme(LETS_ENCRYPT_STAGING.to_owned())),
        _ if https_url(text).is_ok() => Ok(Issuer::Acme(text.to_owned())),
        _ => Err(invalid(
            text,
            "letsencrypt, letsencrypt-staging, local, none, or the https:// URL of an ACME directory",
        )),
    }
}

fn email(text: &str) -> Result<String, Error> {
    let is_plain = text.bytes().all(|it| it.is_ascii_graphic() && !b",?:<>".contains(&it));
    match text.split_once('@') {
        Some((user, host)) if is_plain && !user.is_empty() && domain(host).is_ok() => {
            Ok(text.to_owned())
        }
        _ => Err(invalid(text, "one e-mail address")),
    }
}

fn ca_bundle(text: &str) -> Result<String, Error> {
    // The value is not quoted, because it may be a key that was pasted by mistake.
    if !text.contains("-----BEGIN CERTIFICATE-----") || text.contains("PRIVATE KEY-----") {
        return Err(invalid("...", "certificates in PEM format, without a key"));
    }
    Ok(text.to_owned())
}

fn disabled(text: &str) -> Result<Disabled, Error> {
    const COMPONENTS: &str =
        "load-balancer, ingress, dns, pod-network, services or network-policies";
    let mut disabled = Disabled::default();
    for item in lines(text)?.flat_map(items) {
        match item {
            "load-balancer" => disabled.load_balancer = true,
            "ingress" => disabled.ingress = true,
            "dns" => disabled.dns = true,
            "pod-network" => disabled.pod_network = true,
            "services" => disabled.services = true,
            "network-policies" => disabled.network_policies = true,
            _ => return Err(invalid(item, COMPONENTS)),
        }
    }
    Ok(disabled)
}

/// A DNS name in lower case, without its final dot.
fn domain(text: &str) -> Result<String, Error> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    // Host files and private zones have names with underscores, which Kubernetes' names lack.
    if !names::dns1123_subdomain(&name.replace('_', "x")).is_empty() {
        return Err(invalid(text, "a DNS name"));
    }
    Ok(name)
}

fn hosts(text: &str) -> Result<BTreeMap<String, Vec<IpAddr>>, Error> {
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    let mut seen = BTreeSet::new();
    for (address, names) in table(text, "an IP address and its names, as in /etc/hosts")? {
        let address: IpAddr = address.parse().map_err(|_| invalid(address, "an IP address"))?;
        for name in names {
            let name = domain(name)?;
            if seen.insert((name.clone(), address)) {
                hosts.entry(name).or_default().push(address);
            }
        }
    }
    Ok(hosts)
}

fn stub_domains(text: &str) -> Result<BTreeMap<String, Vec<SocketAddr>>, Error> {
    let mut domains = BTreeMap::<_, Vec<_>>::new();
    for (name, servers) in table(text, "a domain and the addresses of its name servers")? {
        let known = domains.entry(domain(name)?).or_default();
        for server in servers {
            let without_port = |_| server.parse().map(|ip| SocketAddr::new(ip, 53));
            let parsed = server.parse::<SocketAddr>().or_else(without_port);
            known.push(parsed.map_err(|_| invalid(server, "ADDRESS or ADDRESS:PORT"))?);
        }
        if known.len() > MAX_STUB_SERVERS {
            return Err(Error::TooMany(MAX_STUB_SERVERS));
        }
    }
    Ok(domains)
}

fn reserved_hosts(text: &str) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for (host, namespaces) in table(text, "a host and the namespaces that may use it")? {
        let host = match host.strip_prefix("*.") {
            Some(parent) => format!("*.{}", domain(parent)?),
            None => domain(host)?,
        };
        if let Some(name) = namespaces.iter().find(|it| !names::dns1123_label(it).is_empty()) {
            return Err(invalid(name, "the name of a namespace"));
        }
        hosts.entry(host).or_default().extend(namespaces.into_iter().map(str::to_owned));
    }
    Ok(hosts)
}
