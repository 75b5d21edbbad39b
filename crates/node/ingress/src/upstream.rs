//! Connections to pods.
//!
//! Not hyper-util's client: that one keeps connections by the request's host, which here is the user's and not the pod's,
//! gives unsent requests back to nobody, and cannot close what it keeps to a pod that ended.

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

/// Longest wait for a connection to a pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection is kept without a request: less than any common server does (Node.js: 5 s), so that seldom a
/// request meets a connection that is just being closed.
const IDLE: Duration = Duration::from_secs(4);
/// Connections kept to one endpoint.
const IDLE_PER_ENDPOINT: usize = 64;

/// Connections that wait for requests.
#[derive(Default)]
pub struct Upstreams {
    idle: Arc<Mutex<HashMap<SocketAddr, Vec<Idle>>>>,
    shared: Mutex<HashMap<SocketAddr, http2::SendRequest<Lent>>>,
}

struct Idle {
    sender: http1::SendRequest<Lent>,
    until: Instant,
}

/// Why a request to a pod failed.
#[derive(Debug)]
pub struct Failure {
    /// What went wrong.
    pub why: String,
    /// Nothing of the request left this machine.
    pub is_unsent: bool,
    /// The connection had been kept from an earlier request.
    pub was_kept: bool,
}

impl Upstreams {
    /// Sends a request to an endpoint.
    pub async fn send(
        &self,
        to: SocketAddr,
        is_h2c: bool,
        request: Request<Lent>,
    ) -> Result<Response<Incoming>, Failure> {
        if is_h2c {
            return self.send_shared(to, request).await;
        }
        let kept = self.take(to);
        let was_kept = kept.is_some();
        let mut sender = match kept {
            Some(sender) => sender,
            None => connect(to).await?,
        };
        let sent = sender.try_send_request(request).await;
        let response = sent.map_err(|error| failure(&error, was_kept))?;
        self.keep(to, sender);
        Ok(response)
    }

    async fn send_shared(
        &self,
        to: SocketAddr,
        request: Request<Lent>,
    ) -> Result<Response<Incoming>, Failure> {
        let kept = self.shared.lock().get(&to).cloned();
        let kept = kept.filter(|sender| !sender.is_closed());
        let was_kept = kept.is_some();
        let mut sender = match kept {
            Some(sender) => sender,
            None => {
                let sender = connect_shared(to).await?;
                self.shared.lock().insert(to, sender.clone());
                sender
            }
        };
        let sent = sender.try_send_request(request).await;
        sent.map_err(|error| failure(&error, was_kept))
    }

    fn take(&self, to: SocketAddr) -> Option<http1::SendRequest<Lent>> {
        let mut idle = self.idle.lock();
        let list = idle.get_mut(&to)?;
        while let Some(Idle { sender, until }) = list.pop() {
            if sender.is_ready() && until > Instant::now() {
                return Some(sender);
            }
        }
        idle.remove(&to);
        None
    }

    /// Keeps a connection once its answer has been read to the end; ends it after a while.
    fn keep(&self, to: SocketAddr, mut sender: http1::SendRequest<Lent>) {
        let idle = Arc::clone(&self.idle);
        spawn(TaskKind::Connection, async move {
            if sender.ready().await.is_err() {
                return;
            }
            let until = Instant::now() + IDLE;
            {
                let mut idle = idle.lock();
                let list = idle.entry(to).or_default();
                if list.len() >= IDLE_PER_ENDPOINT {
                    return;
                }
                list.push(Idle { sender, until });
            }
            tokio::time::sleep_until(until).await;
            let mut idle = idle.lock();
            if let Some(list) = idle.get_mut(&to) {
                let now = Instant::now();
                list.retain(|kept| kept.until > now);
                if list.is_empty() {
                    idle.remove(&to);
                }
            }
        });
    }

    /// Closes what is kept to other endpoints than these. Requests under way end as they would.
    pub fn retain(&self, backends: &Backends) {
        let wanted = backends.addresses();
        self.idle.lock().retain(|to, _| wanted.contains(to));
        self.shared.lock().retain(|to, _| wanted.contains(to));
    }
}

async fn dial(to: SocketAddr) -> Result<TokioIo<TcpStream>, Failure> {
    let dialled = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await;
    let stream = match dialled {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unsent(&error)),
        Err(_) => return Err(unsent(&"no connection in time")),
    };
    stream.set_nodelay(true).map_err(|error| unsent(&error))?;
    Ok(TokioIo::new(stream))
}

async fn connect(to: SocketAddr) -> Result<http1::SendRequest<Lent>, Failure> {
    let stream = dial(to).await?;
    let shaken = http1::handshake(stream).await;
    let (sender, connection) = shaken.map_err(|error| unsent(&error))?;
    spawn(TaskKind::Connection, async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%to, %error, "connection to a pod ended");
        }
    });
    Ok(sender)
}

async fn connect_shared(to: SocketAddr) -> Result<http2::SendRequest<Lent>, Failure> {
    let stream = dial(to).await?;
    let shaken = http2::handshake(TokioExecutor::new(), stream).await;
    let (sender, connection) = shaken.map_err(|error| unsent(&error))?;
    spawn(TaskKind::Connection, async move {
        if let Err(error) = connection.await {
            tracing::debug!(%to, %error, "connection to a pod ended");
        }
    });
    Ok(sender)
}

fn unsent(why: &dyn std::fmt::Display) -> Failure {
    Failure {
        why: why.to_string(),
        is_unsent: true,
        was_kept: false,
    }
}

fn failure(error: &TrySendError<Request<Lent>>, was_kept: bool) -> Failure {
    Failure {
        why: error.error().to_string(),
        // The request comes back only when the connection never took it.
        is_unsent: error.message().is_some(),
        was_kept,
    }
}

/// The body of a request, lent to one attempt after another until one of them reads of it.
#[derive(Clone)]
pub struct Lent {
    body: Arc<Mutex<Incoming>>,
    is_read: Arc<AtomicBool>,
}

impl Lent {
    /// Lends a body.
    pub fn new(body: Incoming) -> Self {
        Self {
            body: Arc::new(Mutex::new(body)),
            is_read: Arc::default(),
        }
    }

    /// Whether another attempt would find the whole body.
    pub fn is_whole(&self) -> bool {
        !self.is_read.load(Ordering::Relaxed)
    }
}

impl Body for Lent {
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
