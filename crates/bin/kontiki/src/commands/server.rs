//! `kontiki server`: one replica of the control plane.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use kontiki_config::ServerConfig;
use kontiki_consensus::StartError;
use kontiki_server::cluster_settings;

use super::upgrade::process as upgrade;
use crate::daemon::{self, JoinArgs};
use crate::preflight;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    pub(super) config: Option<PathBuf>,
    /// Name of the replica [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Directory for the Raft log, the state and the keys
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Address to serve the API on
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Address to serve other replicas on
    #[arg(long)]
    peer_listen: Option<SocketAddr>,
    /// host:port at which clients reach this replica
    #[arg(long)]
    advertise: Option<String>,
    /// host:port at which other replicas reach this one
    #[arg(long)]
    advertise_peer: Option<String>,
    /// An unused address in the replicas' subnet, which is always held by one serving replica
    #[arg(long, value_name = "IP")]
    virtual_ip: Option<Ipv4Addr>,
    /// A DNS name or load balancer in front of all replicas, for kubeconfigs and certificates
    #[arg(long, value_name = "HOST[:PORT]")]
    control_plane_endpoint: Option<String>,
    /// Pod network; a replica that joins or is restored inherits it
    #[arg(long)]
    cluster_cidr: Option<String>,
    /// Service network; a replica that joins or is restored inherits it
    #[arg(long)]
    service_cidr: Option<String>,
    #[command(flatten)]
    join: JoinArgs,
    /// Audit policy (audit.k8s.io/v1)
    #[arg(long, requires = "audit_log_file")]
    audit_policy_file: Option<PathBuf>,
    /// File to write the audit log to
    #[arg(long)]
    audit_log_file: Option<PathBuf>,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
}

/// Runs until SIGTERM.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    upgrade::launch(&args.config, &args.data_dir, ServerConfig::default().data_dir).await?;
    let config_file = args.config.clone();
    let mut config = merge(args, daemon::load_config(config_file.as_deref())?)?;
    let warnings = cluster_settings::inherit(&mut config)?;
    preflight::server(&config).start("kontiki-server")?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    daemon::protect_from_oom_killer();
    let config = config.complete()?;
    let data_dir = config.data_dir.clone();
    let is_enabled = config.remote_upgrade;
    upgrade::run(&data_dir, is_enabled, kontiki_server::run(config, super::version::BUILD))
        .await
        .map_err(|error| with_salvage_advice(error, &data_dir, config_file.as_deref()))
}

/// The storage error recommends replacing a replica with a damaged log. For a cluster's only replica, that would lose all data.
fn with_salvage_advice(
    error: anyhow::Error,
    data_dir: &Path,
    config_file: Option<&Path>,
) -> anyhow::Error {
    let Some(StartError::Storage(reason)) = error.downcast_ref() else {
        return error;
    };
    // Storage errors start with the affected path.
    let is_in = |name| {
        let path = data_dir.join(kontiki_config::STORE).join(name);
        reason.starts_with(&*path.to_string_lossy())
    };
    if !is_in("log") && !is_in("watermark") {
        return error;
    }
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

/// Overrides a config with the flags.
pub(super) fn merge(args: Args, mut config: ServerConfig) -> Result<ServerConfig> {
    if let Some(file) = &args.config {
        config.stated = ServerConfig::shared_keys_in(file)?;
    }
    for (key, flag) in [("cluster-cidr", &args.cluster_cidr), ("service-cidr", &args.service_cidr)]
    {
        config.stated.extend(flag.as_ref().map(|_| key.to_owned()));
    }
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(name, data_dir, listen, peer_listen, log);
    set!(advertise, advertise_peer, cluster_cidr, service_cidr);
    config.virtual_ip = args.virtual_ip.or(config.virtual_ip);
    config.control_plane_endpoint = args.control_plane_endpoint.or(config.control_plane_endpoint);
    config.audit_policy_file = args.audit_policy_file.or(config.audit_policy_file);
    config.audit_log_file = args.audit_log_file.or(config.audit_log_file);
    config.join = args.join.config().or(config.join);
    Ok(config)
}
