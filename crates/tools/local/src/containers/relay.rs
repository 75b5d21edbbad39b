//! Connects this machine with the nodes' network, through commands that run in a container there.
//!
//! One tunnel brings the replicas' ports to agents and pods. The other makes each port that the
//! nodes open at 127.0.0.1 available on this machine too. Docker's published ports cannot do that,
//! because they are fixed when a container is created.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::TryStreamExt as _;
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
/// The maximum number of privileged ports that are open at a time. Each needs a container.
const MAX_PUBLISHED_PORTS: usize = 32;
/// How long to wait after the engine has failed to publish a port.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The label of the containers that publish ports. Its value is the cluster's id.
const PUBLISHER: &str = "kontiki.published-port-of";

/// How a port of the nodes is exposed on this machine.
enum Port {
    Forwarded {
        _task: AbortOnDropHandle<()>,
    },
    /// Only root may open the port, so the engine has opened it, for a container that forwards to
    /// the nodes.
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
                    "lost the nodes' network; retrying, and `kontiki up` restores it"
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
        let selector = vec![(PUBLISHER, self.settings.cluster_id.clone())];
        for left_over in self.engine.list(selector).await? {
            self.engine.remove(&left_over.id).await?;
        }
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
            for &port in in_order.filter(|it| !api_ports.contains(it)) {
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
        match tunnel::listen(loopback(port)) {
            Ok(listener) => (Port::Forwarded { _task: tunnel.forward(listener, port) }, None),
            Err(error) if error.kind() != ErrorKind::PermissionDenied => {
                closed(Duration::ZERO, error.into())
            }
            Err(_) if listeners::read().contains(&port) => {
                closed(Duration::ZERO, io::Error::from(ErrorKind::AddrInUse).into())
            }
            Err(_) => match self.publish(to, n_published).await {
                Ok(()) => (Port::Published, None),
                Err(error) => closed(PUBLISH_RETRY_INTERVAL, error),
            },
        }
    }

    fn publisher(&self, port: u16) -> String {
        format!("{}-port-{port}", self.name())
    }

    async fn publish(&self, to: SocketAddr, n_published: usize) -> Result<()> {
        if n_published >= MAX_PUBLISHED_PORTS {
            bail!(
                "at most {MAX_PUBLISHED_PORTS} privileged ports can be open; use a port from 1024 upward"
            );
        }
        let image = self.engine.inspect(&self.network_container()).await?.image_id;
        let name = self.publisher(to.port());
        let mut container = self.container(name, &image, &["forward", &to.to_string()]);
        container.labels.insert(PUBLISHER.into(), self.settings.cluster_id.clone());
        container.published_port = Some(to.port());
        let started = self.replace(&container).await;
        if started.is_err() {
            self.engine.remove(&container.name).await?;
        }
        started.context("the Docker Engine cannot publish it")
    }
}
