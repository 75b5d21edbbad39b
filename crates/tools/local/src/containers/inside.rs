//! The parts of `kontiki` that run inside the containers of a local cluster.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use kontiki_base::retry::{Policy, retry};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::AgentConfig;
use kontiki_io::files::DEFAULT_DOCKER_HOST;
use kontiki_runtime::docker::{Docker, SystemDetails, TCP_SCHEME};
use kontiki_runtime::node_container::NodeContainer;
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};

use super::tunnel::{self, Tunnel};
use crate::settings::loopback;

/// The mount point of the data volume in a container.
pub(super) const DATA: &str = "/data";
/// The socket in the data volume through which other containers connect to the nodes' 127.0.0.1.
const PORTS_SOCKET: &str = "ports.sock";
/// How often, and at what interval, that socket is tried while the network's container starts.
const SOCKET_ATTEMPTS: u32 = 200;
const SOCKET_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The name in the containers' `/etc/hosts` for the address that Docker calls `host-gateway`.
pub(super) const HOST_GATEWAY_NAME: &str = "host.docker.internal";

/// The settings that tell an agent about its container. Paths refer to the engine's file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Placement {
    pub(super) container: String,
    /// The container that holds the network namespace.
    pub(super) network: String,
    /// The engine's address on the user's machine.
    pub(super) docker_host: String,
    pub config: PathBuf,
    /// The paths by which pods name the mounted folders.
    pub(super) folders: Vec<PathBuf>,
    /// Further flags for `kontiki agent`.
    pub flags: Vec<String>,
}

/// The mount point of the folder with this index in a node's container. Mounting a folder makes the
/// engine share it with its virtual machine, if there is one, and report the folder's path there.
pub(super) fn folder_mount(idx: usize) -> String {
    format!("/folders/{idx}")
}

/// Open handles that keep the container's own files accessible after the thread has left its mount
/// namespace.
pub struct ContainerFiles {
    _root: File,
    _namespace: File,
}

/// Moves this thread, and those that it starts, to the file system of the engine. The engine can
/// only give pods the mounts and files that it sees itself, and the agent needs its logs and
/// cgroups.
pub fn enter_engine_file_system() -> Result<ContainerFiles> {
    let enter = || -> std::io::Result<ContainerFiles> {
        let root = File::open("/")?;
        let namespace = File::open("/proc/self/ns/mnt")?;
        // The parent is the engine's supervisor of this container, which sets up the mounts of all
        // containers.
        let engine = File::open(format!("/proc/{}/ns/mnt", nix::unistd::getppid()))?;
        unshare(CloneFlags::CLONE_FS)?;
        setns(engine, CloneFlags::CLONE_NEWNS)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), root.as_raw_fd());
        kontiki_network::container::set_root(path.into());
        Ok(ContainerFiles { _root: root, _namespace: namespace })
    };
    enter().context("cannot enter the file system of the Docker Engine")
}

impl Placement {
    /// Registers the container for the agent's components, and returns the engine's socket.
    pub async fn apply(&self) -> Result<String> {
        // The right socket is the one whose engine knows this container.
        for host in self.possible_sockets() {
            let Ok(Some(SystemDetails { mounts, .. })) =
                Docker::new(&host).details(&self.container).await
            else {
                continue;
            };
            let folders = self.folders.iter().enumerate().filter_map(|(idx, path)| {
                let mount = mounts.iter().find(|it| it.target == folder_mount(idx))?;
                Some((path.clone(), PathBuf::from(&mount.source)))
            });
            let container =
                NodeContainer { network: self.network.clone(), folders: folders.collect() };
            container.make_current();
            return Ok(host);
        }
        bail!(
            "nodes need the Docker Engine to listen on a Unix socket too, such as \
             {DEFAULT_DOCKER_HOST} on the machine where the engine runs"
        )
    }

    /// Returns the sockets at which the engine may listen. The address that the user knows is not
    /// always valid on the engine's own machine.
    fn possible_sockets(&self) -> Vec<String> {
        // The parent, the engine's supervisor of this container, is in the engine's network.
        let table = std::fs::read(format!("/proc/{}/net/unix", nix::unistd::getppid()));
        let open = docker_sockets(&String::from_utf8_lossy(&table.unwrap_or_default()));
        let given = Some(self.docker_host.clone()).filter(|it| !it.starts_with(TCP_SCHEME));
        given.into_iter().chain(open).chain([DEFAULT_DOCKER_HOST.to_owned()]).collect()
    }

    /// Writes the address that Docker has resolved `host-gateway` to into the agent's config,
    /// unless that has one.
    pub fn adopt_host_gateway(&self) -> Result<()> {
        let file = kontiki_network::container::root().map(|root| root.join("etc/hosts"));
        let hosts = file.and_then(|it| std::fs::read_to_string(it).ok());
        let mut config: AgentConfig = kontiki_config::load(&self.config)?;
        if config.host_gateway.is_none()
            && let Some(address) = hosts.as_deref().and_then(host_gateway)
        {
            config.host_gateway = Some(address);
            kontiki_config::save(&self.config, &config)?;
        }
        Ok(())
    }
}

/// The listening sockets in `/proc/PID/net/unix` that are named like an engine's.
fn docker_sockets(table: &str) -> Vec<String> {
    const LISTENING: &str = "00010000";
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, _, _, LISTENING, _, _, _, path] = fields[..] else {
            return None;
        };
        let name = path.rsplit('/').next()?;
        let is_engine = name.starts_with("docker") && name.ends_with(".sock");
        (is_engine && path.starts_with('/')).then(|| format!("unix://{path}"))
    };
    table.lines().filter_map(socket).collect()
}

/// The IPv4 address of [`HOST_GATEWAY_NAME`] in a hosts file. Every cluster has that family.
fn host_gateway(hosts: &str) -> Option<IpAddr> {
    hosts.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next()?.parse().ok()?;
        words.any(|name| name == HOST_GATEWAY_NAME).then_some(IpAddr::V4(address))
    })
}

/// The engine gives a command without a terminal two pipes.
fn standard_streams() -> Result<impl tunnel::Io> {
    let input = pipe::Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)?;
    let output = pipe::Sender::from_owned_fd(std::io::stdout().as_fd().try_clone_to_owned()?)?;
    Ok(tokio::io::join(input, output))
}

/// Lets the relay connect to the ports of the nodes, until it closes standard input.
pub async fn serve_ports() -> Result<()> {
    let successors = take_over("serve-ports.sock").await?;
    tokio::select! {
        result = tunnel::serve(standard_streams()?, |_| true) => result,
        _ = successors.accept() => Ok(()),
    }
}

/// Tells the previous process with this socket to exit, and listens for the next one. An engine
/// with `live-restore` never closes the standard input of commands from before its restart.
async fn take_over(socket: &str) -> Result<UnixListener> {
    let _ = UnixStream::connect(Path::new(DATA).join(socket)).await;
    listen_in_volume(socket)
}

fn listen_in_volume(socket: &str) -> Result<UnixListener> {
    let path = Path::new(DATA).join(socket);
    // The previous process has left its socket behind.
    let _ = std::fs::remove_file(&path);
    UnixListener::bind(&path).with_context(|| format!("cannot listen at {}", path.display()))
}

/// Opens the ports of the API in the nodes' network, and passes their connections to the relay
/// until it closes standard input. Pods use `pod_api`, and agents the loopback address.
pub async fn offer_api(pod_api: SocketAddr, ports: &[u16]) -> Result<()> {
    // If the previous process has not yet closed the ports, the relay tries again.
    let successors = take_over("offer-api.sock").await?;
    let (tunnel, closed) = Tunnel::open(standard_streams()?).await?;
    let mut forwarders = Vec::new();
    for address in ports.iter().copied().map(loopback).chain([pod_api]) {
        let listener =
            tunnel::listen(address).with_context(|| format!("cannot listen at {address}"))?;
        forwarders.push(tunnel.forward(listener, address.port()));
    }
    tokio::select! {
        result = closed => result,
        _ = successors.accept() => Ok(()),
    }
}

/// Holds the nodes' network namespace, and lets the containers of published ports connect to its
/// 127.0.0.1. Some ports are open only there, such as host ports with that address.
pub async fn hold_network() -> Result<()> {
    let listener = listen_in_volume(PORTS_SOCKET)?;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(spawn(TaskKind::Connection, tunnel::serve(stream, |_| true))),
            Err(_) => tokio::time::sleep(tunnel::ACCEPT_PAUSE).await,
        }
    }
}

/// Passes the connections of a published port to the same port of the nodes.
pub async fn forward(port: u16) -> Result<()> {
    let listener = tunnel::listen((Ipv4Addr::UNSPECIFIED, port).into())?;
    let (tunnel, closed) = Tunnel::open(connect_to_network().await?).await?;
    let _forwarder = tunnel.forward(listener, port);
    closed.await
}

async fn connect_to_network() -> Result<UnixStream> {
    let path = Path::new(DATA).join(PORTS_SOCKET);
    let policy = Policy::attempts(SOCKET_ATTEMPTS).with_delay(SOCKET_RETRY_PAUSE);
    retry(policy, |_| true, || UnixStream::connect(&path))
        .await
        .context("the cluster's network container does not respond")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listening_sockets_of_engines_are_tried() {
        let rows = [
            ("00010000", "/run/user/1000/docker.sock"),
            ("00000000", "/run/user/1000/docker.sock"),
            ("00010000", "/run/docker/containerd/containerd.sock"),
            ("00010000", "@docker.sock"),
            ("00010000", ""),
        ];
        let table = rows.map(|(flags, path)| format!("0: 2 0 {flags} 0001 01  471 {path}\n"));
        assert_eq!(docker_sockets(&table.concat()), ["unix:///run/user/1000/docker.sock"]);
    }

    #[test]
    fn host_gateway_is_the_ipv4_address_of_its_name() {
        let others = "127.0.0.1\tlocalhost\nfd00::1\thost.docker.internal\n";
        assert_eq!(host_gateway(others), None);
        let hosts = format!("{others}172.17.0.1\thost.docker.internal\n");
        assert_eq!(host_gateway(&hosts), Some([172, 17, 0, 1].into()));
    }
}
