//! Hollow nodes, for scale tests and for sizing a cluster: real sessions and pod workers, but with
//! a simulated container engine and network.

mod unconnected;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_agent_core::resources::{Capacity, DEFAULT_PODS};
use kontiki_agent_images::CredentialSources;
use kontiki_apimachinery::cluster_network::HOLLOW_NODE_LABEL;
use kontiki_base::clock::SystemClock;
use kontiki_config::AgentConfig;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::TlsConfig;
use kontiki_runtime::fake::{Fake, Latency, exit_if_once};

pub use self::unconnected::Unconnected;
pub use crate::hollow_host::{Host, SESSIONS_PER_CONNECTION};
use crate::hollow_host::{address, ipv6_address};
use crate::parsed_keys::ParsedKeys;
use crate::setup::Setup;

/// The setup of the hollow node with the number `idx` on `host`.
pub fn setup(
    idx: u32,
    replicas: Arc<ReplicaPicker>,
    tls: TlsConfig,
    version: String,
    host: Arc<Host>,
) -> Setup {
    let config = AgentConfig {
        node_name: format!("{}-{idx}", host.name),
        data_dir: PathBuf::new(),
        node_address: Some(address(&host.name, idx)),
        node_ipv6_address: Some(ipv6_address(address(&host.name, idx))),
        kubelet_port: Some(0),
        shutdown_grace_period: 0,
        ..AgentConfig::default()
    };
    let labels = BTreeMap::from([(HOLLOW_NODE_LABEL.to_owned(), "true".to_owned())]);
    Setup {
        config: Arc::new(config),
        parsed: ParsedKeys { labels, ..ParsedKeys::default() },
        replicas,
        tls: tls.into(),
        runtime: Arc::new(Fake::with_pace(
            SystemClock::shared(),
            exit_if_once,
            Latency::new(host.step, u64::from(idx)),
        )),
        runtime_warnings: None,
        credential_sources: CredentialSources::default(),
        capacity: Some(Capacity {
            cpu_milli: 32_000,
            memory_bytes: 128 << 30,
            ephemeral_storage_bytes: 512 << 30,
            pods: DEFAULT_PODS,
        }),
        pod_kind: None,
        traffic: None,
        version,
        hollow_host: Some(host),
    }
}
