//! The configuration of an agent.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_failover::ReplicaPicker;
use kontiki_network::Backend;
use kontiki_network::linux::cni::Cni;
use kontiki_runtime::Runtime;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::hollow;

#[derive(Clone)]
pub struct AgentConfig {
    /// The certificate's common name must be `system:node:NAME`.
    pub node_name: String,
    pub replicas: Arc<ReplicaPicker>,
    pub tls: Identity,
    pub runtime: Arc<dyn Runtime>,
    pub network: NetworkConfig,
    /// Holds volumes and the cluster id.
    pub data_dir: PathBuf,
    /// The node's address; detected if absent.
    pub node_ip: Option<Ipv4Addr>,
    /// The node's IPv6 address, for clusters with both families; detected if absent.
    pub node_ipv6: Option<Ipv6Addr>,
    /// The interface whose addresses are detected; that of the default route if absent.
    pub node_interface: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// Total resources of the node; read from the machine if absent.
    pub capacity: Option<Capacity>,
    pub reserved: Capacity,
    pub static_pods: Option<PathBuf>,
    /// How long pods get to terminate when the machine shuts down. 0 disables graceful node shutdown.
    pub shutdown_grace_s: u64,
    pub thresholds: Thresholds,
    /// Sysctls that pods may set in addition to the safe ones. A trailing `*` matches any suffix.
    pub unsafe_sysctls: Vec<String>,
    /// The `resolv.conf` for pods and the node's DNS server, if it is not the machine's. The empty path means none.
    pub resolv_conf: Option<PathBuf>,
    pub credential_sources: crate::CredentialSources,
    /// The proxy for Ingresses and Gateways. `None` disables it.
    pub ingress: Option<crate::IngressConfig>,
    pub version: String,
    /// State shared by the hollow nodes of this process. `None` for a real node.
    pub host: Option<Arc<hollow::Host>>,
}

#[derive(Clone)]
pub struct TlsConfig {
    /// The CA bundle that server certificates are verified against.
    pub ca_pem: Bytes,
    pub cert_pem: Bytes,
    pub key_pem: Bytes,
    /// The name to verify in server certificates, such as `kubernetes`.
    pub server_name: String,
}

/// The agent's TLS identity. It can be renewed at run time, which affects new connections only.
#[derive(Clone)]
pub struct Identity(Arc<Shared>);

struct Shared {
    tls: RwLock<Arc<TlsConfig>>,
    published: watch::Sender<String>,
}

impl From<TlsConfig> for Identity {
    fn from(tls: TlsConfig) -> Self {
        Self(Arc::new(Shared {
            tls: RwLock::new(Arc::new(tls)),
            published: watch::Sender::default(),
        }))
    }
}

impl Identity {
    pub fn tls(&self) -> Arc<TlsConfig> {
        self.0.tls.read().clone()
    }

    pub fn renew(&self, tls: TlsConfig) {
        *self.0.tls.write() = Arc::new(tls);
    }

    /// The hex SHA-256 of the CA bundle that the cluster has published; empty until it is known.
    pub fn published(&self) -> watch::Receiver<String> {
        self.0.published.subscribe()
    }

    pub(crate) fn publish(&self, ca_digest: &str) {
        self.0.published.send_if_modified(|existing| {
            let changed = existing != ca_digest;
            if changed {
                ca_digest.clone_into(existing);
            }
            changed
        });
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkConfig {
    /// Bridge, routes and nftables of this machine.
    Linux {
        backend: Backend,
        /// The MTU of pods; it follows the machine's links if absent.
        mtu: Option<u32>,
        /// CNI plugins to use instead of the built-in bridge and routes.
        plugins: Option<Cni>,
        /// Whether the ports of Services are open at 127.0.0.1 too.
        localhost: bool,
    },
    /// Only allocates addresses, for hollow nodes and tests.
    Hollow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngressPorts {
    /// Serves what Ingresses and Gateways declare for port 80.
    pub http: u16,
    /// Serves what they declare for port 443.
    pub https: u16,
}

/// An eviction threshold: a quantity or a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threshold {
    Bytes(u64),
    Percent(u64),
}

impl Threshold {
    pub fn resolve(self, size: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => size / 100 * percent,
        }
    }
}

/// The node evicts pods when less than this is available (kubelet's `evictionHard`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// Free memory (`memory.available`).
    pub memory: Threshold,
    /// Free disk (`nodefs.available`).
    pub disk: Threshold,
}

impl Default for Thresholds {
    /// The kubelet's defaults, except for 5% of the disk instead of 10%, to suit small machines.
    fn default() -> Self {
        Self { memory: Threshold::Bytes(100 << 20), disk: Threshold::Percent(5) }
    }
}

/// An amount of each resource of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// Disk for images, logs and `emptyDir`.
    pub ephemeral_storage_bytes: u64,
    pub pods: u32,
}

/// The default of the kubelet's `maxPods`.
pub const DEFAULT_PODS: u32 = 110;
