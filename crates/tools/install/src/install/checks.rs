//! Checks a machine and a config before anything is written, so that the usual mistakes leave
//! nothing behind.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_base::cluster_id::generation;
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_config::{AgentConfig, GatewayConfig, ServerConfig};
use kontiki_daemon::preflight;
use kontiki_join::successor;
use kontiki_local::networks::UsedNetworks;
use kontiki_pki::Token;

use super::InheritSettings;
use super::draft::Draft;
use crate::machine::{Machine, Role, RoleConfig, has_program};
use crate::{access, runtime};

/// The free space that a new replica needs. With less, it would soon refuse writes.
const MIN_FREE_BYTES: u64 = 256 << 20;

pub async fn server(
    machine: &Machine,
    draft: &Draft<ServerConfig>,
    inherit: InheritSettings,
) -> Result<()> {
    check_same_generation(draft).await?;
    let config = &mut draft.config.clone();
    for warning in inherit(config)? {
        kontiki_io::output::warn(&warning);
    }
    preflight::server(config).ensure_valid()?;
    config.clone().complete()?;
    let ports = [("--listen", config.listen), ("--peer-listen", config.peer_listen)];
    check_ports(machine, Role::Server, &ports).await?;
    if !draft.has_joined {
        check_space(&config.data_dir)?;
    }
    if config.join.is_some() {
        can_join(draft).await
    } else {
        machine.data_dir(config).check_no_second_cluster()
    }
}

/// Fails if this machine's existing replica is told to join a cluster that a restore or recovery
/// has separated from its own. The token does not show that, because both clusters have the same
/// certificate authority.
async fn check_same_generation(draft: &Draft<ServerConfig>) -> Result<()> {
    let dir = &draft.config.data_dir;
    if !draft.has_joined {
        return Ok(());
    }
    let Some(endpoint) = &draft.join_endpoint else {
        return Ok(());
    };
    let Identity { cluster_id, .. } = kontiki_config::load(&dir.join(IDENTITY))?;
    let asking = async { Ok(successor::generation_at(endpoint, dir, &cluster_id).await) };
    let found = access::with_timeout(asking).await.ok().flatten();
    if found.is_some_and(|it| it != generation(&cluster_id)) {
        let dir = dir.display();
        bail!(
            "this machine has a replica of cluster {cluster_id}. Since a restore or recovery, the \
             cluster at {endpoint} is a separate cluster. To join the cluster at that address, \
             run `systemctl stop kontiki@server` and `mv {dir} {dir}.old`. Then run this command \
             again."
        );
    }
    Ok(())
}

/// Checks what only matters for a node on the machine of a replica.
pub fn node_beside(replica: &Draft<ServerConfig>, node: &Draft<AgentConfig>) -> Result<()> {
    if replica.has_joined {
        return Ok(());
    }
    let config = &replica.config;
    if node.has_joined {
        let token = token(replica)?;
        if token.is_none_or(|token| !access::is_token_for(&token, &node.config)) {
            bail!(
                "this machine is a node of another cluster. To add a replica to that cluster, use \
                 the command that `kontiki token create --role server` prints there. Otherwise, \
                 run `kontiki uninstall` first."
            );
        }
    } else if config.join.is_none() {
        let pods = &config.cluster_cidr;
        let services = &config.service_cidr;
        UsedNetworks::read().choose(Some(pods), Some(services))?;
    }
    Ok(())
}

pub async fn agent(draft: &Draft<AgentConfig>) -> Result<()> {
    let config = &draft.config;
    preflight::agent(config, false).ensure_valid()?;
    if config.hollow > 0 {
        bail!("simulated nodes cannot be installed. Remove `hollow` from the config.");
    }
    runtime::check(config, &config.runtime_kind()?).await
}

pub fn nftables() -> Result<()> {
    ensure!(has_program("nft"), "the program nft is missing. Install the package nftables.");
    Ok(())
}

pub async fn gateway(machine: &Machine, draft: &Draft<GatewayConfig>) -> Result<()> {
    preflight::gateway(&draft.config).ensure_valid()?;
    can_join(draft).await?;
    draft.config.clone().complete()?;
    check_ports(machine, Role::Gateway, &[("--listen", draft.config.listen)]).await
}

/// Checks that a machine that has not joined yet has a token, and reaches the replica.
pub async fn can_join<T: RoleConfig>(draft: &Draft<T>) -> Result<()> {
    if draft.has_joined {
        return Ok(());
    }
    let advice = || {
        let role = T::ROLE.token_role();
        format!("`kontiki token create --role {role}` prints the whole command")
    };
    let token = token(draft).with_context(|| format!("no usable join token ({})", advice()))?;
    let (Some(join), Some(_)) = (draft.config.join(), token) else {
        bail!("--join and --token-file are missing. {}.", advice());
    };
    let connect = async { Ok(kontiki_outbound::tcp::connect(&join.endpoint).await?) };
    access::with_timeout(connect).await.with_context(|| {
        format!(
            "cannot reach {}. Check the address, that the replica runs, and that firewalls allow \
             this port. Cause",
            join.endpoint
        )
    })?;
    Ok(())
}

/// The token that was given, or else the one of the installed config.
fn token<T: RoleConfig>(draft: &Draft<T>) -> Result<Option<Token>> {
    match (&draft.token, draft.config.join()) {
        (None, Some(join)) => Token::parse(&join.token()?).map(Some),
        (token, _) => Ok(token.clone()),
    }
}

async fn check_ports(machine: &Machine, role: Role, ports: &[(&str, SocketAddr)]) -> Result<()> {
    // A service that runs holds its ports itself.
    let is_stopped = machine.systemd().state(&role.unit()).await?.is_stopped;
    for (flag, address) in ports {
        if address.port() == 0 {
            bail!("{flag} {address} needs a fixed port");
        }
        let Some(Err(error)) = is_stopped.then(|| TcpListener::bind(address)) else {
            continue;
        };
        if error.kind() == ErrorKind::AddrInUse {
            bail!(
                "{address} is in use. Stop the program that listens there, or choose another \
                 {flag}. If that program is a local cluster, `kontiki stop` stops it."
            );
        }
        return Err(error).context(format!("cannot listen on {address} ({flag})"));
    }
    Ok(())
}

fn check_space(data_dir: &Path) -> Result<()> {
    let mut dirs = data_dir.ancestors();
    let Some(found) = dirs.find_map(|dir| nix::sys::statvfs::statvfs(dir).ok()) else {
        return Ok(());
    };
    let free_bytes = found.blocks_available().saturating_mul(found.fragment_size());
    if free_bytes < MIN_FREE_BYTES {
        bail!(
            "{} has {} free, but a replica needs at least {}. Free some space, or choose another \
             --data-dir.",
            data_dir.display(),
            kontiki_io::output::size(free_bytes),
            kontiki_io::output::size(MIN_FREE_BYTES)
        );
    }
    Ok(())
}

pub enum Firewall {
    Firewalld,
    Ufw,
}

impl Firewall {
    /// The firewall that is active on this machine.
    pub async fn find(machine: &Machine) -> Option<Self> {
        let firewalld = machine.systemd().state("firewalld.service").await;
        if firewalld.is_ok_and(|state| !state.is_stopped) {
            return Some(Self::Firewalld);
        }
        let ufw = std::fs::read_to_string(machine.path("/etc/ufw/ufw.conf")).unwrap_or_default();
        ufw.lines().any(|line| line.trim() == "ENABLED=yes").then_some(Self::Ufw)
    }
}

/// Prints how to open a service's ports if the machine has a firewall. Whom to let in is the
/// administrator's decision.
pub async fn advise_on_firewall(machine: &Machine, addresses: &[SocketAddr]) {
    let ports: Vec<String> = addresses
        .iter()
        .filter(|it| !it.ip().is_loopback())
        .map(|it| it.port().to_string())
        .collect();
    if ports.is_empty() {
        return;
    }
    let command = match Firewall::find(machine).await {
        Some(Firewall::Firewalld) => {
            let flags: Vec<String> =
                ports.iter().map(|it| format!("--add-port={it}/tcp")).collect();
            let flags = flags.join(" ");
            format!("sudo firewall-cmd --permanent {flags} && sudo firewall-cmd --reload")
        }
        Some(Firewall::Ufw) => format!("sudo ufw allow {}/tcp", ports.join(",")),
        None => return,
    };
    println!("This machine has a firewall. If you have not let other machines in yet, run:");
    println!("  {command}");
}
