//! Runs the proxy for Ingresses and Gateways.
//!
//! Its threads only start, and its ports are only open, when there are routes. If a port is in use,
//! the status says so, and the process keeps trying. Of several nodes on one machine, one serves
//! and the others stand by.

pub(crate) mod config;
pub(crate) mod default_certificate;
mod endpoints;
mod standby;
mod workers;

use std::collections::BTreeMap;
use std::future::pending;
use std::io;

use kontiki_base::task::abort;
use tokio::task::JoinHandle;
use tokio_util::sync::DropGuard;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use self::config::ProxyConfig;
use self::workers::Workers;
use crate::protocol::{IngressStatus, PortStatus};
use crate::socket::{Protocol, Socket, SocketKey, SpareSockets};
use crate::state::{Changed, Kind, State};
use crate::{IngressConfig, Options};

pub(crate) struct ProxyServer {
    /// `None` if this node has no proxy.
    options: Option<IngressConfig>,
    cluster_id: String,
    tasks: TaskTracker,
    /// Whether the cluster's settings turn the proxy off.
    pub is_disabled: bool,
    /// The ports that should be open, each with the reason if it is not.
    ports: BTreeMap<SocketKey, io::Result<Port>>,
    loader: Loader,
    /// Whether the state has changed since the last load began.
    is_outdated: bool,
    /// Whether the proxy has been given routes. `None` until it has a complete state.
    has_routes: Option<bool>,
    workers: Option<Workers>,
}

/// Compiling many routes takes long, so it does not happen on the thread that answers DNS queries.
enum Loader {
    Idle(ProxyConfig),
    Busy(JoinHandle<ProxyConfig>),
}

/// When this is dropped, the port takes no new connections, and the others are finished.
struct Port {
    socket: Socket,
    /// Ends when the process of another node has taken the socket.
    offer: Option<AbortOnDropHandle<()>>,
    _stop: DropGuard,
}

impl ProxyServer {
    pub fn new(options: &Options, tasks: TaskTracker) -> Self {
        Self {
            options: options.ingress.clone(),
            cluster_id: options.cluster_id.clone(),
            tasks,
            is_disabled: false,
            ports: BTreeMap::new(),
            loader: Loader::Idle(ProxyConfig::default()),
            is_outdated: true,
            has_routes: None,
            workers: None,
        }
    }

    pub fn note(&mut self, Changed { kinds, services }: &Changed) {
        let affects_backends = match &self.loader {
            Loader::Idle(config) => services.iter().any(|name| config.uses(name)),
            Loader::Busy(_) => !services.is_empty(),
        };
        self.is_outdated |=
            affects_backends || kinds.contains(&Kind::Routes) || kinds.contains(&Kind::Certificate);
    }

    /// Whether the proxy knows which ports it needs.
    pub fn is_ready(&self) -> bool {
        self.has_routes.is_some()
    }

    /// Begins to load a complete state if that is due, and opens and closes ports.
    pub fn reconcile(&mut self, state: &State, spare: &mut SpareSockets) {
        self.load(state);
        let wanted = self.wanted_ports();
        self.ports.retain(|key, port| wanted.contains_key(key) && port.is_ok());
        let Some(workers) = &self.workers else {
            return;
        };
        for (key, is_secure) in wanted {
            self.ports.entry(key).or_insert_with(|| {
                let socket = spare.take_or_bind(key)?;
                let _stop = workers.serve(&socket, is_secure, &self.tasks)?;
                Ok(Port { socket, offer: None, _stop })
            });
        }
    }

    fn load(&mut self, state: &State) {
        if self.workers.is_none() {
            let is_needed = !self.is_disabled && !state.objects(Kind::Routes).is_empty();
            let Some(options) = self.options.as_ref().filter(|_| is_needed) else {
                self.has_routes = Some(false);
                return;
            };
            self.workers = match Workers::start(options) {
                Ok(workers) => Some(workers),
                Err(error) => abort(format_args!("failed to start the proxy's threads: {error}")),
            };
        }
        if self.is_outdated
            && let (Some(workers), Loader::Idle(config)) = (&self.workers, &mut self.loader)
        {
            let job = workers.load(std::mem::take(config), state.clone());
            (self.loader, self.is_outdated) = (Loader::Busy(job), false);
        }
    }

    /// Waits for the end of a load. Cancel safe.
    pub async fn loaded(&mut self) {
        let Loader::Busy(job) = &mut self.loader else {
            return pending().await;
        };
        let config = match job.await {
            Ok(config) => config,
            Err(error) => abort(format_args!("failed to load the routes: {error}")),
        };
        self.has_routes = Some(config.has_routes());
        self.loader = Loader::Idle(config);
    }

    /// The sockets to serve, and whether each has TLS.
    fn wanted_ports(&self) -> BTreeMap<SocketKey, bool> {
        let is_needed = self.has_routes == Some(true) && !self.is_disabled;
        self.options
            .iter()
            .filter(|_| is_needed)
            .flat_map(|it| [(it.ports.http, false), (it.ports.https, true)])
            .map(|(port, is_secure)| (SocketKey::wildcard(Protocol::Tcp, port), is_secure))
            .collect()
    }

    /// Offers the open ports to the other nodes of this machine, or withdraws the offers. Closes
    /// the ports that have been taken.
    pub fn offer_ports(&mut self, is_offering: bool) {
        let is_taken = |port: &Port| port.offer.as_ref().is_some_and(|it| it.is_finished());
        self.ports.retain(|_, port| !port.as_ref().is_ok_and(is_taken));
        for port in self.ports.values_mut().flatten() {
            if !is_offering {
                port.offer = None;
            } else if port.offer.is_none() {
                port.offer = standby::offer(&self.cluster_id, &port.socket);
            }
        }
    }

    /// Takes the offered sockets of the ports that are in use.
    pub async fn take_offered_ports(&self, spare: &mut SpareSockets) {
        for (key, _) in self.ports.iter().filter(|(_, port)| port.is_err()) {
            spare.add(standby::take(&self.cluster_id, *key).await);
        }
    }

    pub fn close_ports(&mut self) {
        self.ports.clear();
    }

    pub fn sockets(&self) -> impl Iterator<Item = &Socket> {
        self.ports.values().flatten().map(|port| &port.socket)
    }

    pub fn status(&self) -> IngressStatus {
        let ports = self.ports.iter().map(|(key, port)| PortStatus {
            socket: *key,
            error: port.as_ref().err().map(ToString::to_string),
        });
        IngressStatus { is_disabled: self.is_disabled, ports: ports.collect() }
    }
}
