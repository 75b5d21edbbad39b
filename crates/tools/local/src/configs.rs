//! The files of a local cluster: keys, the administrator's kubeconfig, and a configuration file for
//! each process.
//!
//! The settings are written last, and nothing is started before. A directory without them contains
//! no complete cluster.

mod config_file;
mod generated;
mod keys;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_apimachinery::volumes::MACHINE_LABEL;
use kontiki_client::kubeconfig::{self, ClusterIdentity};
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_config::{AgentConfig, LOCAL_CLUSTER_LABEL, MemberConfig, STORE, ServerConfig};
use kontiki_io::files;
use kontiki_local_engine::docker;
use kontiki_pki::{API_CA_NAME, Authority, FRONT_PROXY_CA_NAME, PEER_CA_NAME, Subject};

pub use self::config_file::ConfigFile;
use self::config_file::Role;
pub use self::generated::Generated;
use super::clusters;
use super::layout::Layout;
use super::settings::{Settings, loopback};

/// The configs of all processes, before they are written.
#[derive(Debug)]
pub struct Configs {
    pub servers: Vec<Generated<ServerConfig>>,
    pub agents: Vec<Generated<AgentConfig>>,
}

impl Configs {
    /// Changes no file. `pod_api` is the address at which pods reach the API.
    pub fn new(
        layout: &Layout,
        settings: &Settings,
        file: &ConfigFile,
        pod_api: Option<SocketAddr>,
    ) -> Result<Self> {
        file.check(settings).with_context(|| format!("cannot use {}", file.path.display()))?;
        let server = |idx| {
            let defaults = ServerConfig {
                pod_listen: if settings.containers.is_none() { pod_api } else { None },
                pod_relay: if settings.containers.is_some() { pod_api } else { None },
                ..server_config(layout, settings, idx)
            };
            Generated::new(layout, file, Role::Server, &defaults.name, &defaults)
        };
        let agent = |idx| -> Result<Generated<AgentConfig>> {
            let defaults = agent_config(layout, settings, idx);
            let mut agent =
                Generated::new(layout, file, Role::Agent, &defaults.node_name, &defaults)?;
            complete_agent(&mut agent.config, settings);
            complete_agent(&mut agent.unedited, settings);
            Ok(agent)
        };
        let configs = Self {
            servers: (1..=settings.servers).map(server).collect::<Result<_>>()?,
            agents: (1..=settings.nodes).map(agent).collect::<Result<_>>()?,
        };
        configs.check_lan_access(&file.path)?;
        Ok(configs)
    }

    /// Fails unless all nodes agree on `lan-access`. A node without it closes the machine's
    /// forwarding for the pods of all nodes.
    fn check_lan_access(&self, file: &Path) -> Result<()> {
        let node_with = |value: bool| self.agents.iter().find(|it| it.config.lan_access == value);
        if let (Some(open), Some(closed)) = (node_with(true), node_with(false)) {
            bail!(
                "lan-access is on for {} and off for {}, but the nodes share this machine's \
                 firewall. Set the key only below [agent] in {}.",
                open.name,
                closed.name,
                file.display()
            );
        }
        Ok(())
    }

    /// What becomes of the user's edits of generated files.
    pub fn notes(&self) -> impl Iterator<Item = &String> {
        let of_agents = self.agents.iter().flat_map(|it| &it.notes);
        self.servers.iter().flat_map(|it| &it.notes).chain(of_agents)
    }
}

/// Deletes the files of a start that was interrupted before it wrote the settings. An incomplete
/// key pair would block the next start.
pub fn remove_unfinished(layout: &Layout) -> Result<()> {
    let data = layout.data("");
    let mut folders = std::fs::read_dir(&data).into_iter().flatten().flatten();
    let has_data = |dir: &Path| dir.join(STORE).exists() || dir.join("local-volumes").exists();
    if folders.any(|folder| has_data(&folder.path())) {
        bail!(
            "{} is missing, but the cluster has data. Restore the file, or delete the cluster with \
             `kontiki delete{}`.",
            layout.settings().display(),
            clusters::flag(layout)
        );
    }
    for folder in [layout.pki(), data, layout.configs()] {
        if folder.exists() {
            std::fs::remove_dir_all(&folder)
                .with_context(|| format!("cannot remove {}", folder.display()))?;
        }
    }
    Ok(())
}

/// Writes keys, the kubeconfig, and a configuration file for each process. Existing valid files are
/// kept. `pod_api` is the address at which pods reach the API.
pub fn write(
    layout: &Layout,
    settings: &Settings,
    pod_api: Option<SocketAddr>,
) -> Result<Authority> {
    let configs = Configs::new(layout, settings, &ConfigFile::load(layout, None)?, pod_api)?;
    let pki = layout.pki();
    follow_rotation(layout, settings)?;
    let api = Authority::load_or_generate(&pki, "api-ca", API_CA_NAME)?;
    let peers = Authority::load_or_generate(&pki, "peer-ca", PEER_CA_NAME)?;
    let front_proxy = Authority::load_or_generate(&pki, "front-proxy-ca", FRONT_PROXY_CA_NAME)?;
    let token_key = kontiki_pki::token_key(&pki)?;
    let admin = api.ensure(&pki, "admin", &Subject::admin())?;
    let server = format!("https://{}", loopback(settings.port));
    let cluster = ClusterIdentity::local(&settings.cluster_id, clusters::context(layout));
    let path = layout.kubeconfig();
    kubeconfig::write_for_cluster(&path, &cluster, &server, &[], api.cert_pem(), &admin)?;
    if !layout.admin_token().exists() {
        files::write_private(&layout.admin_token(), kontiki_pki::random_hex(16).as_bytes())?;
    }
    let token = files::read(&layout.admin_token())?;
    let line = format!("{token},admin,,system:masters\n");
    files::write_private(&token_file(layout), line.as_bytes())?;
    files::create_private_dir(&layout.configs())?;
    for server in &configs.servers {
        let pki = server.config.data_dir.join("pki");
        // A replica that already has keys maintains them itself.
        if !pki.join(kontiki_pki::TOKEN_KEY).exists() {
            api.pair().save(&pki, "api-ca")?;
            peers.pair().save(&pki, "peer-ca")?;
            front_proxy.pair().save(&pki, "front-proxy-ca")?;
            kontiki_pki::save_token_key(&pki, &token_key)?;
        }
        server.write(layout)?;
    }
    for agent in &configs.agents {
        let pki = agent.config.data_dir.join("pki");
        api.ensure(&pki, "node", &Subject::node(&agent.name))?;
        files::write_private(&pki.join("ca.crt"), api.cert_pem().as_bytes())?;
        agent.write(layout)?;
    }
    kontiki_config::save(&layout.settings(), settings)?;
    Ok(api)
}

/// Returns the error that would keep the relay from restarting the nodes after a restart of the
/// Docker Engine. There is one if `layout` holds the cluster with this ID, and its configs cannot
/// be generated.
pub fn restore_error(layout: &Layout, cluster_id: &str) -> Option<anyhow::Error> {
    let settings = kontiki_config::load::<Settings>(&layout.settings()).ok()?;
    if settings.cluster_id != cluster_id || settings.containers.is_none() {
        return None;
    }
    ConfigFile::load(layout, None)
        .and_then(|file| Configs::new(layout, &settings, &file, pod_relay(layout)))
        .err()
}

/// The address of the relay that the replicas were last configured with.
pub fn pod_relay(layout: &Layout) -> Option<SocketAddr> {
    let path = layout.config(&Settings::server_name(1));
    kontiki_config::load::<ServerConfig>(&path).ok()?.pod_relay
}

/// The HTTP and the HTTPS port of Ingresses, which `config.toml` may have changed.
pub fn ingress_ports(layout: &Layout, settings: &Settings) -> (u16, u16) {
    kontiki_config::load::<AgentConfig>(&layout.config(&Settings::node_name(1)))
        .map_or(settings.ingress_ports, |it| (it.ingress_http_port, it.ingress_https_port))
}

/// Gives a node a new key, and a certificate that no revocation before `revision` applies to.
pub fn reissue_node(layout: &Layout, api: &Authority, name: &str, revision: u64) -> Result<()> {
    let pair = api.issue(&Subject::node(name).issued_at(revision))?;
    pair.save(&layout.data(name).join("pki"), "node")
}

/// Copies the CAs from a replica, because they may have been rotated or restored since the last
/// start. It uses the replica whose files are newest, because a replica that has left the cluster
/// has missed such changes.
fn follow_rotation(layout: &Layout, settings: &Settings) -> Result<()> {
    let folders: Vec<PathBuf> = (1..=settings.servers)
        .map(|idx| layout.data(&Settings::server_name(idx)).join("pki"))
        .filter(|pki| pki.join(kontiki_pki::TOKEN_KEY).exists())
        .collect();
    let last_write = |pki: &&PathBuf| {
        let written = |name| pki.join(name).metadata().ok()?.modified().ok();
        kontiki_pki::SERVER_FILES.iter().filter_map(written).max()
    };
    let Some(replica_pki) = folders.iter().max_by_key(last_write) else {
        return Ok(());
    };
    for name in kontiki_pki::SERVER_FILES {
        let content = files::read(&replica_pki.join(name))?;
        files::write_private(&layout.pki().join(name), content.as_bytes())?;
    }
    // After a revocation of the administrator, only a replica can issue a certificate that works.
    let revision = |pair: &kontiki_pki::CertKeyPair| {
        kontiki_pki::issued_revision(&kontiki_pki::first_der(&pair.cert_pem).ok()?)
    };
    let admin = |dir: &std::path::Path| kontiki_pki::CertKeyPair::load(dir, "admin").ok().flatten();
    let own = admin(&layout.pki()).and_then(|own| revision(&own));
    match folders.iter().filter_map(|pki| admin(pki)).max_by_key(revision) {
        Some(replica_admin) if revision(&replica_admin).unwrap_or(0) > own.unwrap_or(0) => {
            replica_admin.save(&layout.pki(), "admin")
        }
        _ => Ok(()),
    }
}

fn token_file(layout: &Layout) -> PathBuf {
    layout.pki().join("tokens.csv")
}

fn server_config(layout: &Layout, settings: &Settings, idx: u32) -> ServerConfig {
    let (api_port, peer_port) = settings.server_ports[idx as usize - 1];
    let name = Settings::server_name(idx);
    let members = (1u64..).zip(&settings.server_ports).map(|(id, (api, peer))| MemberConfig {
        id,
        name: Settings::server_name(id as u32),
        peer_endpoint: loopback(*peer).to_string(),
        api_endpoint: loopback(*api).to_string(),
    });
    // After a new join or a restore, the stored id differs from the number in the replica's name,
    // and the config must not claim the old id.
    let is_founder = kontiki_config::load::<Identity>(&layout.data(&name).join(IDENTITY))
        .ok()
        .is_none_or(|stored| stored.replica_id == u64::from(idx));
    ServerConfig {
        replica_id: if is_founder { u64::from(idx) } else { 0 },
        data_dir: layout.data(&name),
        listen: loopback(api_port),
        shared_listen: Some(loopback(settings.port)),
        peer_listen: loopback(peer_port),
        cluster_id: settings.cluster_id.clone(),
        initial_members: if is_founder { members.collect() } else { Vec::new() },
        token_auth_file: Some(token_file(layout)),
        cluster_cidr: settings.cluster_cidr.clone(),
        service_cidr: settings.service_cidr.clone(),
        // Webhooks under development usually run on the same machine.
        allow_loopback_extensions: true,
        local_certificates: true,
        name,
        ..ServerConfig::default()
    }
}

fn agent_config(layout: &Layout, settings: &Settings, idx: u32) -> AgentConfig {
    let node_name = Settings::node_name(idx);
    let servers = settings.server_ports.iter().map(|(api, _)| loopback(*api).to_string());
    AgentConfig {
        servers: servers.collect(),
        data_dir: layout.data(&node_name),
        runtime: settings.runtime.clone(),
        docker_host: match &settings.containers {
            Some(containers) => containers.docker_host.clone(),
            None => docker::host(),
        },
        node_address: settings.host.node_address,
        node_ipv6_address: settings.host.node_ipv6_address,
        node_interface: settings.host.node_interface.clone(),
        mtu: settings.host.mtu,
        resolv_conf: settings.host.resolv_conf.clone(),
        // Users of a local cluster expect its ports on localhost.
        localhost_ports: true,
        ingress_http_port: settings.ingress_ports.0,
        ingress_https_port: settings.ingress_ports.1,
        node_name,
        ..AgentConfig::default()
    }
}

/// Adds what a node needs whatever the user has set.
fn complete_agent(config: &mut AgentConfig, settings: &Settings) {
    let machine = format!("{MACHINE_LABEL}={}", settings.cluster_id);
    for label in [LOCAL_CLUSTER_LABEL.to_owned(), machine] {
        if !config.labels.contains(&label) {
            config.labels.push(label);
        }
    }
    // The relay only listens at 127.0.0.1, and its containers are outside the nodes' network.
    config.lan_access |= settings.containers.is_some();
}

#[cfg(test)]
mod tests;
