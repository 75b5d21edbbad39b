//! The kubelet's HTTPS port, at which monitoring tools read a node's metrics, pods and logs.
//!
//! ```text
//!  accept ─▶ TLS ─▶ authenticate ─▶ authorize ─▶ HttpApi
//!  sockets   tls    access: asks a replica, and caches the decision
//! ```
//!
//! The port is read-only. Exec, attach and port-forward only go through the API, which audits them.
//! Its sockets are not handed over in an upgrade: the next agent binds them before its first
//! session, and scrapers repeat their requests anyway.

mod access;
mod plain_http;
mod sockets;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONNECTION, HeaderValue};
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::events::EventRecorder;
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use self::access::{AccessControl, Credential, Decision, Reviewer};
use self::sockets::Sockets;
use self::tls::Tls;
use crate::http_api::{HttpApi, HttpResponse, is_below, text};
use crate::node_status::StatusReporter;
use crate::setup::Setup;

/// Interval at which the sockets follow the node's addresses, and the certificate is checked.
const PERIOD: Duration = Duration::from_secs(5);
/// Pause after a failed `accept`, which would otherwise fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 256;
/// Prometheus keeps one connection for each path that it scrapes.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 32;
/// The size of a request's line and headers.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// How long a connection may wait for a request's headers. It exceeds Prometheus' default interval.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a request may take until the headers of its response are ready.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Ends followed logs, and responses that a client does not read (kubelet's write time-out).
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// The paths that the port serves, with those below them. The node proxy serves more.
const SERVED_PATHS: [&str; 7] = [
    "/metrics",
    "/stats/summary",
    "/pods",
    "/runningpods",
    "/healthz",
    "/configz",
    "/containerLogs",
];

/// The components that the kubelet port uses.
pub struct KubeletPortDeps {
    pub http_api: Arc<HttpApi>,
    pub api_client: Arc<ApiClient>,
    pub status: Arc<StatusReporter>,
    pub events: Arc<EventRecorder>,
}

/// Opens the port, unless it is turned off, and serves it until the result is dropped.
pub async fn start(setup: &Setup, deps: KubeletPortDeps) -> Option<AbortOnDropHandle<()>> {
    let KubeletPortDeps { http_api, api_client, status, events } = deps;
    if setup.config.kubelet_port == Some(0) {
        return None;
    }
    let server = Arc::new(Server {
        api: http_api,
        tls: Tls::new(setup.config.node_name.clone(), setup.tls.clone()),
        access: AccessControl::new(setup.config.node_name.clone(), api_client),
        connections: Arc::default(),
    });
    let mut sockets = Sockets::new(setup.config.kubelet_port, &setup.config.data_dir);
    let external = setup.parsed.external_addresses.clone();
    // The first status of the node already names the port.
    let _ = sockets.follow(status.node.ip().into(), &external).await;
    status.kubelet_port.send_replace(sockets.port());
    Some(AbortOnDropHandle::new(spawn(TaskKind::Listener, async move {
        let mut periods = tokio::time::interval(PERIOD);
        periods.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_error = None;
        loop {
            tokio::select! {
                accepted = sockets.accept() => match accepted {
                    Ok((stream, peer)) => server.spawn_connection(stream, peer.ip()),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
                _ = periods.tick() => {
                    server.tls.renew_if_due(status.node.now_ms());
                    let mut others = external.clone();
                    others.extend(status.network.node_ipv6().map(IpAddr::from));
                    let outcome = sockets.follow(status.node.ip().into(), &others).await;
                    let error = outcome.err().map(|error| error.to_string());
                    if let Some(message) = &error
                        && error != last_error
                    {
                        tracing::warn!("{message}");
                        events.node_warning("KubeletPortUnavailable", message);
                    }
                    last_error = error;
                    if *status.kubelet_port.borrow() != sockets.port() {
                        status.kubelet_port.send_replace(sockets.port());
                    }
                }
            }
        }
    })))
}

struct Server<R> {
    api: Arc<HttpApi>,
    tls: Tls,
    access: AccessControl<R>,
    connections: Arc<Connections>,
}

impl<R: Reviewer> Server<R> {
    fn spawn_connection(self: &Arc<Self>, stream: TcpStream, peer: IpAddr) {
        let Some(slot) = self.connections.admit(peer) else {
            tracing::debug!(%peer, "the kubelet port has too many connections");
            return;
        };
        let server = Arc::clone(self);
        drop(spawn(TaskKind::Connection, async move {
            if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, server.serve(stream)).await {
                tracing::debug!(%peer, "a connection to the kubelet port failed: {error:#}");
            }
            drop(slot);
        }));
    }

    async fn serve(&self, stream: TcpStream) -> anyhow::Result<()> {
        stream.set_nodelay(true)?;
        if plain_http::is_plain(&stream).await? {
            return plain_http::serve(stream, self.api.traffic.can_serve()).await;
        }
        let acceptor = TlsAcceptor::from(self.tls.server_config(self.api.node.now_ms())?);
        let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let chain = chain.as_slice();
        let service = service_fn(|request| async move {
            let response = timeout(REQUEST_TIMEOUT, Box::pin(self.handle(request, chain))).await;
            let timed_out = |_| text(StatusCode::GATEWAY_TIMEOUT, "the request timed out\n");
            Ok::<_, Infallible>(response.unwrap_or_else(timed_out))
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(MAX_HEAD_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        Ok(connection.await?)
    }

    async fn handle(
        &self,
        request: Request<Incoming>,
        chain: &[CertificateDer<'static>],
    ) -> HttpResponse {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let credential = self.credential(request.headers(), chain);
        let decision = match &credential {
            Some(credential) => self.access.decide(credential, &method, &path).await,
            None => Ok(Decision::Unauthenticated),
        };
        let mut refusal = match decision {
            Ok(Decision::Allowed) => {
                let is_read = matches!(method, Method::GET | Method::HEAD);
                if is_read && SERVED_PATHS.iter().any(|served| is_below(&path, served)) {
                    return self.api.handle(request).await;
                }
                not_served(is_read)
            }
            Ok(Decision::Unauthenticated) => text(StatusCode::UNAUTHORIZED, "Unauthorized\n"),
            Ok(Decision::Forbidden(message)) => text(StatusCode::FORBIDDEN, message),
            Err(error) => text(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("failed to check the credentials with the control plane: {error}\n"),
            ),
        };
        // A refused client must not keep a connection.
        refusal.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        refusal
    }

    /// The client's certificate, or its token if it has no certificate. The certificate is verified
    /// for each request, because a rotation may have removed its CA since the handshake.
    fn credential(
        &self,
        headers: &HeaderMap,
        chain: &[CertificateDer<'static>],
    ) -> Option<Credential> {
        if let Some((leaf, intermediates)) = chain.split_first()
            && self.tls.trusts(leaf, intermediates, self.api.node.now_ms())
        {
            return Some(Credential::Certificate(leaf.to_vec()));
        }
        let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        let token = token.trim();
        (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
            .then(|| Credential::Token(token.to_owned()))
    }
}

fn not_served(is_read: bool) -> HttpResponse {
    let code = if is_read { StatusCode::NOT_FOUND } else { StatusCode::METHOD_NOT_ALLOWED };
    let message = format!(
        "this port only serves GET requests for {}. Use the Kubernetes API for exec, attach, \
         port-forward and anything else.\n",
        SERVED_PATHS.join(", ")
    );
    text(code, message)
}

/// The number of open connections from each address.
#[derive(Default)]
struct Connections(Mutex<BTreeMap<IpAddr, usize>>);

/// Counts as a connection until it is dropped.
struct Slot(Arc<Connections>, IpAddr);

impl Connections {
    fn admit(self: &Arc<Self>, peer: IpAddr) -> Option<Slot> {
        let mut open = self.0.lock();
        if open.values().sum::<usize>() >= MAX_CONNECTIONS
            || open.get(&peer).is_some_and(|n_open| *n_open >= MAX_CONNECTIONS_PER_ADDRESS)
        {
            return None;
        }
        *open.entry(peer).or_default() += 1;
        Some(Slot(Arc::clone(self), peer))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Self(connections, peer) = self;
        let mut open = connections.0.lock();
        if let Some(n_open) = open.remove(&*peer).filter(|n_open| *n_open > 1) {
            open.insert(*peer, n_open - 1);
        }
    }
}
