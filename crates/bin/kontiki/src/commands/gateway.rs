//! `kontiki gateway`: runs only the REST API, in front of the replicas.

use anyhow::Result;
use kontiki_config::GatewayConfig;
use kontiki_daemon::gateway::{Args, merge};
use kontiki_daemon::{self as daemon, preflight};
use kontiki_server::gateway;

use crate::upgrade;

/// Runs until SIGTERM.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    let dir =
        upgrade::launch(&args.config, &args.data_dir, GatewayConfig::default().data_dir).await?;
    let config = daemon::load_config(args.config.as_deref())?;
    let config = merge(args, config);
    preflight::gateway(&config).start("kontiki-gateway")?;
    daemon::protect_from_oom_killer();
    daemon::purge_memory_in_background();
    dir.watch(daemon::data_dir::GATEWAY_CERTIFICATE)?;
    let data_dir = config.data_dir.clone();
    let is_enabled = config.remote_upgrade;
    upgrade::run(&data_dir, is_enabled, gateway::run(config.complete()?)).await
}
