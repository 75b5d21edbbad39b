//! The flags of a node that `kontiki agent` and `kontiki install` share.

use std::net::IpAddr;

use kontiki_config::{AgentConfig, RuntimeKind};

#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub struct NodeArgs {
    /// Container runtime: docker, builtin (the containerd that Kontiki carries), or the socket of a
    /// containerd [default: as before, or else docker; `install` chooses builtin without Docker]
    #[arg(long)]
    runtime: Option<RuntimeKind>,
    /// Taint that the node gets when it first registers; repeatable
    #[arg(long = "taint", value_name = "KEY[=VALUE]:EFFECT")]
    taints: Vec<String>,
    /// Role that the node gets when it first registers, such as worker; repeatable
    #[arg(long = "role", value_name = "NAME")]
    roles: Vec<String>,
    /// Address of the node of type ExternalIP; repeatable
    #[arg(long = "node-external-address", value_name = "IP")]
    node_external_addresses: Vec<IpAddr>,
    /// Port at which monitoring tools reach the node; 0 turns it off [default: 10250]
    #[arg(long, value_name = "PORT")]
    kubelet_port: Option<u16>,
}

impl NodeArgs {
    pub fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub fn merge(self, config: &mut AgentConfig) {
        if let Some(runtime) = self.runtime {
            config.runtime = Some(runtime.to_string());
        }
        if !self.taints.is_empty() {
            config.taints = self.taints;
        }
        if !self.roles.is_empty() {
            config.roles = self.roles;
        }
        if !self.node_external_addresses.is_empty() {
            config.node_external_addresses = self.node_external_addresses;
        }
        config.kubelet_port = self.kubelet_port.or(config.kubelet_port);
    }
}
