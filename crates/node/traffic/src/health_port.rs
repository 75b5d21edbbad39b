//! Answers the health checks of load balancers, like kube-proxy on port 10256.
//!
//! `/livez` says whether the node forwards the traffic of Services. `/healthz` says whether the
//! node should also get new connections. The port is served by the traffic process, which is
//! separate from the node's agent. Checks are therefore answered even while the agent is down.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::time::Duration;

use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::clock::SystemClock;
use kontiki_base::fair_quota::Quota;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_ingress::proxy_protocol;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::NodeState;
use crate::socket::{Protocol, Socket, SocketKey, SpareSockets};

const MAX_CONNECTIONS: u64 = 1024;
/// How long a connection may last. It carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit of a request's head, which is the smallest that hyper allows.
const MAX_HEAD_BYTES: usize = 8192;
/// The pause after an accept error, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, Default)]
struct Health {
    is_live: bool,
    is_eligible: bool,
}

enum Server {
    Closed,
    Open {
        socket: Socket,
        _task: AbortOnDropHandle<()>,
    },
    /// The port could not be opened, usually because kube-proxy or another node on the machine has
    /// it.
    Failed {
        is_retry_due: bool,
    },
}

pub(crate) struct HealthPort {
    port: Option<u16>,
    health: watch::Sender<Health>,
    server: Server,
}

impl HealthPort {
    pub fn new(port: Option<u16>) -> Self {
        Self { port, health: watch::Sender::default(), server: Server::Closed }
    }

    pub fn set_node(&self, node: &NodeState) {
        self.health.send_replace(Health { is_live: node.has_rules, is_eligible: !node.is_leaving });
    }

    /// Makes the next reconcile try again after a failure.
    pub fn retry(&mut self) {
        if let Server::Failed { is_retry_due } = &mut self.server {
            *is_retry_due = true;
        }
    }

    /// Opens the port, or leaves it to kube-proxy if the built-in Services are disabled.
    pub fn reconcile(&mut self, is_disabled: bool, spare: &mut SpareSockets) {
        let wanted_port = if is_disabled { None } else { self.port };
        let Some(port) = wanted_port else {
            self.close();
            return;
        };
        if !matches!(self.server, Server::Closed | Server::Failed { is_retry_due: true }) {
            return;
        }
        self.server = self.open(port, spare).unwrap_or_else(|error| {
            if matches!(self.server, Server::Closed) {
                tracing::warn!(port, %error, "failed to open the port for health checks; retrying");
            }
            Server::Failed { is_retry_due: false }
        });
    }

    fn open(&self, port: u16, spare: &mut SpareSockets) -> io::Result<Server> {
        let socket = spare.take_or_bind(SocketKey::wildcard(Protocol::Tcp, port))?;
        let task = spawn(TaskKind::Listener, serve(socket.to_listener()?, self.health.subscribe()));
        Ok(Server::Open { socket, _task: AbortOnDropHandle::new(task) })
    }

    pub fn close(&mut self) {
        self.server = Server::Closed;
    }

    pub fn socket(&self) -> Option<&Socket> {
        match &self.server {
            Server::Open { socket, .. } => Some(socket),
            Server::Closed | Server::Failed { .. } => None,
        }
    }
}

async fn serve(listener: TcpListener, health: watch::Receiver<Health>) {
    let connections = Quota::new(MAX_CONNECTIONS);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let mut share = connections.share(Some(peer.ip().to_canonical()));
        if share.resize(1).is_err() {
            continue;
        }
        let health = health.clone();
        drop(spawn(TaskKind::Connection, async move {
            // Clients that are too slow get no answer.
            let _ = timeout(CONNECTION_TIMEOUT, serve_connection(stream, health)).await;
            drop(share);
        }));
    }
}

async fn serve_connection(mut stream: TcpStream, health: watch::Receiver<Health>) {
    // Some balancers send a PROXY protocol header with their checks too. The address in the header
    // is ignored.
    if proxy_protocol::read_header(&mut stream, CONNECTION_TIMEOUT).await.is_err() {
        return;
    }
    let service = service_fn(move |request: Request<Incoming>| {
        ready(Ok::<_, Infallible>(respond(request.uri().path(), *health.borrow())))
    });
    let serving = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        tracing::debug!(%error, "failed to answer a health check");
    }
}

fn respond(path: &str, Health { is_live, is_eligible }: Health) -> Response<String> {
    let now = rfc3339(SystemClock::shared().unix_ms());
    let mut body = json!({"lastUpdated": now, "currentTime": now, "healthy": is_live});
    let status = |is_ok| if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let (status, content_type, body) = match path {
        "/livez" => (status(is_live), "application/json", body.to_string()),
        "/healthz" => {
            body["nodeEligible"] = is_eligible.into();
            (status(is_live && is_eligible), "application/json", body.to_string())
        }
        _ => (StatusCode::NOT_FOUND, "text/plain", "404 page not found\n".to_owned()),
    };
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(body)
        .expect("the status and the headers are constants")
}
