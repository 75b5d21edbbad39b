//! The configuration files of servers, agents and gateways: TOML with kebab-case keys. Unknown keys
//! are errors, and command-line flags of the same name take precedence.
//! `docs/reference/configuration.md` describes the keys.

mod agent;
mod backup;
mod brief;
mod duration;
mod file;
mod gateway;
pub mod identity;
mod inherited;
mod local_cluster;
pub mod memory;
mod runtime;
mod scheduling;
mod shared_address;
mod watch_history;
mod watch_limit;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
pub use gateway::GatewayConfig;
use kontiki_apimachinery::cluster_network::ClusterNetwork;
use kontiki_base::resource_pattern::ResourcePattern;
use kontiki_base::resources::CORE_RESOURCES;
use kontiki_io::files;
pub use scheduling::ProfileConfig;
use serde::{Deserialize, Serialize};

pub use self::agent::{AgentConfig, ImageGc};
pub use self::backup::{BackupConfig, S3Config, VolumeBackupConfig};
pub use self::brief::{without_defaults, without_defaults_except};
pub use self::duration::parse_duration;
pub use self::file::{load, parse, save};
pub use self::inherited::{INHERITED, InheritedSettings, is_growth};
pub use self::local_cluster::LOCAL_CLUSTER_LABEL;
pub use self::runtime::RuntimeKind;

/// The directory of a replica's Raft log and state, below its data directory.
pub const STORE: &str = "store";
/// The directory of keys and certificates, below the data directory.
pub const PKI: &str = "pki";
/// The administrator's kubeconfig, below a replica's data directory.
pub const KUBECONFIG: &str = "kubeconfig";

/// The configuration of `kontiki server`, one replica of the control plane.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct ServerConfig {
    /// Name of the replica, unique in the cluster.
    pub name: String,
    /// Raft id; 0 for a joining replica, which is assigned one.
    pub replica_id: u64,
    /// Directory for the Raft log, the state and the keys.
    pub data_dir: PathBuf,
    /// The address for REST, gRPC and agents.
    pub listen: SocketAddr,
    /// A second address for the API, which all replicas on this machine share (`SO_REUSEPORT`). The
    /// kernel distributes connections among the running replicas.
    pub shared_listen: Option<SocketAddr>,
    /// A shared address for the pods on this machine. Pods need it if the other addresses are
    /// loopback addresses, which they cannot reach. If set, it is the endpoint of the Service
    /// `default/kubernetes`.
    pub pod_listen: Option<SocketAddr>,
    /// The address of a relay through which pods reach the API, for setups without a route between
    /// the pods and this machine. If set, it is the endpoint of the Service `default/kubernetes`,
    /// and webhooks and aggregated API servers are called through the nodes that they run on.
    pub pod_relay: Option<SocketAddr>,
    /// The address for Raft traffic from other replicas.
    pub peer_listen: SocketAddr,
    /// `host:port` at which clients and agents reach this replica; defaults to `listen`.
    pub advertise: String,
    /// `host:port` at which other replicas reach this one; defaults to `peer-listen`.
    pub advertise_peer: String,
    /// An unused address in the replicas' subnet, which is always held by one serving replica. It
    /// applies to all replicas.
    pub virtual_ip: Option<Ipv4Addr>,
    /// `host` or `host:port` in front of all replicas, for kubeconfigs and certificates. It applies
    /// to all replicas.
    pub control_plane_endpoint: Option<String>,
    /// Additional host names and addresses for the server certificate.
    pub hosts: Vec<String>,
    /// The cluster's id. If empty, it is generated at the first start.
    pub cluster_id: String,
    /// The founding members. Every founding member needs the same list. If the list is empty, this
    /// replica founds the cluster alone.
    pub initial_members: Vec<MemberConfig>,
    /// Join an existing cluster instead of founding one.
    pub join: Option<JoinConfig>,
    /// The pod network. For dual-stack, add an IPv6 network after a comma, here and in
    /// `service-cidr`. It can later be replaced by a larger network that contains it.
    pub cluster_cidr: String,
    /// The Service network.
    pub service_cidr: String,
    /// First port of NodePort services.
    pub node_port_first: u16,
    /// Last port of NodePort services.
    pub node_port_last: u16,
    /// The keys of [`Self::shared`] that the config file or a flag has set.
    #[serde(skip)]
    pub stated: BTreeSet<String>,
    /// How long Events are kept after they last occurred, such as `30m`; defaults to an hour.
    pub event_ttl: Option<String>,
    /// Whether webhooks and aggregated API servers may have loopback addresses of this machine. If
    /// so, anyone who can configure a webhook can connect to all local services.
    pub allow_loopback_extensions: bool,
    /// Whether the cluster's own CA signs certificates in place of missing TLS Secrets, as long as
    /// the setting `certificate-issuer` is absent. `kontiki up` turns this on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_certificates: bool,
    /// Whether Raft's heartbeats and time-outs are several times slower, which saves CPU time if
    /// all replicas share one machine. For the default, see [`Self::has_relaxed_timing`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relaxed_timing: Option<bool>,
    /// Bearer tokens: CSV of token,user,uid,"group,group".
    pub token_auth_file: Option<PathBuf>,
    /// OIDC providers: an `AuthenticationConfiguration` of `apiserver.config.k8s.io` in YAML.
    pub authentication_config: Option<PathBuf>,
    /// Allows `spec.externalIPs`, with which a Service can intercept traffic to any address.
    pub allow_service_external_ips: bool,
    /// Serves the web page at `/dashboard/`. The default is not written, so that older versions can
    /// read the file.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub dashboard: bool,
    /// Memory for the recent events of all kinds, in MiB; defaults to 256, or an eighth of the
    /// replica's memory.
    pub watch_history_size: Option<u64>,
    /// How many watches may be open at the same time. The default depends on the memory.
    pub max_watches: Option<NonZeroU32>,
    /// The limit for the total size of all objects, in MiB. Writes that would exceed it are
    /// refused. The default depends on the replica's memory.
    pub store_quota: Option<u64>,
    /// Resources whose objects are encrypted on this replica's disk, like `secrets`,
    /// `widgets.example.com`, `*.apps`, `*.*`; empty for none.
    pub encryption_resources: Vec<String>,
    /// The encryption keys; defaults to `pki/encryption.keys` in the data directory.
    pub encryption_keyring_file: Option<PathBuf>,
    /// An `audit.k8s.io/v1` Policy in YAML. Without it, there is no audit log.
    pub audit_policy_file: Option<PathBuf>,
    /// The audit log, with one JSON object per line.
    pub audit_log_file: Option<PathBuf>,
    /// The size in megabytes at which the audit log is rotated; 0 for never.
    pub audit_log_max_size: u64,
    /// Number of rotated audit logs to keep; 0 for all.
    pub audit_log_max_backup: usize,
    /// Days to keep rotated audit logs; 0 for no limit.
    pub audit_log_max_age: u64,
    /// Whether `kontiki upgrade` may replace the binary of this process; defaults to true.
    pub remote_upgrade: Option<bool>,
    /// Log filter, such as `info` or `kontiki=debug`.
    pub log: String,
    /// Scheduled snapshots; none without this table.
    pub backup: Option<BackupConfig>,
    /// Additional scheduler profiles. This field is last, because TOML requires tables to follow
    /// plain values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scheduler_profiles: Vec<ProfileConfig>,
}

/// A founding member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberConfig {
    /// Raft id.
    pub id: u64,
    pub name: String,
    /// `host:port` at which other replicas reach this member.
    pub peer_endpoint: String,
    /// `host:port` of this member's API.
    pub api_endpoint: String,
}

/// How to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct JoinConfig {
    /// `host:port` of any replica's API.
    pub endpoint: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// A file that holds the join token.
    #[serde(default)]
    pub token_file: Option<PathBuf>,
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
            pod_relay: None,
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
            stated: BTreeSet::new(),
            event_ttl: None,
            allow_loopback_extensions: false,
            local_certificates: false,
            relaxed_timing: None,
            token_auth_file: None,
            authentication_config: None,
            allow_service_external_ips: false,
            dashboard: true,
            watch_history_size: None,
            max_watches: None,
            store_quota: None,
            encryption_resources: vec!["secrets".into()],
            encryption_keyring_file: None,
            audit_policy_file: None,
            audit_log_file: None,
            audit_log_max_size: 100,
            audit_log_max_backup: 10,
            audit_log_max_age: 30,
            remote_upgrade: None,
            log: "info".into(),
            backup: None,
            scheduler_profiles: Vec::new(),
        }
    }
}

impl JoinConfig {
    /// The token, from the config or its file.
    pub fn token(&self) -> Result<String> {
        match (&self.token_file, self.token.is_empty()) {
            (Some(file), true) => Ok(files::read(file)?.trim().to_owned()),
            (None, false) => Ok(self.token.clone()),
            _ => bail!(
                "joining needs a token. Pass --token-file, or set token-file in the [join] table \
                 of the config."
            ),
        }
    }
}

impl ServerConfig {
    /// The value of `relaxed-timing`. It defaults to true for replicas that share one machine, as
    /// those of `kontiki up` do. That command does not write the key, because earlier releases
    /// would refuse the key after a rollback.
    pub fn has_relaxed_timing(&self) -> bool {
        let shares_a_machine = self.shared_listen.is_some() && self.peer_listen.ip().is_loopback();
        self.relaxed_timing.unwrap_or(shares_a_machine)
    }

    /// Fills in derived defaults and validates the combination of settings.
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
        let pods = self.pod_network()?.ipv6;
        let services = self.service_network()?.ipv6;
        if pods.is_some() != services.is_some() {
            bail!(
                "either both cluster-cidr and service-cidr must include an IPv6 network, or neither"
            );
        }
        if pods.is_some_and(|network| network.prefix_len() > 64) {
            bail!(
                "the IPv6 network in cluster-cidr must be a /64 or larger, because each node gets a /64"
            );
        }
        self.memory_budget(u64::MAX)?;
        self.complete_shared_address()?;
        self.encrypted_resources()?;
        self.event_ttl()?;
        if self.node_port_first > self.node_port_last {
            bail!("node-port-first must not be greater than node-port-last");
        }
        if self.join.is_some() && (self.replica_id != 0 || !self.initial_members.is_empty()) {
            bail!(
                "[join] cannot be combined with replica-id or initial-members, because the \
                 cluster assigns the id of a joining replica"
            );
        }
        let id = self.replica_id;
        let members = &self.initial_members;
        if !members.is_empty() && members.iter().all(|member| member.id != id) {
            bail!("initial-members does not include replica-id {id}");
        }
        Ok(self)
    }

    /// The resources that are encrypted on disk. Names without a group must be known resources of
    /// the core group.
    pub fn encrypted_resources(&self) -> Result<Vec<ResourcePattern>> {
        let unknown = self.encryption_resources.iter().find(|name| {
            let core = !name.contains(['.', '*']);
            core && !CORE_RESOURCES.contains(&name.as_str())
        });
        if let Some(name) = unknown {
            bail!(
                "encryption-resources: {name:?} is not a resource of the core group. Qualify \
                 other resources with their group, as in deployments.apps."
            );
        }
        self.encryption_resources
            .iter()
            .map(|name| name.parse::<ResourcePattern>())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|reason| anyhow::anyhow!("encryption-resources: {reason}"))
    }

    /// The parsed `event-ttl`, if it is set.
    pub fn event_ttl(&self) -> Result<Option<Duration>> {
        let ttl = self.event_ttl.as_deref().map(parse_duration);
        ttl.transpose().context("event-ttl")
    }

    pub fn pod_network(&self) -> Result<ClusterNetwork> {
        Ok(self.cluster_cidr.parse()?)
    }

    pub fn service_network(&self) -> Result<ClusterNetwork> {
        Ok(self.service_cidr.parse()?)
    }

    /// The host names and addresses for the server certificate.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = self.hosts.clone();
        hosts.push(host_name());
        let services = self.service_network();
        hosts.extend(services.map(|services| services.kubernetes_ip().to_string()));
        let addresses = [Some(self.listen), self.shared_listen, self.pod_listen];
        let ips = addresses.into_iter().flatten().map(|address| address.ip());
        hosts.extend(ips.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
        if let Some((host, _)) = self.advertise.rsplit_once(':') {
            hosts.push(host.trim_matches(['[', ']']).to_owned());
        }
        hosts.sort();
        hosts.dedup();
        hosts
    }
}

/// The `host:port` at which a listening address is reachable. A wildcard is replaced by the
/// machine's primary address.
fn reachable(address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        format!("{}:{}", primary_address(), address.port())
    } else {
        address.to_string()
    }
}

/// The source address of this machine's default route; loopback if it has none.
pub fn primary_address() -> Ipv4Addr {
    // Connecting a datagram socket sends nothing: it asks the kernel which source address a route
    // would use.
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

/// The host name, in lower case as node names require.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .unwrap_or_default()
        .trim()
        .to_lowercase();
    if name.is_empty() { "localhost".into() } else { name }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn event_ttl_is_a_duration_and_only_written_if_set() {
        let parse = |text: &str| toml::from_str::<ServerConfig>(text).unwrap().complete();
        let config = parse("event-ttl = '1h30m0s'").unwrap();
        assert_eq!(config.event_ttl().unwrap(), Some(Duration::from_secs(5400)));
        for invalid in ["event-ttl = '60'", "event-ttl = '0s'"] {
            assert_eq!(parse(invalid).unwrap_err().to_string(), "event-ttl");
        }
        let written = toml::to_string(&ServerConfig::default()).unwrap();
        assert!(!written.contains("event-ttl"), "{written}");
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
    fn invalid_combinations_are_rejected() {
        let member = MemberConfig {
            id: 2,
            name: "b".into(),
            peer_endpoint: "h:1".into(),
            api_endpoint: "h:2".into(),
        };
        let config =
            ServerConfig { replica_id: 1, initial_members: vec![member], ..Default::default() };
        assert!(config.complete().is_err());
        for invalid in ["Secrets", "secret", "deployments", "a..b"] {
            let config = ServerConfig {
                encryption_resources: vec!["secrets".into(), invalid.into()],
                ..Default::default()
            };
            let error = config.complete().unwrap_err().to_string();
            assert!(error.contains(&format!("{invalid:?}")), "{error}");
        }
        for (pods, services, is_valid) in [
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
            assert_eq!(config.complete().is_ok(), is_valid, "{pods} {services}");
        }
    }

    #[test]
    fn timing_is_only_relaxed_for_replicas_on_one_machine() {
        let is_relaxed = |text: &str| parse::<ServerConfig>(text).unwrap().has_relaxed_timing();
        let shared = "shared-listen = '127.0.0.1:1'";
        let loopback = "peer-listen = '127.0.0.1:2'";
        assert!(is_relaxed(&format!("{shared}\n{loopback}")));
        assert!(!is_relaxed(&format!("{shared}\n{loopback}\nrelaxed-timing = false")));
        assert!(!is_relaxed(&format!("{shared}\npeer-listen = '192.0.2.1:2'")));
        assert!(!is_relaxed(loopback));
    }
}
