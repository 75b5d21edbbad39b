//! A port of the node: accepts connections, with TLS, HTTP/1.1 and HTTP/2, and shuts down
//! gracefully.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use kontiki_base::guarded_io::GuardedIo;
use kontiki_base::limits::{CONNECTIONS, HANDSHAKE_TIMEOUT, STREAMS_PER_CONNECTION};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;

use crate::origin::Client;
use crate::{Proxy, forward, tls};

/// The timeout for an idle client connection, and for reading a request's headers (like nginx's
/// `keepalive_timeout`).
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// How long shutdown waits for requests in flight.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);
/// How long shutdown waits for the first requests of new connections. Clients retry a request if an
/// idle connection closes, but not if a new one does.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// The pause after an accept error such as running out of file descriptors, so that the loop does
/// not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum size of a request's headers.
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// Idle HTTP/2 connections are pinged at this interval, and closed if they do not respond.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of streams that a peer may reset before they are accepted (rapid reset,
/// CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 64;

/// Serves a port until `shutdown` completes, then waits for requests in flight.
pub async fn serve(
    proxy: Proxy,
    listener: TcpListener,
    secure: bool,
    shutdown: impl Future<Output = ()>,
) {
    let acceptor = secure.then(|| TlsAcceptor::from(tls::config(proxy.0.certificates.clone())));
    let builder = Arc::new(builder());
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let graceful = GracefulShutdown::new();
    // Each connection holds a receiver until its first request.
    let unused = watch::Sender::new(());
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // At the connection limit, closing the new connection is the cheapest response.
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            continue;
        };
        let (proxy, builder) = (proxy.clone(), Arc::clone(&builder));
        let (acceptor, watcher) = (acceptor.clone(), (graceful.watcher(), unused.subscribe()));
        spawn(TaskKind::Connection, async move {
            connection(proxy, &builder, acceptor, stream, peer, watcher).await;
            drop(permit);
        });
    }
    drop(listener);
    let _ = tokio::time::timeout(FIRST_REQUEST_GRACE, unused.closed()).await;
    if tokio::time::timeout(SHUTDOWN_GRACE, graceful.shutdown()).await.is_err() {
        tracing::info!("some requests are still running after the shutdown grace period");
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(CLIENT_IDLE_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_header_list_size(MAX_HEADER_BYTES as u32);
    builder
}

async fn connection(
    proxy: Proxy,
    builder: &Builder<TokioExecutor>,
    acceptor: Option<TlsAcceptor>,
    stream: TcpStream,
    peer: SocketAddr,
    watcher: (Watcher, watch::Receiver<()>),
) {
    let _ = stream.set_nodelay(true);
    let Some(acceptor) = acceptor else {
        return serve_requests(proxy, builder, stream, peer, false, watcher).await;
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => serve_requests(proxy, builder, stream, peer, true, watcher).await,
        Ok(Err(error)) => tracing::debug!(%peer, %error, "TLS handshake failed"),
        Err(_) => tracing::debug!(%peer, "TLS handshake timed out"),
    }
}

async fn serve_requests<S>(
    proxy: Proxy,
    builder: &Builder<TokioExecutor>,
    stream: S,
    peer: SocketAddr,
    secure: bool,
    (watcher, unused): (Watcher, watch::Receiver<()>),
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let client = Client { address: peer.ip().to_canonical(), secure };
    let unused = parking_lot::Mutex::new(Some(unused));
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        unused.lock().take();
        let proxy = proxy.clone();
        async move { Ok::<_, Infallible>(forward::handle(&proxy, client, request).await) }
    });
    let stream = TokioIo::new(GuardedIo::new(stream));
    let connection = builder.serve_connection_with_upgrades(stream, service);
    if let Err(error) = watcher.watch(connection).await {
        tracing::debug!(%peer, %error, "connection ended");
    }
}
