//! Configuration files: TOML with kebab-case keys. Unknown keys are errors, and command-line flags of the same name take
//! precedence.

pub mod checks;
mod gateway;
mod scheduling;
mod shared_address;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
pub use gateway::GatewayConfig;
use kontiki_runtime::docker::DEFAULT_HOST;
use kontiki_state::resource_set::Resources;
pub use scheduling::ProfileConfig;
use serde::{Deserialize, Serialize};

pub use crate::backup::{BackupConfig, S3Config};
use crate::files;

/// One replica of the control plane.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct ServerConfig {
    /// Name of the replica, unique in the cluster.
    pub name: String,
    /// Raft id; 0 lets a joining replica get one.
    pub replica_id: u64,
    /// Where log, state and keys are kept.
    pub data_dir: PathBuf,
    /// REST, public gRPC and agents.
    pub listen: SocketAddr,
    /// A second address for the API, which all replicas of this machine share (`SO_REUSEPORT`): the kernel distributes
    /// connections among those that run.
    pub shared_listen: Option<SocketAddr>,
    /// Another shared address for the pods of this machine, which cannot reach the other addresses if those are loopback ones.
    /// If it is set, it is the endpoint of `default/kubernetes`.
    pub pod_listen: Option<SocketAddr>,
    /// Peers.
    pub peer_listen: SocketAddr,
    /// `host:port` under which clients and agents reach this replica; `listen` when empty.
    pub advertise: String,
    /// `host:port` under which peers reach this replica; `peer-listen` when empty.
    pub advertise_peer: String,
    /// An unused address on the replicas' link, which one serving replica holds. It applies to all replicas.
    pub virtual_ip: Option<Ipv4Addr>,
    /// `host` or `host:port` that leads to all replicas, for kubeconfigs and certificates. It applies to all replicas.
    pub control_plane_endpoint: Option<String>,
    /// Further names and addresses for the server certificate.
    pub hosts: Vec<String>,
    /// Identity of the cluster; made at the first start when empty.
    pub cluster_id: String,
    /// All first members, the same list on each; empty: this replica alone.
    pub initial_members: Vec<MemberConfig>,
    /// Join an existing cluster instead of making one.
    pub join: Option<JoinConfig>,
    /// Network of pods. With an IPv6 network after a comma, here and below, pods and Services can have both.
    pub cluster_cidr: String,
    /// Network of services.
    pub service_cidr: String,
    /// First port of NodePort services.
    pub node_port_first: u16,
    /// Last port of NodePort services.
    pub node_port_last: u16,
    /// Whether webhooks and aggregated API servers may have loopback addresses of this machine. If so, anyone who can configure
    /// a webhook can connect to all local services.
    pub allow_loopback_extensions: bool,
    /// Bearer tokens: CSV of token,user,uid,"group,group".
    pub token_auth_file: Option<PathBuf>,
    /// OIDC providers: an `AuthenticationConfiguration` of `apiserver.config.k8s.io` in YAML.
    pub authentication_config: Option<PathBuf>,
    /// Services may name addresses of their own in `spec.externalIPs`, and so take over others' traffic.
    pub allow_service_external_ips: bool,
    /// Resources whose objects are encrypted on this replica's disk, like `secrets`, `widgets.example.com`, `*.apps`, `*.*`;
    /// empty for none.
    pub encryption_resources: Vec<String>,
    /// Where the keys are that they are sealed with; `pki/encryption.keys` in the data directory when empty.
    pub encryption_keyring_file: Option<PathBuf>,
    /// What the audit log records: an `audit.k8s.io/v1` Policy in YAML. No log without it.
    pub audit_policy_file: Option<PathBuf>,
    /// Where the audit log is written, a JSON object a line.
    pub audit_log_file: Option<PathBuf>,
    /// The size in megabytes at which the audit log is rotated; 0 for never.
    pub audit_log_max_size: u64,
    /// Renamed audit logs that are kept; 0 for all.
    pub audit_log_max_backup: usize,
    /// Days that renamed audit logs are kept; 0 for ever.
    pub audit_log_max_age: u64,
    /// Log filter, as `info` or `kontiki=debug`.
    pub log: String,
    /// Scheduled snapshots; none without this table.
    pub backup: Option<BackupConfig>,
    /// Profiles of the scheduler besides the default; last, for TOML has tables last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scheduler_profiles: Vec<ProfileConfig>,
}

/// A first member.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberConfig {
    /// Raft id.
    pub id: u64,
    /// Name.
    pub name: String,
    /// `host:port` of its peer port.
    pub peer_endpoint: String,
    /// `host:port` of its API.
    pub api_endpoint: String,
}

/// How to join a cluster.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct JoinConfig {
    /// `host:port` of any replica's API.
    pub endpoint: String,
    /// The join token.
    #[serde(default)]
    pub token: String,
    /// A file that holds the join token.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
}

/// One node.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct AgentConfig {
    /// Name of the node; the host name when empty.
    pub node_name: String,
    /// `host:port` of replicas' APIs; others are learned.
    pub servers: Vec<String>,
    /// Where keys and pods' files are kept.
    pub data_dir: PathBuf,
    /// Docker Engine's socket.
    pub docker_host: String,
    /// Address of this node for other nodes; found out when empty.
    pub node_address: Option<Ipv4Addr>,
    /// Its address in IPv6, for clusters that have both; found out when empty.
    pub node_ipv6_address: Option<Ipv6Addr>,
    /// Labels of the node, `key=value`.
    pub labels: Vec<String>,
    /// Join with a token instead of a ready certificate.
    pub join: Option<JoinConfig>,
    /// What of the machine is not for pods: `cpu`, `memory`, `ephemeral-storage` (kubelet's `systemReserved`).
    pub system_reserved: BTreeMap<String, String>,
    /// When pods are ended because the machine runs short: `memory.available` and `nodefs.available`, as an amount or in
    /// percent (kubelet's `evictionHard`).
    pub eviction_hard: BTreeMap<String, String>,
    /// Kernel settings that pods may change in addition to the safe ones. A `*` at the end matches any suffix.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// What pods get to end when systemd halts the machine, in seconds; 0 leaves them to the engine. The agent's unit has to
    /// end before the engine's (`After=docker.service`).
    pub shutdown_grace_period: u64,
    /// Folder of manifests of pods that run whatever the control plane does; `static-pods` in the data directory when empty.
    pub static_pod_path: Option<PathBuf>,
    /// Folder with the configuration of CNI plugins that connect pods, in place of our own bridge and routes; none when empty.
    pub cni_config_dir: Option<PathBuf>,
    /// Where the plugins are.
    pub cni_bin_dir: PathBuf,
    /// Whether NodePorts, and the ports of Services of type LoadBalancer, are also open at 127.0.0.1, for TCP. If so, anyone who
    /// can create Services can take ports there that no program uses.
    pub localhost_ports: bool,
    /// Port of this node for HTTP requests of Ingresses and Gateways, which call it 80. It is open only while there is
    /// something to serve. With a 0 here or in the next this node serves neither.
    pub ingress_http_port: u16,
    /// The same for HTTPS, which they call 443.
    pub ingress_https_port: u16,
    /// Run this many simulated nodes instead of a real one.
    pub hollow: u32,
    /// How many milliseconds a simulated container takes to start or stop, on average; 125 when absent.
    pub hollow_start_ms: Option<u64>,
    /// Log filter.
    pub log: String,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            replica_id: 0,
            data_dir: PathBuf::from("/var/lib/kontiki/server"),
            listen: SocketAddr::from(([0, 0, 0, 0], 6443)),
            shared_listen: None,
            pod_listen: None,
            peer_listen: SocketAddr::from(([0, 0, 0, 0], 6444)),
            advertise: String::new(),
            advertise_peer: String::new(),
            virtual_ip: None,
            control_plane_endpoint: None,
            hosts: Vec::new(),
            cluster_id: String::new(),
            initial_members: Vec::new(),
            join: None,
            cluster_cidr: "10.244.0.0/16".into(),
            service_cidr: "10.96.0.0/16".into(),
            node_port_first: 30000,
            node_port_last: 32767,
            allow_loopback_extensions: false,
            token_auth_file: None,
            authentication_config: None,
            allow_service_external_ips: false,
            encryption_resources: vec!["secrets".into()],
            encryption_keyring_file: None,
            audit_policy_file: None,
            audit_log_file: None,
            audit_log_max_size: 100,
            audit_log_max_backup: 10,
            audit_log_max_age: 30,
            log: "info".into(),
            backup: None,
            scheduler_profiles: Vec::new(),
        }
    }
}

impl Default for AgentConfig {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            servers: Vec::new(),
            data_dir: PathBuf::from("/var/lib/kontiki/agent"),
            docker_host: DEFAULT_HOST.into(),
            node_address: None,
            node_ipv6_address: None,
            labels: Vec::new(),
            join: None,
            system_reserved: BTreeMap::new(),
            eviction_hard: BTreeMap::new(),
            allowed_unsafe_sysctls: Vec::new(),
            shutdown_grace_period: 30,
            static_pod_path: None,
            cni_config_dir: None,
            cni_bin_dir: PathBuf::from("/opt/cni/bin"),
            localhost_ports: false,
            ingress_http_port: 80,
            ingress_https_port: 443,
            hollow: 0,
            hollow_start_ms: None,
            log: "info".into(),
        }
    }
}

impl JoinConfig {
    /// The token, from the config or its file.
    pub fn token(&self) -> Result<String> {
        match (&self.token_file, self.token.is_empty()) {
            (Some(file), true) => Ok(files::read(file)?.trim().to_owned()),
            (None, false) => Ok(self.token.clone()),
            _ => bail!("joining needs a token: --token-file, or token-file in [join]"),
        }
    }
}

/// Reads a config file.
pub fn load<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<T> {
    toml::from_str(&files::read(path)?)
        .map_err(|error| anyhow::anyhow!(one_line(&error.to_string())))
        .with_context(|| format!("cannot use {}", path.display()))
}

/// Writes a config file.
pub fn save<T: Serialize>(path: &Path, config: &T) -> Result<()> {
    files::write_private(path, toml::to_string(config)?.as_bytes())
}

/// TOML's errors draw the line; commands print one line.
fn one_line(text: &str) -> String {
    let mut lines = text.lines();
    let place = lines.next().unwrap_or_default();
    let reason = lines
        .filter(|line| !line.contains('|'))
        .collect::<Vec<_>>()
        .join(" ");
    if reason.is_empty() {
        place.to_owned()
    } else {
        format!("{place}: {}", reason.trim())
    }
}

/// An address and the bits of its network.
type Network<A> = (A, u8);

/// Reads `address/bits` of an IPv4 network, and of an IPv6 network after a comma.
pub fn parse_cidrs(text: &str) -> Result<(Network<Ipv4Addr>, Option<Network<Ipv6Addr>>)> {
    let (first, second) = match text.split_once(',') {
        Some((first, second)) => (first, Some(second)),
        None => (text, None),
    };
    let first = match network(first) {
        Some((address, bits)) if (8..=28).contains(&bits) => (address, bits),
        _ => bail!("`{first}` is not an IPv4 network such as 10.96.0.0/16 (8 to 28 bits)"),
    };
    let second = second.map(|text| match network(text) {
        Some((address, bits)) if (40..=120).contains(&bits) => Ok((address, bits)),
        _ => bail!("`{text}` is not an IPv6 network such as fd00:10:96::/112 (40 to 120 bits)"),
    });
    Ok((first, second.transpose()?))
}

fn network<A: std::str::FromStr>(text: &str) -> Option<Network<A>> {
    let (address, bits) = text.trim().split_once('/')?;
    Some((address.parse().ok()?, bits.parse().ok()?))
}

impl ServerConfig {
    /// Fills what follows from other settings and checks the rest.
    pub fn complete(mut self) -> Result<Self> {
        if self.name.is_empty() {
            self.name = host_name();
        }
        if self.advertise.is_empty() {
            self.advertise = reachable(self.listen);
        }
        if self.advertise_peer.is_empty() {
            self.advertise_peer = reachable(self.peer_listen);
        }
        let (_, pods) = parse_cidrs(&self.cluster_cidr)?;
        let (_, services) = parse_cidrs(&self.service_cidr)?;
        if pods.is_some() != services.is_some() {
            bail!("cluster-cidr and service-cidr name an IPv6 network both, or none of them");
        }
        if pods.is_some_and(|(_, bits)| bits > 64) {
            bail!(
                "the IPv6 network in cluster-cidr has no more than 64 bits: each node gets so many"
            );
        }
        self.complete_shared_address()?;
        self.sealed_resources()?;
        if self.node_port_first > self.node_port_last {
            bail!("node-port-first is above node-port-last");
        }
        if self.join.is_some() && (self.replica_id != 0 || !self.initial_members.is_empty()) {
            bail!(
                "[join] excludes replica-id and initial-members: the cluster gives the new replica an id"
            );
        }
        if !self.initial_members.is_empty()
            && !self
                .initial_members
                .iter()
                .any(|member| member.id == self.replica_id)
        {
            bail!(
                "initial-members does not name replica-id {}",
                self.replica_id
            );
        }
        Ok(self)
    }

    /// The resources that are encrypted on disk. Names without a group must be known resources of the core group.
    pub fn sealed_resources(&self) -> Result<Resources> {
        let unknown = self.encryption_resources.iter().find(|name| {
            let core = !name.contains(['.', '*']);
            core && kontiki_kinds::by_resource(name).is_none()
        });
        if let Some(name) = unknown {
            bail!(
                "encryption-resources: {name:?} is no resource of the core group; \
                 write others with their group, as deployments.apps"
            );
        }
        Resources::parse(&self.encryption_resources)
            .map_err(|why| anyhow::anyhow!("encryption-resources: {why}"))
    }

    /// What all replicas of a cluster have to agree on, under its names in config files.
    pub fn shared(&self) -> BTreeMap<String, String> {
        let settings = [
            ("cluster-cidr", self.cluster_cidr.clone()),
            ("service-cidr", self.service_cidr.clone()),
            ("node-port-first", self.node_port_first.to_string()),
            ("node-port-last", self.node_port_last.to_string()),
        ];
        settings
            .map(|(name, value)| (name.to_owned(), value))
            .into()
    }

    /// Address of `default/kubernetes`: the first of the service network.
    pub fn kubernetes_service_ip(&self) -> String {
        self.service_ip(1)
    }

    /// Address of the cluster's DNS: the tenth, as everywhere.
    pub fn dns_service_ip(&self) -> String {
        self.service_ip(10)
    }

    fn service_ip(&self, nth: u32) -> String {
        let network = parse_cidrs(&self.service_cidr).map_or(0, |((ip, _), _)| u32::from(ip));
        Ipv4Addr::from(network + nth).to_string()
    }

    /// Names and addresses that the server certificate carries.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = self.hosts.clone();
        hosts.push(host_name());
        hosts.push(self.kubernetes_service_ip());
        let addresses = [Some(self.listen), self.shared_listen, self.pod_listen];
        hosts.extend(
            addresses
                .into_iter()
                .flatten()
                .filter(|address| !address.ip().is_unspecified())
                .map(|address| address.ip().to_string()),
        );
        if let Some((host, _)) = self.advertise.rsplit_once(':') {
            hosts.push(host.trim_matches(['[', ']']).to_owned());
        }
        hosts.sort();
        hosts.dedup();
        hosts
    }
}

/// `host:port` for an address that one listens on; the machine's own address for "any".
fn reachable(address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        format!("{}:{}", primary_address(), address.port())
    } else {
        address.to_string()
    }
}

/// The address from which this machine reaches others; loopback when it has no route.
pub fn primary_address() -> Ipv4Addr {
    // Connecting a datagram socket sends nothing: it asks the kernel which source address a route would use.
    let probe = || -> std::io::Result<std::net::IpAddr> {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0")?;
        socket.connect("192.0.2.1:9")?;
        Ok(socket.local_addr()?.ip())
    };
    match probe() {
        Ok(std::net::IpAddr::V4(address)) if !address.is_unspecified() => address,
        _ => Ipv4Addr::LOCALHOST,
    }
}

/// The machine's name, in lower case as node names are.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim().to_lowercase();
    if name.is_empty() {
        "localhost".into()
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("server.toml");
        std::fs::write(&path, "name = \"a\"\nlisten-adress = \"1.2.3.4:1\"\n").unwrap();
        let error = format!("{:#}", load::<ServerConfig>(&path).unwrap_err());
        assert!(
            error.contains("listen-adress") && !error.contains('\n'),
            "{error}"
        );
    }

    #[test]
    fn every_shipped_config_loads() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../cluster-configs");
        let mut n_files = 0;
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "toml") {
                continue;
            }
            n_files += 1;
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if name.starts_with("agent") {
                load::<AgentConfig>(&path).unwrap();
            } else if name.starts_with("gateway") {
                load::<GatewayConfig>(&path).unwrap().complete().unwrap();
            } else {
                load::<ServerConfig>(&path).unwrap().complete().unwrap();
            }
        }
        assert!(n_files >= 5, "only {n_files} files in cluster-configs");
    }

    #[test]
    fn contradictions_are_refused() {
        let member = MemberConfig {
            id: 2,
            name: "b".into(),
            peer_endpoint: "h:1".into(),
            api_endpoint: "h:2".into(),
        };
        let config = ServerConfig {
            replica_id: 1,
            initial_members: vec![member],
            ..Default::default()
        };
        assert!(config.complete().is_err());
        for wrong in ["Secrets", "secret", "deployments", "a..b"] {
            let config = ServerConfig {
                encryption_resources: vec!["secrets".into(), wrong.into()],
                ..Default::default()
            };
            let error = config.complete().unwrap_err().to_string();
            assert!(error.contains(&format!("{wrong:?}")), "{error}");
        }
        for (pods, services, is_good) in [
            ("10.244.0.0/16", "10.96.0.0", false),
            ("10.244.0.0/16,fd00::/56", "10.96.0.0/16,fd01::/112", true),
            ("10.244.0.0/16,fd00::/56", "10.96.0.0/16", false),
            ("10.244.0.0/16,fd00::/72", "10.96.0.0/16,fd01::/112", false),
            ("fd00::/56", "fd01::/112", false),
        ] {
            let config = ServerConfig {
                cluster_cidr: pods.into(),
                service_cidr: services.into(),
                ..Default::default()
            };
            assert_eq!(config.complete().is_ok(), is_good, "{pods} {services}");
        }
    }
}
