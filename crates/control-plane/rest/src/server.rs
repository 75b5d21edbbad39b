//! The server of the public port: accepts connections, and handles TLS, HTTP/1.1, HTTP/2 and
//! graceful shutdown.
//!
//! An error on one connection never affects others. Slow clients time out in every phase:
//! handshake, first request, headers, and writes that make no progress.

pub mod coalescing_writer;
mod connections;
pub mod graceful_shutdown;
mod limiter;
pub mod routers;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kontiki_apimachinery::certificates::{GATEWAYS, NODES};
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::TrackedIo;
use kontiki_base::guarded_io::GuardedIo;
use kontiki_base::limits::{
    HANDSHAKE_TIMEOUT, HEADER_BYTES, REQUEST_HEADERS, STREAM_WINDOW_BYTES, STREAMS_PER_CONNECTION,
    TUNNEL_FRAME_BYTES,
};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_failover::SessionActivity;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use self::coalescing_writer::CoalescingWriter;
pub use self::connections::OpenConnections;
use self::graceful_shutdown::{Draining, end_on_shutdown};
pub use self::limiter::ConnectionLimiter;
use self::limiter::ConnectionPermit;
pub(crate) use self::limiter::UncertifiedConnection;
use self::routers::Routers;
use crate::encoding::codec;

/// How long open requests may continue when the server stops. Watches end immediately.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long a connection that is opened while the server is unavailable stays open, so that health
/// checks get a response.
const UNAVAILABLE_CONNECTION_TIME: Duration = Duration::from_secs(2);
/// The delay after a process-wide accept error (such as running out of file descriptors), so that
/// the loop does not spin.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);
/// How long an HTTP/1 connection may be idle, as in kube-apiserver. It is long because clients
/// reuse connections, and a write on a connection that is just being closed fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Idle HTTP/2 connections are pinged this often. Those of nodes and gateways are closed if no
/// reply arrives within `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How many streams a client may reset before they are accepted (protection against rapid reset,
/// CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 64;
/// `MAX_PENDING_RESETS` for the connection of a gateway: four times the maximum number of streams,
/// which is what Go's server allows every client.
const MAX_PENDING_GATEWAY_RESETS: usize = 4 * STREAMS_PER_CONNECTION as usize;
/// How many protocol errors on single streams a connection may have in its lifetime (protection
/// against reset floods, CVE-2019-9514).
const MAX_STREAM_ERRORS: usize = 1024;
/// Bytes of unread request bodies on one HTTP/2 connection; kube-apiserver allows 25 MiB. Requests
/// that wait in flow control or for a pod must leave room for the bodies of the others.
const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;
/// The send buffer of one HTTP/2 stream.
const STREAM_SEND_BYTES: usize = 256 * 1024;

/// State shared by all listeners of a process.
#[derive(Clone)]
pub struct ListenerState {
    pub limiter: ConnectionLimiter,
    pub connections: OpenConnections,
    /// True while the process cannot serve. Watches and streams then end, and connections are
    /// closed after their requests, so that clients connect again and reach another server.
    pub unavailable: watch::Receiver<bool>,
}

/// State shared by the connections of one listener.
struct Shared {
    acceptor: TlsAcceptor,
    user_builder: Builder<TokioExecutor>,
    node_builder: Builder<TokioExecutor>,
    gateway_builder: Builder<TokioExecutor>,
    routers: Routers,
    state: ListenerState,
    /// True while the process is unavailable or shutting down.
    draining: watch::Receiver<bool>,
    stopping: watch::Receiver<bool>,
}

/// Serves connections until `shutdown` completes, then gives open requests ten seconds to finish.
///
/// Neither async nor generic, because such functions are compiled in the crate that calls them,
/// together with everything they use of hyper and TLS. That crate is optimized for size, and every
/// request runs through this code.
pub fn serve(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    routers: Routers,
    state: ListenerState,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(listener, tls, routers, state, shutdown))
}

async fn accept(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    routers: Routers,
    state: ListenerState,
    mut shutdown: BoxFuture<'static, ()>,
) {
    let acceptor = TlsAcceptor::from(tls);
    let mut unavailable = state.unavailable.clone();
    let (drain, draining) = watch::channel(*unavailable.borrow_and_update());
    let (stop, stopping) = watch::channel(false);
    let shared = Arc::new(Shared {
        acceptor,
        user_builder: user_http_builder(),
        node_builder: http_builder(),
        gateway_builder: gateway_http_builder(),
        routers,
        state,
        draining,
        stopping,
    });
    // Each connection holds a receiver, so the sender also detects when all of them have ended.
    let (abort, aborted) = watch::channel(());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Ok(()) = unavailable.changed() => {
                drain.send_replace(*unavailable.borrow_and_update());
                continue;
            }
            () = &mut shutdown => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !is_connection_error(&error) {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_DELAY).await;
                }
                continue;
            }
        };
        // Too many connections. Closing immediately is cheapest, and clients retry.
        let Some(permit) = shared.state.limiter.admit(peer.ip()) else {
            continue;
        };
        let evicted = permit.evicted.clone();
        // Boxed, because the task would contain it twice.
        let connection = Box::pin(serve_connection(shared.clone(), stream, peer, permit));
        let mut aborted = aborted.clone();
        spawn(TaskKind::Connection, async move {
            tokio::select! {
                () = connection => {}
                () = evicted.cancelled() => {}
                _ = aborted.changed() => {}
            }
        });
    }
    drop((listener, aborted));
    stop.send_replace(true);
    drain.send_replace(true);
    if tokio::time::timeout(GRACE_PERIOD, abort.closed()).await.is_err() {
        tracing::info!("closing connections that outlasted the shutdown grace period");
        abort.send_replace(());
    }
}

/// Whether an accept error only concerns one connection.
fn is_connection_error(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

fn http_builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_headers(REQUEST_HEADERS)
        .max_buf_size(HEADER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_header_list_size(HEADER_BYTES as u32)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_local_error_reset_streams(MAX_STREAM_ERRORS)
        .max_send_buf_size(STREAM_SEND_BYTES)
        .max_frame_size(TUNNEL_FRAME_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES);
    builder
}

/// The HTTP settings for users' connections. An unanswered ping does not close them, because a
/// client such as curl answers no ping while its output is blocked. If the client is dead, TCP ends
/// the connection when it gives up on delivering the ping.
fn user_http_builder() -> Builder<TokioExecutor> {
    let mut builder = http_builder();
    builder.http2().keep_alive_timeout(kontiki_streaming::DRAIN_TIMEOUT);
    builder
}

/// The settings for a gateway, whose connection carries the requests of many clients. None of them
/// may stall or close it: all streams can fill their windows, or be cancelled, at once. Stream
/// errors are not limited, because h2 also counts frames that arrive after a stream's reset.
fn gateway_http_builder() -> Builder<TokioExecutor> {
    let mut builder = http_builder();
    builder
        .http2()
        .initial_connection_window_size(STREAMS_PER_CONNECTION * STREAM_WINDOW_BYTES)
        .max_pending_accept_reset_streams(MAX_PENDING_GATEWAY_RESETS)
        .max_local_error_reset_streams(None);
    builder
}

async fn serve_connection(
    shared: Arc<Shared>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: ConnectionPermit,
) {
    // Watch events are small and must be sent immediately.
    let _ = stream.set_nodelay(true);
    let local = stream.local_addr();
    let _registration = local.map(|local| shared.state.connections.register(local, peer));
    let handshake = shared.acceptor.accept(TrackedIo::new(stream));
    let mut stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake.into_fallible()).await
    {
        Ok(Ok(stream)) => stream,
        Ok(Err((error, stream))) => {
            tracing::debug!(%peer, %error, "TLS handshake failed");
            return Box::pin(crate::tls::linger(stream)).await;
        }
        Err(_) => return tracing::debug!(%peer, "TLS handshake timed out"),
    };
    let cert = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first)
        .map(|cert| PeerCert::new(Bytes::copy_from_slice(cert)));
    let uncertified = permit.connection.clone();
    let routers = shared.routers.clone();
    let draining = shared.draining.clone();
    if let Some(cert) = &cert {
        permit.certify();
        stream.get_mut().0.track(&routers.connections, cert.clone());
    }
    let builder = shared.builder_for(cert.as_ref());
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2".as_slice());
    let activity = SessionActivity::default();
    let mut io = GuardedIo::new(CoalescingWriter::new(stream, is_http2, activity.clone()));
    let stall_timeout = io.stall_timeout();
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(peer));
        if let Some(cert) = &cert {
            request.extensions_mut().insert(cert.clone());
        } else {
            request.extensions_mut().insert(uncertified.clone());
        }
        if request.headers().contains_key(http::header::UPGRADE) {
            request.extensions_mut().insert(Draining(draining.clone()));
        }
        if codec::is_grpc(request.headers()) {
            request.extensions_mut().insert(activity.clone());
        }
        let draining = draining.clone();
        let log_timeout = is_log(request.uri().path()).then(|| Arc::clone(&stall_timeout));
        routers.select(&request).clone().oneshot(request).map_ok(|response| {
            // A log gets a longer stall timeout. Unlike a watch, it cannot be resumed, and its
            // reader may be a pager.
            if response.status().is_success()
                && let Some(timeout) = log_timeout
            {
                timeout.get_or_init(|| kontiki_streaming::DRAIN_TIMEOUT);
            }
            end_on_shutdown(response, draining)
        })
    });
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(io), service);
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
    result = &mut connection => result,
        () = shared.close_signal() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "connection failed");
    }
}

/// Whether a path is that of a pod's log. This looks at the text of the path, because a gateway
/// relays requests without parsing them.
fn is_log(path: &str) -> bool {
    path.ends_with("/log") && path.rsplit('/').nth(2) == Some("pods")
}

impl Shared {
    fn builder_for(&self, cert: Option<&PeerCert>) -> &Builder<TokioExecutor> {
        match cert {
            Some(PeerCert(cert)) if cert.is_in(GATEWAYS) => &self.gateway_builder,
            Some(PeerCert(cert)) if cert.is_in(NODES) => &self.node_builder,
            _ => &self.user_builder,
        }
    }

    /// Completes when a connection that is opened now should stop accepting requests.
    async fn close_signal(&self) {
        let mut draining = self.draining.clone();
        let mut stopping = self.stopping.clone();
        if *draining.borrow() {
            let stop = stopping.wait_for(|stop| *stop);
            let _ = tokio::time::timeout(UNAVAILABLE_CONNECTION_TIME, stop).await;
        }
        let _ = draining.wait_for(|draining| *draining).await;
    }
}
