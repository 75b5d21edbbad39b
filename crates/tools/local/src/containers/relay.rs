//! Connects this machine with the nodes' network, through commands that run in a container there.
//!
//! One tunnel brings the replicas' ports to agents and pods. The other makes each port that the
//! nodes open at 127.0.0.1 available on this machine too.
//!
//! Ports that the relay cannot open itself are published by the engine: privileged ones, and all of
//! them if the relay runs in the release's image, where 127.0.0.1 is not the user's. Published
//! ports are fixed when a container is created, so each gets a small container.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use futures::TryStreamExt as _;
use kontiki_runtime::docker::TCP_SCHEME;
use kontiki_runtime::{ExecSpec, Output, Runtime as _};
use tokio::time::Instant;
use tokio_util::io::StreamReader;
use tokio_util::task::AbortOnDropHandle;

use super::listeners::{self, Ports};
use super::tunnel::{self, Io, Tunnel};
use super::{Containers, command};
use crate::settings::loopback;

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
/// The maximum number of published ports. Each needs a container.
const MAX_PUBLISHED_PORTS: usize = 128;
/// The agents' port for monitoring tools. These run in the cluster, so it is not published.
const KUBELET_PORT: u16 = 10250;
/// How long to wait after the engine has failed to publish a port.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The label of the containers that publish ports. Its value is the cluster's id.
const PUBLISHER: &str = "kontiki.published-port-of";

/// How a port of the nodes is exposed on this machine.
enum Port {
    Forwarded {
        _task: AbortOnDropHandle<()>,
    },
    /// The engine has opened the port, for a container that forwards to the nodes.
    Published,
    Closed {
        retry_at: Instant,
    },
}

impl Containers {
    /// Relays until the future is dropped.
    pub async fn relay(&self) {
        let mut last_error = String::new();
        loop {
            let result = self.connect().await;
            let error = result.map_or_else(|it| format!("{it:#}"), |()| "the tunnel ended".into());
            if error != last_error {
                tracing::warn!(
                    error,
                    "lost the connection to the nodes' network, and will try again"
                );
                last_error = error;
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn connect(&self) -> Result<()> {
        let Some(address) = self.address().await? else {
            bail!("the container {} does not run", self.network_container());
        };
        let replicas = self.settings.server_ports.iter().map(|(api, _)| *api);
        let api_ports: Ports = replicas.chain([self.settings.port]).collect();
        let mut words = vec![SocketAddr::from((address, self.settings.port)).to_string()];
        words.extend(api_ports.iter().map(u16::to_string));
        let api = self.exec("offer-api", words).await?;
        let (tunnel, closed) = Tunnel::open(self.exec("serve-ports", Vec::new()).await?).await?;
        tracing::info!(%address, "connected to the nodes' network");
        tokio::select! {
            result = tunnel::serve(api, |port| api_ports.contains(&port)) => result,
            result = closed => result,
            result = self.follow_ports(&tunnel, address, &api_ports) => result,
        }
    }

    /// Runs `kontiki local VERB ARGUMENTS` in the nodes' network, and returns its standard input
    /// and output.
    async fn exec(&self, verb: &str, arguments: Vec<String>) -> Result<impl Io + use<>> {
        let spec = ExecSpec {
            argv: [command(&[verb]), arguments].concat(),
            stdin: true,
            stdout: true,
            stderr: true,
            tty: false,
        };
        let streams = self.engine.exec_session(&self.network_container(), &spec).await?.streams;
        let output = streams.output.map_err(io::Error::other).try_filter_map(|output| {
            std::future::ready(Ok(match output {
                Output::Stdout(data) => Some(data),
                Output::Stderr(text) => {
                    tracing::warn!("{}", String::from_utf8_lossy(&text).trim_end());
                    None
                }
            }))
        });
        Ok(tokio::io::join(StreamReader::new(output), streams.input))
    }

    async fn follow_ports(
        &self,
        tunnel: &Tunnel,
        nodes: Ipv4Addr,
        api_ports: &Ports,
    ) -> Result<()> {
        self.remove_labeled(PUBLISHER).await?;
        let mut ports = BTreeMap::new();
        let mut listed = Ports::new();
        loop {
            listed = tunnel.ports(&listed).await?;
            let known: BTreeSet<u16> = ports.keys().copied().collect();
            for port in known.difference(&listed) {
                if let Some(Port::Published) = ports.remove(port) {
                    self.engine.remove(&self.publisher(*port)).await?;
                }
            }
            // Unprivileged ports come first, because they open at once.
            let in_order = listed
                .range(FIRST_UNPRIVILEGED_PORT..)
                .chain(listed.range(..FIRST_UNPRIVILEGED_PORT));
            let is_left_out = |port: u16| {
                api_ports.contains(&port) || (self.own.publishes_ports && port == KUBELET_PORT)
            };
            for &port in in_order.filter(|it| !is_left_out(**it)) {
                match ports.get(&port) {
                    None => {}
                    Some(Port::Closed { retry_at }) if *retry_at <= Instant::now() => {}
                    Some(_) => continue,
                }
                let n_published = ports.values().filter(|it| matches!(it, Port::Published)).count();
                let (state, problem) = self.open(tunnel, (nodes, port).into(), n_published).await;
                match (ports.insert(port, state), problem) {
                    (_, None) => tracing::info!(port, "opened a port at 127.0.0.1"),
                    (None, Some(error)) => {
                        tracing::warn!(port, "failed to open a port at 127.0.0.1: {error:#}");
                    }
                    (Some(_), Some(_)) => {}
                }
            }
        }
    }

    /// Exposes a port of the nodes on this machine. Also returns the reason if it stays closed.
    async fn open(
        &self,
        tunnel: &Tunnel,
        to: SocketAddr,
        n_published: usize,
    ) -> (Port, Option<anyhow::Error>) {
        let port = to.port();
        let closed =
            |pause, error| (Port::Closed { retry_at: Instant::now() + pause }, Some(error));
        if !self.own.publishes_ports {
            match tunnel::listen(loopback(port)) {
                Ok(listener) => {
                    return (Port::Forwarded { _task: tunnel.forward(listener, port) }, None);
                }
                Err(error) if error.kind() != ErrorKind::PermissionDenied => {
                    return closed(Duration::ZERO, error.into());
                }
                // Such an engine would open the port on its own machine.
                Err(error) if self.own.docker_host.starts_with(TCP_SCHEME) => {
                    return closed(PUBLISH_RETRY_INTERVAL, error.into());
                }
                Err(_) if listeners::read().contains(&port) => {
                    return closed(Duration::ZERO, io::Error::from(ErrorKind::AddrInUse).into());
                }
                Err(_) => {}
            }
        }
        if n_published >= MAX_PUBLISHED_PORTS {
            let error = anyhow!("at most {MAX_PUBLISHED_PORTS} ports can be published");
            return closed(PUBLISH_RETRY_INTERVAL, error);
        }
        let mut labels = self.labels();
        labels.insert(PUBLISHER.into(), self.settings.cluster_id.clone());
        match self.publish(to, labels).await {
            Ok(()) => (Port::Published, None),
            Err(error) => closed(PUBLISH_RETRY_INTERVAL, error),
        }
    }

    fn publisher(&self, port: u16) -> String {
        format!("{}-port-{port}", self.name())
    }

    /// Publishes the API's port for as long as the nodes' network exists.
    pub(super) async fn publish_api(&self, nodes: Ipv4Addr) -> Result<()> {
        let port = self.settings.port;
        self.publish((nodes, port).into(), self.labels()).await.with_context(|| {
            format!(
                "cannot open the API's port {port}. Stop the program that uses the port, or create \
                 a cluster in another volume with --port. Cause"
            )
        })
    }

    async fn publish(&self, to: SocketAddr, labels: HashMap<String, String>) -> Result<()> {
        // The network's container may be of an older version, so its own image is used.
        let image = self.engine.inspect(&self.network_container()).await?.image_id;
        let name = self.publisher(to.port());
        let mut container = self.container(name, &image, &["forward", &to.to_string()]);
        container.labels = labels;
        container.mounts.push(self.data_mount());
        container.published_port = Some(to.port());
        let started = self.replace(&container).await;
        if started.is_err() {
            self.engine.remove(&container.name).await?;
        }
        started.context("the Docker Engine cannot publish the port")
    }
}
