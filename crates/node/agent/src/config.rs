//! The configuration of an agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_agent_core::resources::{Capacity, ImageGc, Thresholds};
use kontiki_agent_images::CredentialSources;
use kontiki_failover::ReplicaPicker;
use kontiki_internal_proto::node::Registration;
use kontiki_network::Backend;
use kontiki_network::linux::cni::Cni;
use kontiki_pki::Identity;
use kontiki_runtime::Runtime;
use kontiki_scheme::kind::Kind;
use kontiki_traffic::{IngressConfig, Launcher};

use crate::hollow_host::Host;
use crate::runtime_warnings::RuntimeWarnings;

#[derive(Clone)]
pub struct AgentConfig {
    /// The certificate's common name must be `system:node:NAME`.
    pub node_name: String,
    pub replicas: Arc<ReplicaPicker>,
    pub tls: Identity,
    pub runtime: Arc<dyn Runtime>,
    /// `None` unless the runtime is the built-in one.
    pub runtime_warnings: Option<RuntimeWarnings>,
    pub network: NetworkConfig,
    /// Holds volumes and the cluster id.
    pub data_dir: PathBuf,
    /// The node's address; detected if absent.
    pub node_ip: Option<Ipv4Addr>,
    /// The node's IPv6 address, for clusters with both families; detected if absent.
    pub node_ipv6: Option<Ipv6Addr>,
    /// The interface whose addresses are detected; that of the default route if absent.
    pub node_interface: Option<String>,
    /// The node's addresses of type `ExternalIP`.
    pub external_addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    /// The taints and roles with which the Node is created.
    pub registration: Registration,
    /// The port for monitoring tools; 0 turns it off. If absent, it is 10250 or a free one.
    pub kubelet_port: Option<u16>,
    /// The port for load balancers' health checks, if there is one.
    pub health_port: Option<u16>,
    /// The program that makes the provider route a floating IP to this machine.
    pub floating_ip_hook: Option<PathBuf>,
    /// Total resources of the node; read from the machine if absent.
    pub capacity: Option<Capacity>,
    pub reserved: Capacity,
    /// The process IDs that pods cannot use; an eighth of the kernel's if absent.
    pub reserved_pids: Option<u64>,
    pub static_pods: Option<StaticPodConfig>,
    /// How long pods get to terminate when the machine shuts down. 0 disables graceful node
    /// shutdown.
    pub shutdown_grace_s: u64,
    pub thresholds: Thresholds,
    pub image_gc: ImageGc,
    /// Pulled images that are unused for this long are removed (kubelet's `imageMaximumGCAge`).
    pub max_unused_image_age: Option<Duration>,
    /// DNS names by which pods reach this machine.
    pub host_gateway_names: Vec<String>,
    /// Sysctls that pods may set in addition to the safe ones. A trailing `*` matches any suffix.
    pub unsafe_sysctls: Vec<String>,
    /// The address that pods get for `host-gateway`, if it is not the node's.
    pub host_gateway: Option<IpAddr>,
    /// The `resolv.conf` for pods and the node's DNS server, if it is not the machine's. The empty
    /// path means none.
    pub resolv_conf: Option<PathBuf>,
    pub credential_sources: CredentialSources,
    /// The proxy for Ingresses and Gateways. `None` disables it.
    pub ingress: Option<IngressConfig>,
    /// How to start the process that serves DNS and the proxy. `None` for a hollow node.
    pub traffic: Option<Launcher>,
    pub version: String,
    /// State shared by the hollow nodes of this process. `None` for a real node.
    pub host: Option<Arc<Host>>,
}

#[derive(Clone)]
pub struct StaticPodConfig {
    /// The directory of the manifests.
    pub dir: PathBuf,
    /// The kind Pod, which defaults and validates the manifests. The caller supplies it, so that a
    /// change of a kind does not recompile the agent.
    pub pod_kind: &'static Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkConfig {
    /// Bridge, routes and nftables of this machine.
    Linux {
        backend: Backend,
        /// The MTU of pods; it follows the machine's links if absent.
        mtu: Option<u32>,
        /// The CNI directories; `None` connects pods without CNI.
        plugins: Option<Cni>,
        /// Whether the ports of Services are open at 127.0.0.1 too.
        localhost: bool,
        /// Whether other machines can reach the node's ports, Services and pods.
        lan_access: bool,
    },
    /// Only allocates addresses, for hollow nodes and tests.
    Hollow,
}
