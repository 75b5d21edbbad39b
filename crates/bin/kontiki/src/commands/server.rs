//! `kontiki server`: one replica of the control plane.

use std::path::Path;

use anyhow::{Result, anyhow};
use kontiki_config::ServerConfig;
use kontiki_config::identity::IDENTITY;
use kontiki_consensus::StartError;
use kontiki_daemon::server::{Args, merge};
use kontiki_daemon::{self as daemon, preflight};

use crate::upgrade;

/// Runs until SIGTERM.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    let dir =
        upgrade::launch(&args.config, &args.data_dir, ServerConfig::default().data_dir).await?;
    let config_file = args.config.clone();
    let mut config = merge(args, daemon::load_config(config_file.as_deref())?)?;
    if config.join.is_none() {
        dir.check_no_second_cluster()?;
    }
    kontiki_consensus::release_reserved_space(&config.data_dir.join(kontiki_config::STORE))?;
    let warnings = kontiki_replica_settings::inherit(&mut config)?;
    preflight::server(&config).start("kontiki-server")?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    daemon::protect_from_oom_killer();
    daemon::purge_memory_in_background();
    let config = config.complete()?;
    dir.watch(IDENTITY)?;
    let data_dir = config.data_dir.clone();
    let is_enabled = config.remote_upgrade;
    upgrade::run(&data_dir, is_enabled, kontiki_server::run(config, super::version::BUILD))
        .await
        .map_err(|error| with_salvage_advice(error, &data_dir, config_file.as_deref()))
}

/// Adds advice to an error about a damaged log. The error itself recommends replacing the replica,
/// which would lose all data if this is the cluster's only replica.
fn with_salvage_advice(
    error: anyhow::Error,
    data_dir: &Path,
    config_file: Option<&Path>,
) -> anyhow::Error {
    if !matches!(error.downcast_ref(), Some(StartError::Log(_))) {
        return error;
    }
    let error = format!("{error:#}");
    let error = error.trim_end_matches('.');
    let has_data_dir = |file: &&Path| {
        kontiki_config::load::<ServerConfig>(file).is_ok_and(|config| config.data_dir == data_dir)
    };
    let flag = match config_file.filter(has_data_dir) {
        Some(file) => format!("--config {}", file.display()),
        None => format!("--data-dir {}", data_dir.display()),
    };
    anyhow!(
        "{error:#}. If the log is damaged and this is the cluster's only replica, keep the data directory instead and run \
         `kontiki member recover --salvage {flag}`"
    )
}
