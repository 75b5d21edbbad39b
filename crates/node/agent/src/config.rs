//! The configuration of an agent.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_failover::ReplicaPicker;
use kontiki_network::linux::cni::Cni;
use kontiki_runtime::Runtime;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::hollow;

/// Everything that an agent needs to know.
#[derive(Clone)]
pub struct AgentConfig {
    /// Node name; the certificate must say `system:node:NAME`.
    pub node_name: String,
    /// Chooses the replica for each session.
    pub replicas: Arc<ReplicaPicker>,
    /// Identity and trust.
    pub tls: Identity,
    /// The container engine.
    pub runtime: Arc<dyn Runtime>,
    /// How pods are connected.
    pub network: NetworkConfig,
    /// Where volumes and the cluster's id are kept.
    pub data_dir: PathBuf,
    /// The node's address; detected if absent.
    pub node_ip: Option<Ipv4Addr>,
    /// The node's IPv6 address, for clusters with both families; detected if absent.
    pub node_second_ip: Option<Ipv6Addr>,
    /// Further labels of the node.
    pub labels: BTreeMap<String, String>,
    /// What the node has; read from the machine when absent.
    pub capacity: Option<Capacity>,
    /// What of it is kept for the system.
    pub reserved: Capacity,
    /// Folder of manifests of pods that run whatever the control plane does.
    pub static_pods: Option<PathBuf>,
    /// What pods get to end when the machine halts, in seconds; 0 for nothing.
    pub shutdown_grace_s: u64,
    /// How little memory and disk is too little.
    pub thresholds: Thresholds,
    /// Kernel settings that pods may change in addition to the safe ones. A `*` at the end matches any suffix.
    pub unsafe_sysctls: Vec<String>,
    /// Where requests of Ingresses and Gateways are taken; none to take none.
    pub ingress: Option<IngressPorts>,
    /// Version shown in the node's status.
    pub version: String,
    /// The process of many hollow nodes, when this is one of them.
    pub host: Option<Arc<hollow::Host>>,
}

/// PEM texts of the agent's TLS identity.
#[derive(Clone)]
pub struct TlsConfig {
    /// Certificates that servers must be signed by.
    pub ca_pem: Bytes,
    /// This node's certificate.
    pub cert_pem: Bytes,
    /// Its key.
    pub key_pem: Bytes,
    /// Name that the servers' certificates carry, such as `kubernetes`.
    pub server_name: String,
}

/// The agent's TLS identity, which may be renewed while it runs: for connections from then on.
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
    /// As it is now.
    pub fn tls(&self) -> Arc<TlsConfig> {
        self.0.tls.read().clone()
    }

    /// Takes a renewed one into use.
    pub fn renew(&self, tls: TlsConfig) {
        *self.0.tls.write() = Arc::new(tls);
    }

    /// SHA-256 of the authorities that the cluster wants to be trusted, in hex; empty while it says nothing of them.
    pub fn published(&self) -> watch::Receiver<String> {
        self.0.published.subscribe()
    }

    pub(crate) fn publish(&self, ca_digest: &str) {
        self.0.published.send_if_modified(|known| {
            let changed = known != ca_digest;
            if changed {
                ca_digest.clone_into(known);
            }
            changed
        });
    }
}

/// How pods are connected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkConfig {
    /// Bridge, routes and nftables of this machine.
    Linux {
        /// Largest packet.
        mtu: u32,
        /// Plugins that connect pods in place of bridge and routes.
        plugins: Option<Cni>,
        /// Whether the ports of Services are open at 127.0.0.1 too.
        localhost: bool,
    },
    /// Addresses only: hollow nodes and tests.
    Hollow,
}

/// Ports of the node for Ingresses and Gateways.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngressPorts {
    /// For HTTP: what objects call port 80.
    pub http: u16,
    /// For HTTPS: what objects call port 443.
    pub https: u16,
}

/// A part of something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// An absolute number of bytes.
    Bytes(u64),
    /// A percentage of the total.
    Percent(u64),
}

impl Part {
    /// In bytes, of a whole of `size` bytes.
    pub fn of(self, size: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => size / 100 * percent,
        }
    }
}

/// From where on the node is short of something, and ends pods (kubelet's `evictionHard`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// Free memory (`memory.available`).
    pub memory: Part,
    /// Free disk (`nodefs.available`).
    pub disk: Part,
}

impl Default for Thresholds {
    /// Kubelet's, but for 5% of the disk in place of 10%: small machines.
    fn default() -> Self {
        Self {
            memory: Part::Bytes(100 << 20),
            disk: Part::Percent(5),
        }
    }
}

/// What a node offers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Memory.
    pub memory_bytes: u64,
    /// Disk for images, logs and `emptyDir`.
    pub ephemeral_storage_bytes: u64,
    /// Pods.
    pub pods: u32,
}

/// Pods that a node takes by default (kubelet's `maxPods`).
pub const DEFAULT_PODS: u32 = 110;
