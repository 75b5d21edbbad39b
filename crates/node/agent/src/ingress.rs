//! Supplies the node's proxy for Ingresses and Gateways with routes, certificates, and the endpoints of the Services that the
//! routes refer to.
//!
//! The proxy's ports are only open while there are routes. If a port is already in use, the node starts anyway, reports that in
//! a condition, and tries again. If several nodes run on one machine, one of them serves, and another one takes over when it
//! stops.

mod endpoints;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_ingress::{Proxy, serve};
use kontiki_routes::{Backend, CERTIFICATES, Certificate, ROUTES, Routes, Table};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use self::endpoints::Slices;
use crate::config::IngressPorts;
use crate::mirror::parse;
use crate::node::Node;
use crate::session::stopped;

/// Changes that come together are applied together.
const GATHER: Duration = Duration::from_millis(20);
/// Pause before a port is tried again that was taken.
const RETRY: Duration = Duration::from_secs(2);
/// Connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// What the rest of the agent knows of its proxy.
#[derive(Default)]
pub struct Ingress {
    /// Routes, certificates, Services or endpoints changed.
    pub changed: Notify,
    /// What `serving` says changed.
    pub reported: Notify,
    serving: Mutex<Option<Serving>>,
}

/// Whether requests are taken, as the node's condition says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Serving {
    /// They are.
    pub holds: bool,
    /// One word.
    pub reason: &'static str,
    /// A sentence.
    pub message: String,
}

impl Ingress {
    /// Whether requests are taken; `None` where they never are.
    pub fn serving(&self) -> Option<Serving> {
        self.serving.lock().clone()
    }

    fn report(&self, holds: bool, reason: &'static str, message: String) {
        let serving = Serving {
            holds,
            reason,
            message,
        };
        let old = self.serving.lock().replace(serving.clone());
        if old.is_some_and(|old| old != serving) {
            tracing::info!(reason, message = serving.message, "ingress");
            self.reported.notify_one();
        }
    }
}

type Texts = BTreeMap<(String, String), Bytes>;

/// The latest configuration of the proxy.
#[derive(Default)]
struct Told {
    routes: Texts,
    certificates: Texts,
    backends: Vec<Backend>,
    slices: Slices,
}

/// A port, and who serves it.
struct Port {
    number: u16,
    secure: bool,
    server: Option<JoinHandle<()>>,
}

impl Node {
    /// Serves Ingresses until `shutdown`, then lets open requests end.
    pub(crate) async fn follow_ingress(
        self: Arc<Self>,
        ports: Option<IngressPorts>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let Some(ports) = ports else {
            return;
        };
        let nothing = || {
            (
                false,
                "NothingToServe",
                "no Ingress or route is there".to_owned(),
            )
        };
        let (holds, reason, message) = nothing();
        self.ingress.report(holds, reason, message);
        let proxy = Proxy::default();
        let mut told = Told::default();
        let mut ports = [(ports.http, false), (ports.https, true)].map(|(number, secure)| Port {
            number,
            secure,
            server: None,
        });
        let (mut stop, mut stopping) = watch::channel(());
        let mut is_waiting = false;
        loop {
            let retry = async {
                if is_waiting {
                    tokio::time::sleep(RETRY).await
                } else {
                    std::future::pending().await
                }
            };
            tokio::select! {
                () = self.ingress.changed.notified() => tokio::time::sleep(GATHER).await,
                () = retry => {}
                () = stopped(&mut shutdown) => break,
            }
            told.pass_on(&self, &proxy);
            let (holds, reason, message) = if told.routes.is_empty() {
                if ports.iter().any(|port| port.server.is_some()) {
                    (stop, stopping) = watch::channel(());
                    ports.iter_mut().for_each(|port| port.server = None);
                }
                nothing()
            } else {
                open(&proxy, &mut ports, &stopping)
            };
            is_waiting = reason == PORT_TAKEN;
            self.ingress.report(holds, reason, message);
        }
        drop(stop);
        for server in ports.into_iter().filter_map(|port| port.server) {
            drop(server.await);
        }
    }
}

const PORT_TAKEN: &str = "PortTaken";

/// Opens what is not open yet, and says how that went.
fn open(
    proxy: &Proxy,
    ports: &mut [Port],
    stopping: &watch::Receiver<()>,
) -> (bool, &'static str, String) {
    let mut failures = Vec::new();
    for port in ports.iter_mut().filter(|port| port.server.is_none()) {
        match listen(port.number) {
            Ok(listener) => {
                let mut stopping = stopping.clone();
                let stopped = async move { drop(stopping.changed().await) };
                let served = serve(proxy.clone(), listener, port.secure, stopped);
                port.server = Some(spawn(TaskKind::Listener, served));
            }
            Err(error) => failures.push(format!("port {}: {error}", port.number)),
        }
    }
    if !failures.is_empty() {
        return (false, PORT_TAKEN, failures.join("; "));
    }
    let numbers: Vec<String> = ports.iter().map(|port| port.number.to_string()).collect();
    let message = format!("requests are taken on ports {}", numbers.join(" and "));
    (true, "Listening", message)
}

/// All addresses of the machine, of both families where there are two.
fn listen(port: u16) -> io::Result<TcpListener> {
    let on = |socket: TcpSocket, address: SocketAddr| {
        socket.set_reuseaddr(true)?;
        // Accepted connections inherit it: peers that vanished are noticed in the end.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    match TcpSocket::new_v6() {
        Ok(socket) => on(socket, (Ipv6Addr::UNSPECIFIED, port).into()),
        Err(_) => on(TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, port).into()),
    }
}

impl Told {
    /// Tells the proxy what is new in the mirror.
    fn pass_on(&mut self, node: &Node, proxy: &Proxy) {
        let certificates = node.mirror.texts(CERTIFICATES);
        if certificates != self.certificates {
            let named = certificates.iter().filter_map(|((namespace, name), json)| {
                Some((format!("{namespace}/{name}"), parse::<Certificate>(json)?))
            });
            proxy.set_certificates(named.collect());
            self.certificates = certificates;
        }
        let routes = node.mirror.texts(ROUTES);
        let new_table = (routes != self.routes).then(|| {
            let named = routes.iter().filter_map(|((namespace, name), json)| {
                Some((format!("{namespace}/{name}"), parse::<Routes>(json)?))
            });
            let named: Vec<(String, Routes)> = named.collect();
            let rules = named.iter().flat_map(|(_, routes)| &routes.rules);
            self.backends = rules.flat_map(|rule| &rule.backends).cloned().collect();
            self.routes = routes;
            Table::new(named.iter().map(|(name, routes)| (name.as_str(), routes)))
        });
        // Endpoints first: no request is sent by a new route to where nobody is known yet.
        if !self.backends.is_empty() || new_table.is_some() {
            proxy.set_backends(self.slices.backends(node, &self.backends));
        }
        if let Some(table) = new_table {
            proxy.set_routes(table);
        }
    }
}
