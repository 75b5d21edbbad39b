//! `kontiki gateway`: runs only the REST API, in front of the replicas.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;

use crate::config::{self, GatewayConfig};
use crate::gateway;
use crate::serving::{self, JoinArgs};

/// Run a stateless REST gateway in front of the replicas.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override what it says
    #[arg(long)]
    config: Option<PathBuf>,
    /// Name of the gateway [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// host:port of a replica; may be given several times
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Where its keys are kept
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Address for clients
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// A further name or address of it, for its certificate; may be given several times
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
    serving::begin()?;
    let config = merge(args)?;
    config::checks::gateway(&config).start("kontiki-gateway")?;
    gateway::run(config.complete()?).await
}

fn merge(args: Args) -> Result<GatewayConfig> {
    let mut config = match &args.config {
        Some(path) => config::load(path)?,
        None => GatewayConfig::default(),
    };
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
    Ok(config)
}
