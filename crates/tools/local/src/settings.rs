//! The settings that a local cluster was created with. They are stored, so that a later `up` starts
//! the same cluster.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use kontiki_base::random::{Random as _, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::networks::{self, UsedNetworks};

/// The size, ports and networks of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    pub cluster_id: String,
    /// Number of replicas.
    pub servers: u32,
    /// Number of nodes.
    pub nodes: u32,
    /// Port that all replicas share.
    pub port: u16,
    /// The API port and the peer port of each replica.
    pub server_ports: Vec<(u16, u16)>,
    /// The pod network, which does not overlap those of other clusters on this machine.
    pub cluster_cidr: String,
    /// The Service network.
    pub service_cidr: String,
    /// Ports of the nodes for Ingresses and Gateways: HTTP, HTTPS.
    #[serde(default = "usual_ingress_ports")]
    pub ingress_ports: (u16, u16),
    /// The nodes' key `runtime`; `None` for Docker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// Left out of the file while it is empty, because older versions refuse unknown keys.
    #[serde(default, skip_serializing_if = "HostSettings::is_empty")]
    pub host: HostSettings,
    /// Present if the nodes run in containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containers: Option<ContainerSettings>,
}

/// How nodes run in containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ContainerSettings {
    /// The engine that holds the nodes' data.
    pub docker_host: String,
    /// The directory with the TLS files for that engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_cert_dir: Option<PathBuf>,
    /// Whether the engine publishes all ports, because the cluster itself runs in a container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publishes_ports: bool,
    #[serde(default)]
    pub mounts: Vec<Folder>,
}

/// A folder of this machine that pods can use as a `hostPath`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Folder {
    pub source: String,
    /// The path by which pods name it.
    pub target: String,
}

/// The user's overrides for this machine. Fields that are `None` are detected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct HostSettings {
    pub node_address: Option<Ipv4Addr>,
    pub node_ipv6_address: Option<Ipv6Addr>,
    pub node_interface: Option<String>,
    /// Where pods reach the API.
    pub pod_api_address: Option<Ipv4Addr>,
    pub mtu: Option<u32>,
    pub resolv_conf: Option<PathBuf>,
}

impl HostSettings {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

pub(crate) fn usual_ingress_ports() -> (u16, u16) {
    (80, 443)
}

/// Distance between the ports of two replicas, starting at the shared one.
const PORT_STEP: u16 = 10;
/// Prefix length of the pod network of one node.
const NODE_PREFIX_BITS: u8 = 24;

impl Settings {
    /// Chooses free networks and ports, and checks that the ports are free. They start at `base`,
    /// or are random if `base` is 0.
    pub fn choose(cluster_id: String, servers: u32, nodes: u32, base: u16) -> Result<Self> {
        let networks = UsedNetworks::read().choose(None, None)?;
        Self::choose_ports(cluster_id, servers, nodes, base, networks)
    }

    /// Like [`Self::choose`], with a given pod and Service network.
    pub fn choose_ports(
        cluster_id: String,
        servers: u32,
        nodes: u32,
        base: u16,
        (cluster_cidr, service_cidr): (String, String),
    ) -> Result<Self> {
        if !matches!(servers, 1 | 3 | 5 | 7) {
            bail!(
                "--servers must be 1, 3, 5 or 7. An even number tolerates no more failures than \
                 the odd number below it."
            );
        }
        let (port, server_ports, ingress_ports) = if base == 0 {
            free_ports(servers)?
        } else {
            let ports = (1..=servers as u16).map(|i| base + i * PORT_STEP).map(|p| (p, p + 1));
            (base, ports.collect(), usual_ingress_ports())
        };
        let settings = Self {
            cluster_id,
            servers,
            nodes,
            port,
            server_ports,
            cluster_cidr,
            service_cidr,
            ingress_ports,
            runtime: None,
            host: HostSettings::default(),
            containers: None,
        };
        settings.check_free()?;
        Ok(settings)
    }

    /// Adds the IPv6 networks that are missing: unique local addresses (RFC 4193) that are derived
    /// from the cluster id.
    pub fn with_ipv6(mut self) -> Self {
        let id = format!("{:0>10}", self.cluster_id);
        let id = id
            .get(..10)
            .filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))
            .unwrap_or("0000000000");
        let prefix = format!("fd{}:{}:{}", &id[..2], &id[2..6], &id[6..]);
        for (cidrs, rest) in
            [(&mut self.cluster_cidr, "::/56"), (&mut self.service_cidr, ":ff00::/112")]
        {
            if !cidrs.contains(',') {
                *cidrs = format!("{cidrs},{prefix}{rest}");
            }
        }
        self
    }

    /// Fails if the pod network is too small for the nodes.
    pub fn check_room(&self) -> Result<()> {
        let cidr = &self.cluster_cidr;
        let nodes = self.nodes;
        let bits =
            networks::ipv4(cidr).and_then(|it| NODE_PREFIX_BITS.checked_sub(it.prefix_len()));
        let room = bits.map_or(0, |bits| 1_u32 << bits);
        if nodes > room {
            bail!(
                "the pod network {cidr} has room for {room} of {nodes} nodes, because each needs a \
                 /{NODE_PREFIX_BITS}. Create the cluster with a larger --cluster-cidr."
            );
        }
        Ok(())
    }

    /// Fails with advice when one of the ports is taken.
    pub fn check_free(&self) -> Result<()> {
        let own = self.server_ports.iter().flat_map(|(api, peer)| [*api, *peer]);
        std::iter::once(self.port).chain(own).try_for_each(|port| check_free(loopback(port)))
    }

    /// Name of a replica, counted from 1.
    pub fn server_name(idx: u32) -> String {
        format!("server-{idx}")
    }

    /// Name of a node, counted from 1.
    pub fn node_name(idx: u32) -> String {
        format!("node-{idx}")
    }
}

/// Fails with advice when an address is taken.
pub fn check_free(address: SocketAddr) -> Result<()> {
    let Err(error) = TcpListener::bind(address) else {
        return Ok(());
    };
    let port = address.port();
    let what = match error.kind() {
        ErrorKind::AddrInUse => "is in use. Stop the process that listens on it, or",
        _ => "cannot be opened. You can",
    };
    let advice = "choose another port for a new cluster with --port (0 for any)";
    Err(error).context(format!("port {port} {what} {advice}. Cause"))
}

pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// The range for random ports. It lies below the NodePorts and the ephemeral ports, which could
/// take a replica's port while it is down.
const FREE_PORTS: std::ops::Range<u16> = 10_000..30_000;
/// The number of attempts to find each free port.
const PORT_TRIES: usize = 1000;

/// The shared port, those of each replica, and those of Ingresses.
type Ports = (u16, Vec<(u16, u16)>, (u16, u16));

fn free_ports(servers: u32) -> Result<Ports> {
    // All ports stay reserved until the last one is chosen, so that none is used twice.
    let mut held = Vec::new();
    let mut next = || -> Result<u16> {
        let n_ports = u64::from(FREE_PORTS.end - FREE_PORTS.start);
        let any = || FREE_PORTS.start + SystemRandom.below(n_ports) as u16;
        let mut tried = std::iter::repeat_with(any).take(PORT_TRIES);
        let listener = tried.find_map(|port| TcpListener::bind(loopback(port)).ok());
        let listener = listener.with_context(|| {
            format!(
                "found no free port in {FREE_PORTS:?} after {PORT_TRIES} attempts. Specify one \
                 with --port."
            )
        })?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        Ok(port)
    };
    let port = next()?;
    let ports = (0..servers).map(|_| Ok((next()?, next()?))).collect::<Result<_>>()?;
    Ok((port, ports, (next()?, next()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_a_taken_one_is_named() {
        let settings = Settings::choose("c".into(), 3, 1, 0).unwrap();
        let mut ports: Vec<u16> =
            settings.server_ports.iter().flat_map(|(api, peer)| [*api, *peer]).collect();
        ports.push(settings.port);
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 7);
        let _taken = TcpListener::bind(loopback(settings.port)).unwrap();
        let error = format!("{:#}", settings.check_free().unwrap_err());
        assert!(error.contains(&settings.port.to_string()), "{error}");
    }

    #[test]
    fn settings_without_overrides_stay_readable_for_older_versions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        let mut settings = Settings::choose("c".into(), 1, 1, 0).unwrap();
        for interface in [None, Some("wlan0".to_owned())] {
            let has_table = interface.is_some();
            settings.host.node_interface = interface;
            kontiki_config::save(&path, &settings).unwrap();
            let text = std::fs::read_to_string(&path).unwrap();
            assert_eq!(text.contains("[host]"), has_table, "{text}");
            assert_eq!(kontiki_config::load::<Settings>(&path).unwrap(), settings);
        }
    }

    #[test]
    fn stored_settings_of_nodes_in_containers_keep_their_form() {
        let text = "cluster-id = \"c\"\nservers = 1\nnodes = 1\nport = 6443\nserver-ports = [[6453, 6454]]\n\
                    cluster-cidr = \"10.244.0.0/16\"\nservice-cidr = \"10.96.0.0/16\"\ningress-ports = [80, 443]\n\n\
                    [containers]\ndocker-host = \"unix:///d.sock\"\n\n\
                    [[containers.mounts]]\nsource = \"/home/a\"\ntarget = \"/src\"\n";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        std::fs::write(&path, text).unwrap();
        let settings: Settings = kontiki_config::load(&path).unwrap();
        kontiki_config::save(&path, &settings).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    }

    #[test]
    fn every_node_needs_a_part_of_the_pod_network() {
        let mut settings = Settings::choose("c".into(), 1, 2, 0).unwrap();
        settings.cluster_cidr = "172.30.0.0/23".into();
        settings.check_room().unwrap();
        settings.nodes = 3;
        assert!(settings.check_room().is_err());
    }

    #[test]
    fn ipv6_networks_derive_from_the_id_and_even_sizes_are_rejected() {
        let id = "0123456789abcdef".to_owned();
        let both = Settings::choose(id, 1, 1, 0).unwrap().with_ipv6();
        assert!(both.cluster_cidr.ends_with(".0.0/16,fd01:2345:6789::/56"));
        assert!(both.service_cidr.ends_with(",fd01:2345:6789:ff00::/112"));
        assert!(Settings::choose("c".into(), 2, 1, 0).is_err());
    }
}
