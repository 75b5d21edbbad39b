//! `kontiki server`: one replica of the control plane.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;

use crate::config::{self, ServerConfig};
use crate::serving::{self, JoinArgs};
use crate::{server, telemetry};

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
    let config = merge(args)?.complete()?;
    telemetry::start("kontiki-server", &config.log)?;
    server::run(config).await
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
