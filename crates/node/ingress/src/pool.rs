//! A pool of connections to pods.
//!
//! hyper-util's client does not fit: it pools connections by the request's host instead of the
//! pod's address, does not return unsent requests, and cannot close its connections to a pod that
//! has terminated.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_outbound::insecure_client_config;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use crate::balance::Backends;
use crate::body::SharedBody;

/// How long an idle connection is pooled. It is shorter than the timeout of any common server
/// (Node.js: 5 s), so that a request is rarely sent on a connection that the server is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_IDLE_PER_ENDPOINT: usize = 64;

static TLS_FOR_HTTP1: LazyLock<TlsConnector> = LazyLock::new(|| connector(b"http/1.1"));
static TLS_FOR_HTTP2: LazyLock<TlsConnector> = LazyLock::new(|| connector(b"h2"));

/// Idle HTTP/1.1 connections, and one shared HTTP/2 connection per endpoint.
#[derive(Default)]
pub struct ConnectionPool {
    idle: Arc<Mutex<HashMap<Target, Vec<IdleConnection>>>>,
    shared: Mutex<HashMap<Target, http2::SendRequest<SharedBody>>>,
}

/// An endpoint, and the protocol that it speaks.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    pub address: SocketAddr,
    pub is_http2: bool,
    /// The name to ask for in the TLS handshake. `None` without TLS.
    pub tls: Option<ServerName<'static>>,
}

/// A connection that is ready for one request.
pub struct Connection {
    target: Target,
    sender: Sender,
    was_pooled: bool,
}

enum Sender {
    Http1(http1::SendRequest<SharedBody>),
    Http2(http2::SendRequest<SharedBody>),
}

struct IdleConnection {
    sender: http1::SendRequest<SharedBody>,
    until: Instant,
}

/// A failed attempt to send a request to a pod.
#[derive(Debug)]
pub struct SendError {
    pub reason: String,
    /// Whether no part of the request was sent.
    pub is_unsent: bool,
    /// Whether the connection came from the pool.
    pub was_pooled: bool,
}

impl ConnectionPool {
    /// Takes a connection from the pool, or opens one.
    pub async fn connect(
        &self,
        target: Target,
        timeout: Duration,
    ) -> Result<Connection, SendError> {
        let pooled = if target.is_http2 {
            let shared = self.shared.lock().get(&target).cloned();
            shared.filter(|it| !it.is_closed()).map(Sender::Http2)
        } else {
            self.take(&target).map(Sender::Http1)
        };
        let was_pooled = pooled.is_some();
        let sender = match pooled {
            Some(sender) => sender,
            // Boxed, because the state of a TLS handshake would enlarge the future of every
            // request.
            None => match tokio::time::timeout(timeout, Box::pin(open(&target))).await {
                Ok(opened) => opened.map_err(|error| unsent(&error))?,
                Err(_) => return Err(unsent(&"connecting timed out")),
            },
        };
        if !was_pooled && let Sender::Http2(sender) = &sender {
            self.shared.lock().insert(target.clone(), sender.clone());
        }
        Ok(Connection { target, sender, was_pooled })
    }

    pub async fn send(
        &self,
        connection: Connection,
        request: Request<SharedBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let sent = match connection.sender {
            Sender::Http2(mut sender) => sender.try_send_request(request).await,
            Sender::Http1(mut sender) => {
                let sent = sender.try_send_request(request).await;
                sent.inspect(|_| self.release(connection.target, sender))
            }
        };
        sent.map_err(|error| send_error(&error, connection.was_pooled))
    }

    fn take(&self, target: &Target) -> Option<http1::SendRequest<SharedBody>> {
        let mut idle = self.idle.lock();
        let list = idle.get_mut(target)?;
        while let Some(IdleConnection { sender, until }) = list.pop() {
            if sender.is_ready() && until > Instant::now() {
                return Some(sender);
            }
        }
        idle.remove(target);
        None
    }

    /// Pools a connection once its response has been read completely, and closes it after
    /// `IDLE_TIMEOUT`.
    fn release(&self, target: Target, mut sender: http1::SendRequest<SharedBody>) {
        let idle = Arc::clone(&self.idle);
        spawn(TaskKind::Connection, async move {
            if sender.ready().await.is_err() {
                return;
            }
            let until = Instant::now() + IDLE_TIMEOUT;
            {
                let mut idle = idle.lock();
                let list = idle.entry(target.clone()).or_default();
                if list.len() >= MAX_IDLE_PER_ENDPOINT {
                    return;
                }
                list.push(IdleConnection { sender, until });
            }
            tokio::time::sleep_until(until).await;
            let mut idle = idle.lock();
            if let Some(list) = idle.get_mut(&target) {
                let now = Instant::now();
                list.retain(|pooled| pooled.until > now);
                if list.is_empty() {
                    idle.remove(&target);
                }
            }
        });
    }

    /// Closes pooled connections to endpoints that are not in `backends`. Requests in flight are
    /// not affected.
    pub fn retain(&self, backends: &Backends) {
        let current = backends.addresses();
        self.idle.lock().retain(|target, _| current.contains(&target.address));
        self.shared.lock().retain(|target, _| current.contains(&target.address));
    }
}

/// Like ingress-nginx, the proxy does not verify certificates: those of pods are usually
/// self-signed.
fn connector(protocol: &[u8]) -> TlsConnector {
    let mut config = insecure_client_config().expect("ring supports TLS 1.2 and 1.3");
    config.alpn_protocols = vec![protocol.to_vec()];
    TlsConnector::from(Arc::new(config))
}

async fn open(target: &Target) -> io::Result<Sender> {
    let stream = TcpStream::connect(target.address).await?;
    stream.set_nodelay(true)?;
    let Some(name) = target.tls.clone() else {
        return handshake(stream, target).await.map_err(io::Error::other);
    };
    let connector = if target.is_http2 { &TLS_FOR_HTTP2 } else { &TLS_FOR_HTTP1 };
    let stream = connector.connect(name, stream).await?;
    handshake(stream, target).await.map_err(io::Error::other)
}

async fn handshake<S>(stream: S, target: &Target) -> hyper::Result<Sender>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stream = TokioIo::new(stream);
    if target.is_http2 {
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        drive(connection, target.address);
        return Ok(Sender::Http2(sender));
    }
    let (sender, connection) = http1::handshake(stream).await?;
    drive(connection.with_upgrades(), target.address);
    Ok(Sender::Http1(sender))
}

fn drive(
    connection: impl Future<Output = hyper::Result<()>> + Send + 'static,
    address: SocketAddr,
) {
    spawn(TaskKind::Connection, async move {
        if let Err(error) = connection.await {
            tracing::debug!(%address, %error, "connection to a pod ended");
        }
    });
}

fn unsent(reason: &dyn std::fmt::Display) -> SendError {
    SendError { reason: reason.to_string(), is_unsent: true, was_pooled: false }
}

fn send_error(error: &TrySendError<Request<SharedBody>>, was_pooled: bool) -> SendError {
    SendError {
        reason: error.error().to_string(),
        // hyper returns the request only if it has not started to send it.
        is_unsent: error.message().is_some(),
        was_pooled,
    }
}
