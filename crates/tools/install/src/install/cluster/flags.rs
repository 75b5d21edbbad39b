//! The flags of `install cluster`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use kontiki_config::RuntimeKind;

use super::destination::Destination;

const ADDRESSES: &str = "Addresses and networks";
const SETTINGS: &str = "Certificates, backups and notifications";

#[derive(Debug, Default, clap::Args)]
pub struct ClusterFlags {
    /// The machines, as you would give them to ssh. The user must be root, or may use sudo
    #[arg(required = true, value_name = "[USER@]HOST")]
    pub machines: Vec<Destination>,
    /// Name of the context in your kubeconfig, and of the cluster in notifications [default: as
    /// before, or else the host name of the first machine]
    #[arg(long)]
    pub name: Option<String>,
    /// How many machines are replicas of the control plane, besides being nodes [default: 3, or 1
    /// with fewer than three machines]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub replicas: Option<u8>,
    /// Directory with the files of this release, for machines of another architecture
    #[arg(long, value_name = "DIR")]
    pub release: Option<PathBuf>,
    /// Configuration file of ssh [default: ~/.ssh/config]
    #[arg(long, value_name = "FILE")]
    pub ssh_config: Option<PathBuf>,
    /// Container runtime of the nodes: docker or builtin [default: docker if a machine has it]
    #[arg(long)]
    pub runtime: Option<RuntimeKind>,
    /// Only check the machines, and show what they would become
    #[arg(long)]
    pub dry_run: bool,

    /// An unused address in the machines' subnet, for the API and the applications. It moves to
    /// another machine when one fails
    #[arg(long, value_name = "IP", help_heading = ADDRESSES)]
    pub virtual_ip: Option<Ipv4Addr>,
    /// A DNS name or load balancer in front of all replicas, for kubeconfigs and certificates
    #[arg(long, value_name = "HOST[:PORT]", help_heading = ADDRESSES)]
    pub control_plane_endpoint: Option<String>,
    /// Interface over which the machines reach each other [default: that of the default route]
    #[arg(long, value_name = "NAME", help_heading = ADDRESSES)]
    pub interface: Option<String>,
    /// How pods reach pods on other machines [default: vxlan]
    #[arg(long, value_name = "BACKEND", help_heading = ADDRESSES)]
    #[arg(value_parser = ["vxlan", "routes", "wireguard"])]
    pub pod_network: Option<String>,
    /// Pod network, which can later only grow
    #[arg(long, help_heading = ADDRESSES)]
    pub cluster_cidr: Option<String>,
    /// Service network, which cannot be changed later
    #[arg(long, help_heading = ADDRESSES)]
    pub service_cidr: Option<String>,

    /// Get certificates from Let's Encrypt, with this contact address. This accepts its terms of
    /// service
    #[arg(long, value_name = "ADDRESS", help_heading = SETTINGS)]
    pub acme_email: Option<String>,
    /// Back up the cluster and its volumes every hour, to s3://BUCKET/PREFIX or to a directory that
    /// all replicas have mounted
    #[arg(long, value_name = "DESTINATION", help_heading = SETTINGS)]
    pub backup_to: Option<String>,
    /// File with the age key to which backups are encrypted. It is created if it does not exist,
    /// and only the public key leaves this computer
    #[arg(long, value_name = "FILE", help_heading = SETTINGS)]
    pub backup_key: Option<PathBuf>,
    /// File with the access key of the bucket, in the format of ~/.aws/credentials
    #[arg(long, value_name = "FILE", help_heading = SETTINGS)]
    pub backup_credentials: Option<PathBuf>,
    /// Send notifications to this webhook, chat, ntfy topic or mail server; repeatable
    #[arg(long, value_name = "URL", help_heading = SETTINGS)]
    pub notify: Vec<String>,
    /// A URL that the cluster calls every minute, so that a monitor notices if it dies
    #[arg(long, value_name = "URL", help_heading = SETTINGS)]
    pub heartbeat: Option<String>,
    /// Any other cluster setting, as for `kontiki config set`; repeatable
    #[arg(long, value_name = "KEY=VALUE", help_heading = SETTINGS)]
    pub set: Vec<String>,
    /// A cluster setting whose value is in a file; repeatable
    #[arg(long, value_name = "KEY=FILE", help_heading = SETTINGS)]
    pub set_file: Vec<String>,
}
