//! The flags of `kontiki agent`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::AgentConfig;
use kontiki_local::process::KILL_PODS;

use crate::{JoinArgs, NodeArgs};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long)]
    node_name: Option<String>,
    /// Directory for keys and pod files
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// host:port of a replica; repeatable. Other replicas are discovered
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Address at which other nodes reach this one [default: detected]
    #[arg(long)]
    node_address: Option<Ipv4Addr>,
    /// How pods reach pods on other machines: vxlan, routes or wireguard [default: vxlan]
    #[arg(long, value_name = "BACKEND")]
    pod_network: Option<String>,
    /// MTU of pods [default: the MTU of the machine's link, minus the overhead of a tunnel]
    #[arg(long)]
    mtu: Option<u32>,
    /// IPv6 address at which other nodes reach this one, in dual-stack clusters [default: detected]
    #[arg(long)]
    node_ipv6_address: Option<Ipv6Addr>,
    /// Interface whose addresses the node uses and follows [default: that of the default route]
    #[arg(long, value_name = "NAME", conflicts_with = "node_address")]
    node_interface: Option<String>,
    /// Node label; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    join: JoinArgs,
    /// File with the resolvers and search domains for pods; "" for none [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<std::ffi::OsString>,
    /// Socket of the Docker Engine
    #[arg(long)]
    docker_host: Option<String>,
    #[command(flatten)]
    ingress: IngressArgs,
    /// Run this many simulated nodes, named after --node-name and numbered, instead of a real one
    #[arg(long, value_name = "N")]
    pub hollow: Option<u32>,
    /// Average milliseconds that a simulated container takes to start or stop; 0 measures the
    /// control plane alone [default: 125]
    #[arg(long, value_name = "MS")]
    hollow_start_ms: Option<u64>,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
    /// Remove this node's containers, traffic process, network interfaces and firewall rules
    /// instead of running it
    #[arg(long)]
    pub cleanup: bool,
    /// With --cleanup: also remove the pause image, or the built-in containerd and all its images
    #[arg(long, requires = "cleanup")]
    pub purge: bool,
    /// With --cleanup: do not contact the runtime; the containers of an external one remain
    #[arg(long, requires = "cleanup", hide = true)]
    pub without_runtime: bool,
    /// With --cleanup: kill running containers, without their grace periods
    #[arg(long, env = KILL_PODS, hide_env = true)]
    pub now: bool,
    #[command(flatten, next_help_heading = "With --hollow, as an administrator")]
    pub kubeconfig: KubeconfigArgs,
}

/// Overrides a config with the flags, and fills in the defaults that depend on the machine.
pub fn merge(args: Args, mut config: AgentConfig) -> AgentConfig {
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(node_name, data_dir, docker_host, hollow, log);
    args.ingress.merge(&mut config);
    args.node.merge(&mut config);
    config.hollow_start_ms = args.hollow_start_ms.or(config.hollow_start_ms);
    if !args.servers.is_empty() {
        config.servers = args.servers;
    }
    if !args.labels.is_empty() {
        config.labels = args.labels;
    }
    config.pod_network = args.pod_network.or(config.pod_network);
    config.mtu = args.mtu.or(config.mtu);
    config.resolv_conf = args.resolv_conf.map(PathBuf::from).or(config.resolv_conf);
    // `node-address` and `node-interface` cannot be combined. So if either flag is given, both
    // values from the config file are replaced.
    if args.node_address.is_some() || args.node_interface.is_some() {
        config.node_address = args.node_address;
        config.node_interface = args.node_interface;
    }
    config.node_ipv6_address = args.node_ipv6_address.or(config.node_ipv6_address);
    config.join = args.join.config().or(config.join);
    if config.node_name.is_empty() {
        config.node_name = kontiki_config::host_name();
    }
    config.with_local_defaults()
}

#[derive(Debug, clap::Args)]
struct IngressArgs {
    /// Address of a load balancer whose X-Forwarded-* headers Ingresses and Gateways trust;
    /// repeatable
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    ingress_trusted_proxies: Vec<String>,
    /// PEM certificate for Ingress and Gateway hosts that have no certificate of their own
    #[arg(long, value_name = "FILE")]
    ingress_default_cert_file: Option<PathBuf>,
    /// Private key for --ingress-default-cert-file
    #[arg(long, value_name = "FILE")]
    ingress_default_key_file: Option<PathBuf>,
}

impl IngressArgs {
    /// Overrides the config file's settings.
    fn merge(self, config: &mut AgentConfig) {
        if !self.ingress_trusted_proxies.is_empty() {
            config.ingress_trusted_proxies = self.ingress_trusted_proxies;
        }
        if self.ingress_default_cert_file.is_some() {
            config.ingress_default_cert_file = self.ingress_default_cert_file;
        }
        if self.ingress_default_key_file.is_some() {
            config.ingress_default_key_file = self.ingress_default_key_file;
        }
    }
}
