//! Finds out what this machine has: its addresses, its programs, and what is installed of Kontiki.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};

use anyhow::Result;
use ipnet::Ipv4Net;
use kontiki_config::{AgentConfig, InheritedSettings, ServerConfig};
use kontiki_pki::Token;

use crate::access;
use crate::install::checks::Firewall;
use crate::install::protocol::{Facts, InstalledNode, InstalledReplica, Membership, Networks};
use crate::machine::{Machine, Role, RoleConfig, has_program};

/// A program, and the arguments of the calls with which it installs nftables.
type PackageManager = (&'static str, &'static [&'static [&'static str]]);

const PACKAGE_MANAGERS: [PackageManager; 3] = [
    // A new machine often holds the lock of dpkg for its first updates.
    ("apt-get", &[&["update"], &["install", "-y", "-o", "DPkg::Lock::Timeout=120", "nftables"]]),
    ("dnf", &[&["install", "-y", "nftables"]]),
    ("zypper", &[&["--non-interactive", "install", "nftables"]]),
];

pub fn package_manager() -> Option<PackageManager> {
    PACKAGE_MANAGERS.into_iter().find(|(program, _)| has_program(program))
}

pub async fn gather(machine: &Machine) -> Result<Facts> {
    let server = installed::<ServerConfig>(machine)?;
    let agent = installed::<AgentConfig>(machine)?;
    let name = server.as_ref().map(RoleConfig::name).or(agent.as_ref().map(RoleConfig::name));
    let addresses = addresses()?;
    let advertised = server.as_ref().and_then(|it| it.advertise.parse::<SocketAddrV4>().ok());
    let node_address = agent.as_ref().and_then(|agent| {
        let interface = agent.node_interface.as_ref();
        let on_interface = addresses.iter().find(|(name, _)| Some(name) == interface);
        agent.node_address.or(on_interface.map(|(_, address)| address.addr()))
    });
    let replica = match server {
        Some(config) => Some(replica(machine, config).await?),
        None => None,
    };
    let node = agent.map(|config| InstalledNode {
        membership: membership(&config),
        interface: config.node_interface,
        pod_network: config.pod_network,
    });
    Ok(Facts {
        name: name.unwrap_or_else(kontiki_config::host_name),
        primary_address: Some(kontiki_config::primary_address()).filter(|it| !it.is_loopback()),
        configured_address: advertised.map(|it| *it.ip()).or(node_address),
        addresses,
        replica,
        node,
        has_nftables: has_program("nft"),
        has_package_manager: package_manager().is_some(),
        has_firewall: Firewall::find(machine).await.is_some(),
        busy_web_ports: [80, 443].into_iter().filter(|port| is_busy(*port)).collect(),
    })
}

/// The config of a role. A machine that has a cluster's data but no config counts too, for example
/// after a restore.
fn installed<T: RoleConfig>(machine: &Machine) -> Result<Option<T>> {
    let without_config = || Some(machine.resolve(T::default())).filter(T::has_joined);
    Ok(machine.load_resolved::<T>()?.or_else(without_config))
}

async fn replica(machine: &Machine, mut config: ServerConfig) -> Result<InstalledReplica> {
    InheritedSettings::load(&config.data_dir)?.apply(&mut config)?;
    let config = config.complete()?;
    Ok(InstalledReplica {
        membership: membership(&config),
        is_running: machine.systemd().state(&Role::Server.unit()).await?.pid.is_some(),
        api_endpoint: config.advertise,
        peer_endpoint: config.advertise_peer,
        networks: Networks { pods: config.cluster_cidr, services: config.service_cidr },
        virtual_ip: config.virtual_ip,
    })
}

/// An installation that was interrupted early has neither CAs nor a token, and fits any cluster.
fn membership(config: &impl RoleConfig) -> Membership {
    let has_joined = config.has_joined();
    let authorities = match config.ca_pem() {
        Ok(ca_pem) if has_joined => access::digests(&ca_pem),
        _ => {
            let token = config.join().and_then(|join| Token::parse(&join.token().ok()?).ok());
            Vec::from_iter(token.map(|it| it.ca_digest))
        }
    };
    Membership { has_joined, authorities }
}

fn addresses() -> Result<Vec<(String, Ipv4Net)>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|it| {
        let address = it.address?.as_sockaddr_in()?.ip();
        let mask = it.netmask?.as_sockaddr_in()?.ip();
        Some((it.interface_name, Ipv4Net::with_netmask(address, mask).ok()?))
    });
    Ok(addresses.collect())
}

fn is_busy(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
        .is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
}
