//! What an agent is started with: its config, its credentials and its container runtime.
//!
//! The crate `kontiki-node` builds the setup of a real node, and `hollow::setup` builds the setup
//! of a simulated node.

use std::sync::Arc;

use kontiki_agent_core::resources::Capacity;
use kontiki_agent_images::CredentialSources;
use kontiki_config::AgentConfig;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::Identity;
use kontiki_runtime::Runtime;
use kontiki_scheme::kind::Kind;
use kontiki_traffic::Launcher;

use crate::hollow_host::Host;
use crate::parsed_keys::ParsedKeys;
use crate::runtime_warnings::RuntimeWarnings;

/// The inputs of one agent. Keys of the config file have no field here: read them from `config`.
#[derive(Clone)]
pub struct Setup {
    /// The config file, with the flags applied.
    pub config: Arc<AgentConfig>,
    /// The parsed values of the keys that `config` holds as text.
    pub parsed: ParsedKeys,
    pub replicas: Arc<ReplicaPicker>,
    /// The node's certificate. Its common name must be `system:node:NAME`.
    pub tls: Identity,
    pub runtime: Arc<dyn Runtime>,
    /// `None` unless the runtime is the built-in containerd.
    pub runtime_warnings: Option<RuntimeWarnings>,
    /// Where the node finds credentials for image registries.
    pub credential_sources: CredentialSources,
    /// The total resources of the node. If this is `None`, they are read from the machine.
    pub capacity: Option<Capacity>,
    /// The definition of the API kind Pod, which is used to default and validate the manifests of
    /// static pods. The caller supplies it, so that the agent need not be recompiled when a kind's
    /// code changes. `None` disables static pods.
    pub pod_kind: Option<&'static Kind>,
    /// How to start the traffic process, which serves DNS and the proxy. `None` starts no process.
    pub traffic: Option<Launcher>,
    /// The version of Kontiki that the node reports.
    pub version: String,
    /// The state that the hollow (simulated) nodes of this process share. `None` for a real node.
    pub hollow_host: Option<Arc<Host>>,
}

impl Setup {
    /// Whether the node only simulates its containers and its network.
    pub fn is_hollow(&self) -> bool {
        self.hollow_host.is_some()
    }
}
