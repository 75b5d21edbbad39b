//! The flags of `install server` and `install agent`, and how they change a config.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Result;
use kontiki_config::{AgentConfig, ServerConfig};
use kontiki_daemon::{JoinArgs, NodeArgs, server};
use kontiki_io::files::DEFAULT_DOCKER_HOST;
use kontiki_local_engine::docker;

#[derive(Debug, clap::Args)]
pub struct ServerFlags {
    /// Install only the replica, so that this machine runs no pods
    #[arg(long, conflicts_with_all = ["NodeFlags", "NodeArgs", "sample"])]
    pub no_node: bool,
    /// Also deploy a sample web server behind an Ingress, and wait until its pod is ready
    #[arg(long, conflicts_with = "join")]
    pub sample: bool,
    #[command(flatten)]
    pub server: server::Args,
    #[command(flatten, next_help_heading = "Options of the node")]
    pub node: NodeFlags,
    #[command(flatten, next_help_heading = "Options of the node")]
    pub shared: NodeArgs,
}

#[derive(Debug, clap::Args)]
pub struct AgentFlags {
    /// Config file to start from. Flags override its settings
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long, alias = "name")]
    node_name: Option<String>,
    /// Directory for keys and pod files
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// host:port of a replica; repeatable. Other replicas are discovered
    #[arg(long = "server")]
    servers: Vec<String>,
    #[command(flatten)]
    join: JoinArgs,
    #[command(flatten)]
    node: NodeFlags,
    #[command(flatten)]
    shared: NodeArgs,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
}

/// The settings of a node that are also available on the machine of a replica.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub struct NodeFlags {
    /// Address at which other nodes reach this one [default: detected]
    #[arg(long)]
    node_address: Option<Ipv4Addr>,
    /// Interface whose addresses the node uses and follows [default: that of the default route]
    #[arg(long, value_name = "NAME", conflicts_with = "node_address")]
    node_interface: Option<String>,
    /// How pods reach pods on other machines [default: vxlan]
    #[arg(long, value_name = "BACKEND", value_parser = ["vxlan", "routes", "wireguard"])]
    pod_network: Option<String>,
    /// MTU of pods [default: the MTU of the machine's link, minus the overhead of the tunnel]
    #[arg(long)]
    mtu: Option<u32>,
    /// Node label; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    /// Socket of the Docker Engine [default: $DOCKER_HOST, or else unix:///var/run/docker.sock]
    #[arg(long)]
    docker_host: Option<String>,
}

/// Overrides a replica's config with the flags of `kontiki server`.
pub fn server(flags: server::Args, before: ServerConfig) -> Result<ServerConfig> {
    let mut config = server::merge(flags, before.clone())?;
    for (path, before) in [
        (&mut config.audit_policy_file, before.audit_policy_file),
        (&mut config.audit_log_file, before.audit_log_file),
    ] {
        // The service does not start in the current directory.
        if *path != before {
            *path = path.as_ref().map(std::path::absolute).transpose()?;
        }
    }
    Ok(config)
}

impl AgentFlags {
    pub fn merge(self, config: AgentConfig) -> AgentConfig {
        let mut config = self.node.merge(config);
        self.shared.merge(&mut config);
        config.node_name = self.node_name.unwrap_or(config.node_name);
        config.data_dir = self.data_dir.unwrap_or(config.data_dir);
        config.log = self.log.unwrap_or(config.log);
        if !self.servers.is_empty() {
            config.servers = self.servers;
        }
        config.join = self.join.config().or(config.join);
        config
    }
}

impl NodeFlags {
    pub fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub fn merge(self, mut config: AgentConfig) -> AgentConfig {
        // An address and an interface exclude each other, so a flag for one overrides both keys.
        if self.node_address.is_some() || self.node_interface.is_some() {
            config.node_address = self.node_address;
            config.node_interface = self.node_interface;
        }
        config.pod_network = self.pod_network.or(config.pod_network);
        config.mtu = self.mtu.or(config.mtu);
        if !self.labels.is_empty() {
            config.labels = self.labels;
        }
        // Only a new node takes `DOCKER_HOST` from the environment. An existing node would lose its
        // containers if it moved to another engine.
        let is_new = config.join.is_none() && config.servers.is_empty();
        match self.docker_host {
            Some(host) => config.docker_host = host,
            None if is_new && config.docker_host == DEFAULT_DOCKER_HOST => {
                config.docker_host = docker::host();
            }
            None => {}
        }
        config
    }
}
