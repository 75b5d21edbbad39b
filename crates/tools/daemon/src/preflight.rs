//! Preflight checks, which find addresses, networks and log filters that cannot work, before a
//! process starts with them.
//!
//! Some of these settings cannot be changed in a running cluster. If a data directory has been used
//! without ever passing the checks, the process therefore only logs the problems and starts anyway.
//! Once a config has passed the checks, any later problem is an error.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use ipnet::IpNet;
use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_base::endpoint::{check_endpoint, check_host, check_ip};
use kontiki_config::identity::IDENTITY;
use kontiki_config::{AgentConfig, GatewayConfig, JoinConfig, RuntimeKind, ServerConfig};
use kontiki_io::files;
use kontiki_telemetry as telemetry;

/// A marker in the data directory: a config has passed the checks, so any later problem is a new
/// mistake.
const CHECKED_MARKER: &str = "config-checked";
/// Prefix length of the IPv4 network that each node gets.
const NODE_PREFIX_BITS: u8 = 24;
/// The filter that replaces an invalid one.
const FALLBACK_FILTER: &str = "info";
/// Ranges in which neither pods nor Services can have addresses.
const RESERVED: [(&str, &str); 7] = [
    ("0.0.0.0/8", "reserved"),
    ("127.0.0.0/8", "loopback"),
    ("169.254.0.0/16", "link-local"),
    ("224.0.0.0/4", "multicast"),
    ("::/96", "reserved"),
    ("fe80::/10", "link-local"),
    ("ff00::/8", "multicast"),
];

/// The result of checking a config.
#[derive(Debug, Default)]
pub struct Findings {
    /// The errors. Each names the key and its value.
    problems: Vec<String>,
    /// Problems that never prevent a start.
    tolerated: Vec<String>,
    /// Valid settings that will probably not do what the user wants.
    warnings: Vec<String>,
    log_filter: String,
    /// `None` if the process stores nothing in its data directory.
    data_dir: Option<PathBuf>,
    /// The data directory has been used, and never with a config that passed.
    is_legacy: bool,
}

/// Checks the config of a replica, before defaults are filled in.
pub fn server(config: &ServerConfig) -> Findings {
    let mut findings = Findings::new(&config.data_dir, IDENTITY, &config.log);
    let n_before = findings.problems.len();
    findings.networks(config);
    if config.join.is_some() {
        // A joining replica must use the cluster's networks, even if those would not pass the
        // checks.
        findings.tolerated = findings.problems.split_off(n_before);
    }
    findings.advertised(config);
    findings.listen("listen", config.listen);
    findings.listen("peer-listen", config.peer_listen);
    if share_a_port(config.listen, config.peer_listen) {
        let value = config.peer_listen.to_string();
        findings.add("peer-listen", &value, "must use a different port than listen");
    }
    if config.advertise.is_empty()
        && config.listen.ip().is_unspecified()
        && kontiki_config::primary_address().is_loopback()
    {
        findings.warnings.push(
            "this machine has no default route, so its address cannot be detected. Pods and other \
             replicas may be unable to reach this replica. Set advertise and advertise-peer."
                .to_owned(),
        );
    }
    if let Some(backup) = config.backup.as_ref().filter(|it| it.recipients.is_empty()) {
        findings.warnings.push(format!(
            "backups are not encrypted, so whoever can read {} gets the cluster's private keys \
             and all Secrets. Create a key with age-keygen, and set backup.recipients to the \
             public key.",
            backup.to
        ));
    }
    if config.node_port_first == 0 {
        findings.add("node-port-first", "0", "must be at least 1");
    }
    findings.hosts(&config.hosts);
    findings.replicas(&[], config.join.as_ref());
    findings.initial_members(config);
    findings
}

/// Checks only the advertised addresses of a replica, whose networks are not known yet.
pub fn advertised(config: &ServerConfig) -> Result<()> {
    let mut findings = Findings::default();
    findings.advertised(config);
    findings.ensure_valid()
}

/// Checks the networks of a new local cluster, so that a mistake is found before the cluster's
/// files exist.
pub fn networks(cluster_cidr: &str, service_cidr: &str) -> Result<()> {
    let config = ServerConfig {
        cluster_cidr: cluster_cidr.to_owned(),
        service_cidr: service_cidr.to_owned(),
        ..ServerConfig::default()
    };
    let mut findings = Findings::default();
    findings.networks(&config);
    findings.ensure_valid()?;
    config.complete().map(drop)
}

/// Checks the config of a node. A cleanup is never refused.
pub fn agent(config: &AgentConfig, is_cleanup: bool) -> Findings {
    let mut findings = Findings::new(&config.data_dir, "pki/node.crt", &config.log);
    findings.replicas(&config.servers, config.join.as_ref());
    let ipv4 = config.node_address.map(IpAddr::from);
    let ipv6 = config.node_ipv6_address.map(IpAddr::from);
    for (key, address) in [("node-address", ipv4), ("node-ipv6-address", ipv6)] {
        if let Some(address) = address {
            findings.check(key, &address.to_string(), check_ip(address));
        }
    }
    for address in &config.node_external_addresses {
        findings.check("node-external-addresses", &address.to_string(), check_ip(*address));
    }
    findings.runtime(config);
    if let Some(name) = &config.node_interface {
        findings.check("node-interface", name, check_interface(name));
        if config.node_address.is_some() {
            findings.add("node-interface", name, "cannot be combined with node-address");
        }
    }
    if config.ingress_http_port != 0 && config.ingress_http_port == config.ingress_https_port {
        let value = config.ingress_https_port.to_string();
        findings.add("ingress-https-port", &value, "must differ from ingress-http-port");
    }
    if !is_cleanup
        && let Some(path) = config.resolv_conf.as_deref()
        && let Err(error) = kontiki_network::resolv_conf::ResolvConf::read(path)
    {
        let value = path.display().to_string();
        findings.add("resolv-conf", &value, &error.cause.to_string());
    }
    if is_cleanup || config.hollow > 0 {
        findings.data_dir = None;
        findings.is_legacy = is_cleanup;
    }
    findings
}

/// Checks the config of a gateway, before defaults are filled in.
pub fn gateway(config: &GatewayConfig) -> Findings {
    let mut findings = Findings::new(&config.data_dir, "pki/gateway.crt", &config.log);
    findings.replicas(&config.servers, config.join.as_ref());
    findings.listen("listen", config.listen);
    findings.hosts(&config.hosts);
    findings
}

/// The kernel's rules for the name of an interface.
fn check_interface(name: &str) -> Result<(), &'static str> {
    let is_forbidden = |it: char| it.is_whitespace() || it == '/' || it == ':';
    if (1..nix::libc::IFNAMSIZ).contains(&name.len()) && !name.contains(is_forbidden) {
        return Ok(());
    }
    Err("must be the name of one interface, such as eth0")
}

fn share_a_port(a: SocketAddr, b: SocketAddr) -> bool {
    let is_any = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() != 0 && a.port() == b.port() && (is_any || a.ip() == b.ip())
}

impl Findings {
    /// `usage_marker` is a file that the first successful start creates in the data directory.
    fn new(data_dir: &Path, usage_marker: &str, log: &str) -> Self {
        let mut findings = Self {
            data_dir: Some(data_dir.to_owned()),
            is_legacy: data_dir.join(usage_marker).exists()
                && !data_dir.join(CHECKED_MARKER).exists(),
            ..Self::default()
        };
        let (key, filter) = telemetry::filter(log);
        findings.log_filter = match telemetry::check_filter(&filter) {
            Ok(()) => filter,
            Err(reason) => {
                findings.add(key, &filter, &reason);
                FALLBACK_FILTER.to_owned()
            }
        };
        findings
    }

    /// Fails if there are problems.
    pub fn ensure_valid(&self) -> Result<()> {
        ensure!(self.problems.is_empty(), "{}", self.problems.join("; "));
        Ok(())
    }

    /// Fails if the config is invalid. Otherwise starts logging, and logs the tolerated problems.
    pub fn start(self, service: &'static str) -> Result<()> {
        if !self.is_legacy {
            self.ensure_valid()?;
        }
        let host = kontiki_config::host_name();
        let writer = || kontiki_io::output::LogWriter;
        telemetry::start(service, &host, &self.log_filter, writer)?;
        let is_clean = self.problems.is_empty() && self.tolerated.is_empty();
        for problem in self.problems.iter().chain(&self.tolerated) {
            tracing::error!(
                "{problem}. Starting anyway, because the cluster may have run with this value \
                 before."
            );
        }
        for warning in &self.warnings {
            tracing::warn!("{warning}");
        }
        if let Some(dir) = self.data_dir
            && is_clean
            && !dir.join(CHECKED_MARKER).exists()
        {
            // If the directory is not writable, startup fails shortly with a better message.
            let _ = files::create_private_dir(&dir)
                .and_then(|()| files::write_private(&dir.join(CHECKED_MARKER), b""));
        }
        Ok(())
    }

    fn add(&mut self, key: &str, value: &str, reason: &str) {
        self.problems.push(format!("invalid {key} {value:?}: {reason}"));
    }

    fn check(&mut self, key: &str, value: &str, result: Result<(), &str>) {
        if let Err(reason) = result {
            self.add(key, value, reason);
        }
    }

    fn advertised(&mut self, config: &ServerConfig) {
        for (key, endpoint) in
            [("advertise", &config.advertise), ("advertise-peer", &config.advertise_peer)]
        {
            if !endpoint.is_empty() {
                self.check(key, endpoint, check_endpoint(endpoint));
            }
        }
        if !config.advertise.is_empty() && config.advertise == config.advertise_peer {
            self.add("advertise-peer", &config.advertise_peer, "must differ from advertise");
        }
    }

    fn runtime(&mut self, config: &AgentConfig) {
        if let Some(runtime) = &config.runtime {
            self.check("runtime", runtime, runtime.parse::<RuntimeKind>().map(drop));
        }
        let Some(driver) = &config.cgroup_driver else {
            return;
        };
        if !matches!(driver.as_str(), "cgroupfs" | "systemd") {
            self.add("cgroup-driver", driver, "must be cgroupfs or systemd");
        } else if config.runtime_kind().is_ok_and(|kind| kind == RuntimeKind::Docker) {
            self.warnings
                .push("cgroup-driver has no effect, because Docker chooses the driver".to_owned());
        }
    }

    fn listen(&mut self, key: &str, address: SocketAddr) {
        if !address.ip().is_unspecified() {
            self.check(key, &address.to_string(), check_ip(address.ip()));
        }
    }

    fn hosts(&mut self, hosts: &[String]) {
        for host in hosts {
            let name = host.strip_prefix("*.").unwrap_or(host);
            self.check("hosts", host, check_host(name));
        }
    }

    fn replicas(&mut self, servers: &[String], join: Option<&JoinConfig>) {
        for server in servers {
            self.check("servers", server, check_endpoint(server));
        }
        if let Some(JoinConfig { endpoint, .. }) = join {
            self.check("join.endpoint", endpoint, check_endpoint(endpoint));
        }
    }

    fn initial_members(&mut self, config: &ServerConfig) {
        let mut ids = BTreeSet::new();
        let mut peers = BTreeSet::new();
        for member in &config.initial_members {
            let peer = &member.peer_endpoint;
            let api = &member.api_endpoint;
            self.check("initial-members.peer-endpoint", peer, check_endpoint(peer));
            self.check("initial-members.api-endpoint", api, check_endpoint(api));
            if member.id == 0 || !ids.insert(member.id) {
                let reason = "must be unique and at least 1";
                self.add("initial-members.id", &member.id.to_string(), reason);
            }
            if !peers.insert(peer) {
                self.add("initial-members.peer-endpoint", peer, "must be unique");
            }
        }
    }

    fn networks(&mut self, config: &ServerConfig) {
        let own_addresses: Vec<IpAddr> = [&config.advertise, &config.advertise_peer]
            .into_iter()
            .filter_map(|endpoint| endpoint.parse().ok())
            .chain([config.listen, config.peer_listen])
            .map(|address: SocketAddr| address.ip())
            .filter(|ip| !ip.is_unspecified())
            .collect();
        let pods = self.network("cluster-cidr", &config.cluster_cidr, &own_addresses);
        let services = self.network("service-cidr", &config.service_cidr, &own_addresses);
        if pods.first().is_some_and(|it| it.prefix_len() > NODE_PREFIX_BITS) {
            let reason = format!("too small for one node, which needs a /{NODE_PREFIX_BITS}");
            self.add("cluster-cidr", &config.cluster_cidr, &reason);
        }
        if pods.iter().zip(&services).any(|(a, b)| overlaps(a, b)) {
            let reason = format!("overlaps service-cidr {:?}", config.service_cidr);
            self.add("cluster-cidr", &config.cluster_cidr, &reason);
        }
    }

    /// Checks one key by itself, and returns its networks: IPv4, then IPv6 if there is one.
    fn network(&mut self, key: &str, value: &str, own_addresses: &[IpAddr]) -> Vec<IpNet> {
        let networks: Vec<IpNet> = match value.parse::<ClusterNetwork>() {
            Ok(network) => network.networks().collect(),
            Err(error) => {
                self.add(key, value, &error.to_string());
                return Vec::new();
            }
        };
        for network in &networks {
            if let Some(reason) = network_problem(network, own_addresses) {
                self.add(key, value, &reason);
            }
        }
        networks
    }
}

fn overlaps(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

fn network_problem(network: &IpNet, own_addresses: &[IpAddr]) -> Option<String> {
    let trunc = network.trunc();
    if trunc != *network {
        return Some(format!("has host bits set; the network is {trunc}"));
    }
    for (range, name) in RESERVED {
        let reserved = range.parse().expect("reserved ranges are valid CIDRs");
        if overlaps(network, &reserved) {
            return Some(format!("overlaps the {name} range {range}"));
        }
    }
    let own = own_addresses.iter().find(|ip| network.contains(*ip))?;
    Some(format!("contains this replica's own address {own}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(findings: Findings) -> String {
        findings.problems.join("; ")
    }

    fn check_server(text: &str) -> Findings {
        server(&toml::from_str(text).unwrap())
    }

    #[test]
    fn unusable_server_settings_are_reported_by_key() {
        for (key, value, reason) in [
            ("advertise-peer", "10.0.0.1", "port"),
            ("advertise-peer", "0.0.0.0:6444", "wildcard"),
            ("advertise", "https://10.0.0.1:6443", "scheme"),
            ("listen", "224.0.0.1:6443", "multicast"),
            ("peer-listen", "10.0.0.1:6443", "a different port"),
            ("cluster-cidr", "10.96.0.0/16", "overlaps service-cidr"),
            ("cluster-cidr", "10.0.0.0/8", "overlaps service-cidr"),
            ("cluster-cidr", "10.244.0.0/25", "too small"),
            ("cluster-cidr", "10.244.1.0/16", "10.244.0.0/16"),
            ("cluster-cidr", "10.244.0.0", "not an IPv4 network"),
            ("cluster-cidr", "10.244.0.0/16,fd00::1/56", "fd00::/56"),
            ("service-cidr", "127.0.0.0/16", "loopback"),
            ("service-cidr", "10.96.0.0/16,ff02::/112", "multicast"),
            ("log", "verbose", "level"),
        ] {
            let found = problems(check_server(&format!("{key} = {value:?}")));
            let has_prefix = found.starts_with(&format!("invalid {key} {value:?}: "));
            assert!(has_prefix && found.contains(reason), "{key}: {found}");
        }
        for (text, reason) in [
            ("advertise = '10.244.0.5:6443'", "own address 10.244.0.5"),
            ("hosts = ['api.example.com:6443']", "invalid hosts"),
            ("[join]\nendpoint = '10.0.0.1'", "invalid join.endpoint"),
            (
                "cluster-cidr = '10.244.0.0/16,fd00::/56'\nservice-cidr = '10.96.0.0/16,fd00::/112'",
                "overlaps service-cidr",
            ),
        ] {
            let found = problems(check_server(text));
            assert!(found.contains(reason), "{text}: {found}");
        }
    }

    #[test]
    fn unusable_agent_and_gateway_settings_are_reported_by_key() {
        let config = toml::from_str("servers = ['a']\nnode-address = '0.0.0.0'").unwrap();
        let found = problems(agent(&config, false));
        assert!(found.contains("servers"), "{found}");
        assert!(found.contains("node-address"), "{found}");
        for text in
            ["node-interface = 'eth0 eth1'", "node-interface = 'eth0'\nnode-address = '192.0.2.1'"]
        {
            let found = problems(agent(&toml::from_str(text).unwrap(), false));
            assert!(found.starts_with("invalid node-interface"), "{found}");
        }
        for (key, value) in [
            ("runtime", "'containerd'"),
            ("cgroup-driver", "'none'"),
            ("node-external-addresses", "['0.0.0.0']"),
        ] {
            let config = toml::from_str(&format!("{key} = {value}")).unwrap();
            let found = problems(agent(&config, false));
            assert!(found.starts_with(&format!("invalid {key} ")), "{found}");
        }
        let config = toml::from_str("servers = ['https://a:1']\nhosts = ['a b']").unwrap();
        let found = problems(gateway(&config));
        assert!(found.contains("servers"), "{found}");
        assert!(found.contains("hosts"), "{found}");
    }

    #[test]
    fn shipped_configs_pass_also_with_a_byte_order_mark_and_crlf() {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../cluster-configs");
        let dir = tempfile::tempdir().unwrap();
        for name in ["single", "three-server", "five-server", "agent", "gateway"] {
            let text = files::read(&shipped.join(format!("{name}.toml"))).unwrap();
            let path = dir.path().join(name);
            std::fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
            let findings = match name {
                "agent" => agent(&kontiki_config::load(&path).unwrap(), false),
                "gateway" => gateway(&kontiki_config::load(&path).unwrap()),
                _ => server(&kontiki_config::load(&path).unwrap()),
            };
            assert_eq!(problems(findings), "", "{name}");
        }
    }

    #[test]
    fn network_problems_are_tolerated_when_joining() {
        let findings = check_server("cluster-cidr = '10.244.1.0/16'\n[join]\nendpoint = 'a:1'");
        assert_eq!((findings.problems.len(), findings.tolerated.len()), (0, 1));
    }
}
