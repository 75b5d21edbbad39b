//! `kontiki gateway`: runs only the REST API, in front of the replicas.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use kontiki_config::GatewayConfig;
use kontiki_server::gateway;

use super::upgrade::process as upgrade;
use crate::daemon::{self, JoinArgs};
use crate::preflight;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    pub(super) config: Option<PathBuf>,
    /// Name of the gateway [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// host:port of a replica; repeatable
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Directory for the gateway's keys
    #[arg(long)]
    data_dir: Option<PathBuf>,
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

/// Runs until SIGTERM.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    upgrade::launch(&args.config, &args.data_dir, GatewayConfig::default().data_dir).await?;
    let config = daemon::load_config(args.config.as_deref())?;
    let config = merge(args, config);
    preflight::gateway(&config).start("kontiki-gateway")?;
    daemon::protect_from_oom_killer();
    let (data_dir, is_enabled) = (config.data_dir.clone(), config.remote_upgrade);
    upgrade::run(&data_dir, is_enabled, gateway::run(config.complete()?)).await
}

/// Overrides a config with the flags.
pub(super) fn merge(args: Args, mut config: GatewayConfig) -> GatewayConfig {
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
