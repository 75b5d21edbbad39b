//! Hollow nodes, for scale tests and for sizing a cluster: real sessions and pod workers, but with
//! a simulated container engine and network.

mod unconnected;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_agent_core::resources::{Capacity, DEFAULT_PODS, ImageGc, Thresholds};
use kontiki_agent_images::CredentialSources;
use kontiki_base::clock::SystemClock;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::TlsConfig;
use kontiki_runtime::fake::{Fake, Latency, exit_if_once};

pub use self::unconnected::Unconnected;
use crate::config::{AgentConfig, NetworkConfig};
pub use crate::hollow_host::{Host, SESSIONS_PER_CONNECTION};
use crate::hollow_host::{address, ipv6_address};

pub fn config(
    idx: u32,
    replicas: Arc<ReplicaPicker>,
    tls: TlsConfig,
    version: String,
    host: Arc<Host>,
) -> AgentConfig {
    AgentConfig {
        node_name: format!("{}-{idx}", host.name),
        replicas,
        tls: tls.into(),
        runtime: Arc::new(Fake::with_pace(
            SystemClock::shared(),
            exit_if_once,
            Latency::new(host.step, u64::from(idx)),
        )),
        network: NetworkConfig::Hollow,
        data_dir: PathBuf::new(),
        node_ip: Some(address(&host.name, idx)),
        node_ipv6: Some(ipv6_address(address(&host.name, idx))),
        node_interface: None,
        external_addresses: Vec::new(),
        registration: Default::default(),
        kubelet_port: Some(0),
        health_port: None,
        floating_ip_hook: None,
        labels: BTreeMap::from([("kontiki.io/hollow".to_owned(), "true".to_owned())]),
        ingress: None,
        traffic: None,
        capacity: Some(Capacity {
            cpu_milli: 32_000,
            memory_bytes: 128 << 30,
            ephemeral_storage_bytes: 512 << 30,
            pods: DEFAULT_PODS,
        }),
        reserved: Capacity::default(),
        reserved_pids: None,
        static_pods: None,
        shutdown_grace_s: 0,
        thresholds: Thresholds::default(),
        image_gc: ImageGc::DiskUsage,
        max_unused_image_age: None,
        host_gateway_names: Vec::new(),
        unsafe_sysctls: Vec::new(),
        host_gateway: None,
        resolv_conf: None,
        credential_sources: CredentialSources::default(),
        version,
        runtime_warnings: None,
        host: Some(host),
    }
}
