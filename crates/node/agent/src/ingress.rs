//! Supplies the node's proxy for Ingresses and Gateways with routes, certificates, and the
//! endpoints of the Services that the routes refer to.
//!
//! The proxy's ports are only open while there are routes. If a port is already in use, the node
//! starts anyway, reports that in a condition, and tries again. If several nodes run on one
//! machine, one of them serves, and another one takes over when it stops.

mod default_certificate;
mod endpoints;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_handover::Registration;
use kontiki_ingress::{Proxy, serve};
use kontiki_routes::{Backend, CERTIFICATES, Certificate, CompiledRoutes, ROUTES, Routes, Table};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

pub use self::default_certificate::CertificateFiles;
use crate::cache::{ObjectCache, parse};
use crate::config::IngressPorts;
use crate::task::{AbortOnDrop, stopped};

/// Changes that arrive within this time are applied together.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// Pause before binding a port again that was in use.
const RETRY: Duration = Duration::from_secs(2);
const BACKLOG: u32 = 1024;

/// The configuration of the proxy for Ingresses and Gateways.
#[derive(Debug, Clone)]
pub struct IngressConfig {
    pub ports: IngressPorts,
    /// The load balancers and proxies whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The certificate for hosts that have none.
    pub default_certificate: Option<CertificateFiles>,
}

/// Connects the proxy's task with the rest of the agent.
#[derive(Default)]
pub struct Ingress {
    /// Notified when routes, certificates, Services or endpoints change.
    pub changed: Notify,
    /// Notified when the proxy's condition changes.
    pub reported: Notify,
    serving: Mutex<Option<IngressCondition>>,
}

/// The node condition that reports whether the proxy accepts requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressCondition {
    pub is_true: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Ingress {
    /// `None` if the proxy is disabled.
    pub fn condition(&self) -> Option<IngressCondition> {
        self.serving.lock().clone()
    }

    fn report(&self, (is_true, reason, message): (bool, &'static str, String)) {
        let serving = IngressCondition { is_true, reason, message };
        let old = self.serving.lock().replace(serving.clone());
        if old.is_some_and(|old| old != serving) {
            tracing::info!(reason, message = serving.message, "ingress");
            self.reported.notify_one();
        }
    }
}

type JsonObjects = BTreeMap<(String, String), Bytes>;

#[derive(Default)]
pub(crate) struct ProxyConfig {
    routes: JsonObjects,
    /// The routes that could be decoded, with their backends.
    compiled: BTreeMap<(String, String), (CompiledRoutes, Vec<Backend>)>,
    certificates: JsonObjects,
    backends: Vec<Backend>,
}

struct Port {
    number: u16,
    secure: bool,
    server: Option<JoinHandle<()>>,
}

impl Ingress {
    /// Serves Ingresses until `shutdown`, then lets open requests end.
    pub(crate) async fn run(
        self: Arc<Self>,
        cache: Arc<ObjectCache>,
        config: Option<IngressConfig>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        let Some(IngressConfig { ports, trusted_proxies, default_certificate }) = config else {
            return;
        };
        let message = "there are no Ingresses or routes";
        let nothing = || (false, "NothingToServe", message.to_owned());
        self.report(nothing());
        let proxy = Proxy::new(trusted_proxies);
        let _reloader = default_certificate
            .map(|files| AbortOnDrop(spawn(TaskKind::Network, files.follow(proxy.clone()))));
        let mut config = ProxyConfig::default();
        let mut ports = [(ports.http, false), (ports.https, true)].map(|(number, secure)| Port {
            number,
            secure,
            server: None,
        });
        let (mut stop, mut stopping) = watch::channel(());
        let mut is_waiting = false;
        loop {
            tokio::select! {
                () = self.changed.notified() => tokio::time::sleep(DEBOUNCE).await,
                () = tokio::time::sleep(RETRY), if is_waiting => {}
                () = stopped(&mut shutdown) => break,
            }
            config.update_proxy(&cache, &proxy);
            let condition = if config.routes.is_empty() {
                if ports.iter().any(|port| port.server.is_some()) {
                    (stop, stopping) = watch::channel(());
                    ports.iter_mut().for_each(|port| port.server = None);
                }
                nothing()
            } else {
                open(&proxy, &mut ports, &stopping)
            };
            is_waiting = condition.1 == PORT_TAKEN;
            self.report(condition);
        }
        drop(stop);
        for server in ports.into_iter().filter_map(|port| port.server) {
            drop(server.await);
        }
    }
}

const PORT_TAKEN: &str = "PortTaken";

/// Binds the ports that are not open yet, and returns the resulting condition.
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
                let registration = Registration::new(&listener);
                let stopped = async move {
                    let _ = stopping.changed().await;
                    drop(registration);
                };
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
    (true, "Listening", format!("listening on ports {}", numbers.join(" and ")))
}

/// Listens on all addresses, dual-stack if the machine supports IPv6.
fn listen(port: u16) -> io::Result<TcpListener> {
    let is_wanted = |it: SocketAddr| it.ip().is_unspecified() && it.port() == port;
    if let Some(inherited) = kontiki_handover::claim_listener(is_wanted) {
        return Ok(inherited);
    }
    let on = |socket: TcpSocket, address: SocketAddr| {
        socket.set_reuseaddr(true)?;
        // Accepted connections inherit keepalive, which eventually detects dead peers.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    match TcpSocket::new_v6() {
        Ok(socket) => on(socket, (Ipv6Addr::UNSPECIFIED, port).into()),
        Err(_) => on(TcpSocket::new_v4()?, (Ipv4Addr::UNSPECIFIED, port).into()),
    }
}

impl ProxyConfig {
    pub(crate) fn update_proxy(&mut self, cache: &ObjectCache, proxy: &Proxy) {
        let certificates = cache.list_json(CERTIFICATES);
        if certificates != self.certificates {
            let named = certificates.iter().filter_map(|((namespace, name), json)| {
                Some((format!("{namespace}/{name}"), parse::<Certificate>(json)?))
            });
            proxy.set_certificates(named.collect());
            self.certificates = certificates;
        }
        let routes = cache.list_json(ROUTES);
        let new_table = (routes != self.routes).then(|| {
            self.compiled.retain(|key, _| routes.get(key) == self.routes.get(key));
            for (key @ (namespace, name), json) in &routes {
                if !self.compiled.contains_key(key)
                    && let Some(parsed) = parse::<Routes>(json)
                {
                    let compiled = CompiledRoutes::new(&format!("{namespace}/{name}"), &parsed);
                    let backends = parsed.backends().cloned().collect();
                    self.compiled.insert(key.clone(), (compiled, backends));
                }
            }
            self.backends = self.compiled.values().flat_map(|it| it.1.clone()).collect();
            self.routes = routes;
            Table::from_compiled(self.compiled.values().map(|it| &it.0))
        });
        // Update endpoints first, so that a new route never points to a backend without endpoints.
        if !self.backends.is_empty() || new_table.is_some() {
            proxy.set_backends(endpoints::backends(cache, &self.backends));
        }
        if let Some(table) = new_table {
            proxy.set_routes(table);
        }
    }
}
