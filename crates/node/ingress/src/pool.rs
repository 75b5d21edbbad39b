//! A pool of connections to pods.
//!
//! hyper-util's client does not fit: it pools connections by the request's host instead of the pod's address, does not return
//! unsent requests, and cannot close its connections to a pod that has terminated.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::balance::Backends;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an idle connection is pooled. It is shorter than the timeout of any common server (Node.js: 5 s), so that a request
/// is rarely sent on a connection that the server is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_IDLE_PER_ENDPOINT: usize = 64;

/// Idle HTTP/1.1 connections, and one shared HTTP/2 connection per endpoint.
#[derive(Default)]
pub struct ConnectionPool {
    idle: Arc<Mutex<HashMap<SocketAddr, Vec<IdleConnection>>>>,
    shared: Mutex<HashMap<SocketAddr, http2::SendRequest<SharedBody>>>,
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
    pub async fn send(
        &self,
        address: SocketAddr,
        is_h2c: bool,
        request: Request<SharedBody>,
    ) -> Result<Response<Incoming>, SendError> {
        if is_h2c {
            return self.send_http2(address, request).await;
        }
        let pooled = self.take(address);
        let was_pooled = pooled.is_some();
        let mut sender = match pooled {
            Some(sender) => sender,
            None => connect(address).await?,
        };
        let sent = sender.try_send_request(request).await;
        let response = sent.map_err(|error| send_error(&error, was_pooled))?;
        self.release(address, sender);
        Ok(response)
    }

    async fn send_http2(
        &self,
        address: SocketAddr,
        request: Request<SharedBody>,
    ) -> Result<Response<Incoming>, SendError> {
        let pooled = self
            .shared
            .lock()
            .get(&address)
            .cloned()
            .filter(|sender| !sender.is_closed());
        let was_pooled = pooled.is_some();
        let mut sender = match pooled {
            Some(sender) => sender,
            None => {
                let sender = connect_http2(address).await?;
                self.shared.lock().insert(address, sender.clone());
                sender
            }
        };
        let sent = sender.try_send_request(request).await;
        sent.map_err(|error| send_error(&error, was_pooled))
    }

    fn take(&self, address: SocketAddr) -> Option<http1::SendRequest<SharedBody>> {
        let mut idle = self.idle.lock();
        let list = idle.get_mut(&address)?;
        while let Some(IdleConnection { sender, until }) = list.pop() {
            if sender.is_ready() && until > Instant::now() {
                return Some(sender);
            }
        }
        idle.remove(&address);
        None
    }

    /// Pools a connection once its response has been read completely, and closes it after `IDLE_TIMEOUT`.
    fn release(&self, address: SocketAddr, mut sender: http1::SendRequest<SharedBody>) {
        let idle = Arc::clone(&self.idle);
        spawn(TaskKind::Connection, async move {
            if sender.ready().await.is_err() {
                return;
            }
            let until = Instant::now() + IDLE_TIMEOUT;
            {
                let mut idle = idle.lock();
                let list = idle.entry(address).or_default();
                if list.len() >= MAX_IDLE_PER_ENDPOINT {
                    return;
                }
                list.push(IdleConnection { sender, until });
            }
            tokio::time::sleep_until(until).await;
            let mut idle = idle.lock();
            if let Some(list) = idle.get_mut(&address) {
                let now = Instant::now();
                list.retain(|pooled| pooled.until > now);
                if list.is_empty() {
                    idle.remove(&address);
                }
            }
        });
    }

    /// Closes pooled connections to endpoints that are not in `backends`. Requests in flight are not affected.
    pub fn retain(&self, backends: &Backends) {
        let current = backends.addresses();
        self.idle
            .lock()
            .retain(|address, _| current.contains(address));
        self.shared
            .lock()
            .retain(|address, _| current.contains(address));
    }
}

async fn dial(address: SocketAddr) -> Result<TokioIo<TcpStream>, SendError> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream = match connected {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unsent(&error)),
        Err(_) => return Err(unsent(&"connecting timed out")),
    };
    stream.set_nodelay(true).map_err(|error| unsent(&error))?;
    Ok(TokioIo::new(stream))
}

async fn connect(address: SocketAddr) -> Result<http1::SendRequest<SharedBody>, SendError> {
    let stream = dial(address).await?;
    let handshake = http1::handshake(stream).await;
    let (sender, connection) = handshake.map_err(|error| unsent(&error))?;
    spawn(TaskKind::Connection, async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%address, %error, "connection to a pod ended");
        }
    });
    Ok(sender)
}

async fn connect_http2(address: SocketAddr) -> Result<http2::SendRequest<SharedBody>, SendError> {
    let stream = dial(address).await?;
    let handshake = http2::handshake(TokioExecutor::new(), stream).await;
    let (sender, connection) = handshake.map_err(|error| unsent(&error))?;
    spawn(TaskKind::Connection, async move {
        if let Err(error) = connection.await {
            tracing::debug!(%address, %error, "connection to a pod ended");
        }
    });
    Ok(sender)
}

fn unsent(reason: &dyn std::fmt::Display) -> SendError {
    SendError {
        reason: reason.to_string(),
        is_unsent: true,
        was_pooled: false,
    }
}

fn send_error(error: &TrySendError<Request<SharedBody>>, was_pooled: bool) -> SendError {
    SendError {
        reason: error.error().to_string(),
        // hyper returns the request only if it has not started to send it.
        is_unsent: error.message().is_some(),
        was_pooled,
    }
}

/// A request body that can be passed to several attempts, as long as none of them has read from it.
#[derive(Clone)]
pub struct SharedBody {
    body: Arc<Mutex<Incoming>>,
    is_read: Arc<AtomicBool>,
}

impl SharedBody {
    pub fn new(body: Incoming) -> Self {
        Self {
            body: Arc::new(Mutex::new(body)),
            is_read: Arc::default(),
        }
    }

    pub fn is_unread(&self) -> bool {
        !self.is_read.load(Ordering::Relaxed)
    }
}

impl Body for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.is_read.store(true, Ordering::Relaxed);
        Pin::new(&mut *self.body.lock()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.lock().size_hint()
    }
}
