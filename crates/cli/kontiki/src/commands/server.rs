//! `kontiki server`: one replica of the control plane.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use kontiki_consensus::StartError;

use crate::config::{self, ServerConfig, checks};
use crate::server;
use crate::serving::{self, JoinArgs};

/// Run one replica of the control plane.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override what it says
    #[arg(long)]
    config: Option<PathBuf>,
    /// Name of the replica [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Where log, state and keys are kept
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Address of the API
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Address for peers
    #[arg(long)]
    peer_listen: Option<SocketAddr>,
    /// host:port under which clients reach this replica
    #[arg(long)]
    advertise: Option<String>,
    /// host:port under which peers reach this replica
    #[arg(long)]
    advertise_peer: Option<String>,
    /// An unused address on the replicas' link, which one serving replica holds for all
    #[arg(long, value_name = "IP")]
    virtual_ip: Option<Ipv4Addr>,
    /// A name that leads to all replicas, for kubeconfigs and certificates
    #[arg(long, value_name = "HOST[:PORT]")]
    control_plane_endpoint: Option<String>,
    /// Network of pods, the same on all replicas
    #[arg(long)]
    cluster_cidr: Option<String>,
    /// Network of Services, the same on all replicas
    #[arg(long)]
    service_cidr: Option<String>,
    #[command(flatten)]
    join: JoinArgs,
    /// What the audit log records: an audit.k8s.io/v1 Policy
    #[arg(long, requires = "audit_log_file")]
    audit_policy_file: Option<PathBuf>,
    /// Where the audit log is written
    #[arg(long)]
    audit_log_file: Option<PathBuf>,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
}

/// Runs until SIGTERM.
pub async fn run(args: Args) -> Result<()> {
    serving::begin()?;
    let config_file = args.config.clone();
    let config = merge(args)?;
    checks::server(&config).start("kontiki-server")?;
    let config = config.complete()?;
    let data_dir = config.data_dir.clone();
    server::run(config)
        .await
        .map_err(|error| with_salvage_advice(error, &data_dir, config_file.as_deref()))
}

/// Storage advises to replace a replica whose log is damaged. A cluster's only replica would lose everything that way.
fn with_salvage_advice(
    error: anyhow::Error,
    data_dir: &Path,
    config_file: Option<&Path>,
) -> anyhow::Error {
    let Some(StartError::Storage(why)) = error.downcast_ref() else {
        return error;
    };
    // Errors of storage begin with the path that they are about.
    let is_about = |name| {
        let path = data_dir.join(server::STORE).join(name);
        why.starts_with(&*path.to_string_lossy())
    };
    if !is_about("log") && !is_about("watermark") {
        return error;
    }
    let has_data_dir = |file: &&Path| {
        config::load::<ServerConfig>(file).is_ok_and(|config| config.data_dir == data_dir)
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

fn merge(args: Args) -> Result<ServerConfig> {
    let mut config = match &args.config {
        Some(path) => config::load(path)?,
        None => ServerConfig::default(),
    };
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(
        name,
        data_dir,
        listen,
        peer_listen,
        advertise,
        advertise_peer,
        cluster_cidr,
        service_cidr,
        log
    );
    config.virtual_ip = args.virtual_ip.or(config.virtual_ip);
    config.control_plane_endpoint = args
        .control_plane_endpoint
        .or(config.control_plane_endpoint);
    config.audit_policy_file = args.audit_policy_file.or(config.audit_policy_file);
    config.audit_log_file = args.audit_log_file.or(config.audit_log_file);
    config.join = args.join.config().or(config.join);
    Ok(config)
}
