//! The flags of `kontiki server`, which `kontiki install server` takes too.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;
use kontiki_config::ServerConfig;

use crate::JoinArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Name of the replica [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Directory for the Raft log, the state and the keys
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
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

/// Overrides a config with the flags.
pub fn merge(args: Args, mut config: ServerConfig) -> Result<ServerConfig> {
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
