//! The parts of `kontiki` that run inside the containers of a local cluster.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use kontiki_io::files::DEFAULT_DOCKER_HOST;
use kontiki_runtime::docker::Docker;
use kontiki_runtime::node_container::NodeContainer;
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::net::unix::pipe;

use super::tunnel::{self, Tunnel};
use crate::settings::loopback;

/// The settings that tell an agent about its container. Paths refer to the engine's file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Placement {
    pub(super) container: String,
    /// The container that holds the network namespace.
    pub(super) network: String,
    /// The engine's socket on the user's machine.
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
        let (root, namespace) = (File::open("/")?, File::open("/proc/self/ns/mnt")?);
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
        // An engine in a virtual machine has its socket at the usual path there. The right socket
        // is the one whose engine knows this container.
        for host in [self.docker_host.as_str(), DEFAULT_DOCKER_HOST] {
            let Ok(mounts) = Docker::new(host).mounts(&self.container).await else {
                continue;
            };
            let folders = self.folders.iter().enumerate().filter_map(|(idx, path)| {
                let mount = mounts.iter().find(|it| it.target == folder_mount(idx))?;
                Some((path.clone(), PathBuf::from(&mount.source)))
            });
            let container =
                NodeContainer { network: self.network.clone(), folders: folders.collect() };
            container.make_current();
            return Ok(host.to_owned());
        }
        bail!(
            "on its own machine, the Docker Engine responds neither at {} nor at {DEFAULT_DOCKER_HOST}",
            self.docker_host
        )
    }
}

/// The engine gives a command without a terminal two pipes.
fn standard_streams() -> Result<impl tunnel::Io> {
    let input = pipe::Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)?;
    let output = pipe::Sender::from_owned_fd(std::io::stdout().as_fd().try_clone_to_owned()?)?;
    Ok(tokio::io::join(input, output))
}

/// Lets the relay connect to the ports of the nodes, until it closes standard input.
pub async fn serve_ports() -> Result<()> {
    tunnel::serve(standard_streams()?, |_| true).await
}

/// Opens the ports of the API in the nodes' network, and passes their connections to the relay
/// until it closes standard input. Pods use `pod_api`, and agents the loopback address.
pub async fn offer_api(pod_api: SocketAddr, ports: &[u16]) -> Result<()> {
    let (tunnel, closed) = Tunnel::open(standard_streams()?).await?;
    let mut forwarders = Vec::new();
    for address in ports.iter().copied().map(loopback).chain([pod_api]) {
        let listener =
            tunnel::listen(address).with_context(|| format!("cannot listen at {address}"))?;
        forwarders.push(tunnel.forward(listener, address.port()));
    }
    closed.await
}

/// Passes the connections of a published port to the same port of the nodes.
pub async fn forward(to: SocketAddr) -> Result<()> {
    let listener = tunnel::listen((Ipv4Addr::UNSPECIFIED, to.port()).into())?;
    tunnel::accept(listener, move || async move {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    })
    .await;
    Ok(())
}
