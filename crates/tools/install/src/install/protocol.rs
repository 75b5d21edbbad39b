//! The messages between `kontiki install cluster` and `kontiki install remote`, which it runs on
//! each machine over SSH. Each message is one line of JSON.
//!
//! Both ends are always the same version of Kontiki, so the messages may change between releases.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Precedes each line that a machine prints before the first message. It tells these lines from
/// the output of login scripts.
pub const MARKER: &str = "kontiki-install: ";
/// Follows the marker once the machine accepts requests.
pub const READY: &str = "ready";

/// This type does not implement `Debug`, because some requests hold credentials.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Returns [`Facts`].
    Inspect,
    /// Runs the checks of `kontiki install` with these arguments, and changes nothing.
    Check { arguments: Vec<String>, networks: Option<Networks>, backup_dir: Option<PathBuf> },
    /// Listens on those of these ports that are free, until the next `Install`. Returns whether the
    /// machine answers at the UDP port.
    Listen { tcp_ports: Vec<u16>, udp_port: Option<u16> },
    /// Returns one [`Reachability`] for each target.
    Probe { targets: Vec<Target> },
    /// Installs the package nftables.
    InstallNftables,
    /// Runs `kontiki install` with these arguments, and with the token as its standard input.
    Install { arguments: Vec<String>, token: Option<String> },
    /// Returns whether this backup is on a file system that does not belong to this machine alone.
    HasSharedBackup { file: PathBuf },
    /// A request to the cluster, with the credentials of the machine's replica.
    Admin(AdminRequest),
}

#[derive(Serialize, Deserialize)]
pub enum AdminRequest {
    /// Returns [`ClusterState`].
    State,
    /// Returns [`Credentials`].
    Credentials,
    /// Returns the leader's findings.
    Findings,
    /// Returns a join token.
    CreateToken {
        role: String,
    },
    DeleteToken {
        id: String,
    },
    /// Changes cluster settings, as `kontiki config set` does.
    Configure {
        values: BTreeMap<String, String>,
    },
    TestNotifications,
}

/// A request is answered by any number of `Output`s, and then by `Done` or `Failed`.
#[derive(Serialize, Deserialize)]
pub enum Reply {
    Output(String),
    Warning(String),
    Done(Value),
    Failed(String),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Facts {
    /// The name of the installed replica or node, or else the host name.
    pub name: String,
    /// The source address of the default route; `None` if the machine has no such route.
    pub primary_address: Option<Ipv4Addr>,
    /// The address that the installed configs name.
    pub configured_address: Option<Ipv4Addr>,
    /// Each IPv4 address with its prefix length, and the name of its interface.
    pub addresses: Vec<(String, Ipv4Net)>,
    pub replica: Option<InstalledReplica>,
    pub node: Option<InstalledNode>,
    pub has_nftables: bool,
    pub has_package_manager: bool,
    /// Whether firewalld or ufw is active.
    pub has_firewall: bool,
    /// Those of the ports 80 and 443 on which a program listens.
    pub busy_web_ports: Vec<u16>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Membership {
    /// False if an installation has begun, but has not got as far as joining a cluster.
    pub has_joined: bool,
    /// The digests of the CAs of the cluster that the machine has joined, or has a token for.
    pub authorities: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InstalledReplica {
    pub membership: Membership,
    pub is_running: bool,
    pub api_endpoint: String,
    pub peer_endpoint: String,
    pub networks: Networks,
    pub virtual_ip: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InstalledNode {
    pub membership: Membership,
    pub interface: Option<String>,
    pub pod_network: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Networks {
    pub pods: String,
    pub services: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Target {
    /// A `host:port`.
    Tcp(String),
    /// A port at which another machine echoes datagrams.
    Udp(SocketAddr),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reachability {
    Open,
    /// A machine has answered that nothing listens there.
    Refused,
    /// Nothing has answered, for this reason.
    Silent(String),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClusterState {
    pub version: String,
    pub members: Vec<Member>,
    pub ready_nodes: Vec<String>,
    /// The cluster settings that do not have their defaults. Credentials are placeholders.
    pub settings: BTreeMap<String, String>,
    /// The `host:port` in the kubeconfig of the replica that has answered.
    pub api_endpoint: String,
    /// The path or the URL of the newest backup.
    pub last_backup: Option<String>,
    pub backup_failure: Option<BackupFailure>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub api_endpoint: String,
    pub peer_endpoint: String,
    pub is_voter: bool,
    pub is_away: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub unix_ms: u64,
    pub message: String,
}

/// The administrator's credentials. The certificates and the key are in PEM format.
#[derive(Serialize, Deserialize)]
pub struct Credentials {
    pub ca_pem: String,
    pub cert_pem: String,
    pub key_pem: String,
    /// The extensions of the cluster's entry in the replica's kubeconfig.
    pub extensions: Vec<Value>,
}
