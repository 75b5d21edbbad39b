//! The flags of `kontiki gateway`, which `kontiki install gateway` takes too.

use std::net::SocketAddr;
use std::path::PathBuf;

use kontiki_config::GatewayConfig;

use crate::JoinArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Name of the gateway [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// host:port of a replica; repeatable
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Directory for the gateway's keys
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Address to serve clients on
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Additional host name or address for the gateway's certificate; repeatable
    #[arg(long = "host")]
    hosts: Vec<String>,
    #[command(flatten)]
    join: JoinArgs,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
}

/// Overrides a config with the flags.
pub fn merge(args: Args, mut config: GatewayConfig) -> GatewayConfig {
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(name, data_dir, listen, log);
    if !args.servers.is_empty() {
        config.servers = args.servers;
    }
    if !args.hosts.is_empty() {
        config.hosts = args.hosts;
    }
    config.join = args.join.config().or(config.join);
    config
}
